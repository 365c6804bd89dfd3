//! A client's socket with the timeouts we have for it.
//!
//! hyper has one timer for incomplete request headers and idle connections. This socket has one for headers,
//! and closes connections of clients that do not read. It sets one timer for each direction, only when the
//! socket has no data, so busy connections have no overhead. Idle connections end elsewhere, see
//! `connection`. Before each use of the socket it checks the clock: a process that was stopped for long must
//! not serve a byte after the end of its share.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::Sleep;
use tokio_util::either::Either;

use super::admitted::Admitted;
use super::listener::Stream;
use crate::admission::Turn;
use crate::util::clock;
use crate::util::timer::Deadline;

/// Time limit of each wait.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// From connecting to the end of the first head.
    pub first: Duration,
    /// From the first byte of a head to its end.
    pub head: Duration,
    /// For the peer to read.
    pub write: Duration,
}

/// Event that the socket waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    First,
    Head,
    /// Waiting for this node, or for nothing in particular: no limit here.
    Nothing,
}

/// A socket that fails with [`io::ErrorKind::TimedOut`] if the client takes too long, and with
/// [`io::ErrorKind::ConnectionAborted`] once its turn is over and it may not stay.
pub struct Socket<S> {
    inner: S,
    timeouts: Arc<Timeouts>,
    connection: Admitted,
    turn: Arc<Turn>,
    /// Requests begun when the last byte arrived.
    begun: usize,
    wait: Wait,
    arrived: usize,
    timer: Option<Deadline>,
    /// Bytes that were read too early, and are read again first.
    unread: Option<Box<Bytes>>,
    stall: Option<Pin<Box<Sleep>>>,
}

impl<S> Socket<S> {
    /// Watches `inner`, the socket of this connection.
    pub fn new(inner: S, timeouts: Arc<Timeouts>, connection: Admitted) -> Socket<S> {
        let timer = Some(Deadline::after(timeouts.first));
        let turn = connection.slot.turn();
        Socket {
            inner,
            timeouts,
            connection,
            turn,
            begun: 0,
            wait: Wait::First,
            arrived: 0,
            timer,
            unread: None,
            stall: None,
        }
    }

    /// The connection to which it belongs.
    pub fn connection(&self) -> &Admitted {
        &self.connection
    }

    /// Notes that what has arrived is whole, although no request came of it.
    pub fn note_whole(&mut self) {
        (self.wait, self.timer) = (Wait::Nothing, None);
    }

    /// Bytes that have arrived since the last call.
    pub fn take_arrived(&mut self) -> usize {
        std::mem::take(&mut self.arrived)
    }

    /// Puts `bytes` back, so that the next read returns them. They are copied out of their buffer.
    pub fn unread(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            let later = self.unread.take().unwrap_or_default();
            self.unread = Some(Box::new([bytes, &later].concat().into()));
        }
    }

    /// Whether the socket may still be touched.
    fn check(&mut self) -> io::Result<()> {
        if self.turn.is_over(clock::monotonic_ms()) {
            let ended =
                || io::Error::new(io::ErrorKind::ConnectionAborted, "the share of this node has ended");
            self.turn = self.connection.slot.stay().ok_or_else(ended)?;
        }
        Ok(())
    }

    /// Bytes arrived: they belong to a head unless a request is being served.
    fn received(&mut self) {
        self.begun = self.connection.activity.begun();
        let is_serving = self.connection.activity.is_serving();
        self.wait = match self.wait {
            Wait::First if self.begun == 0 => Wait::First,
            Wait::Head if !is_serving => Wait::Head,
            _ if is_serving => {
                self.timer = None;
                Wait::Nothing
            }
            _ => {
                self.timer = Some(Deadline::after(self.timeouts.head));
                Wait::Head
            }
        };
    }

    /// No data arrived: check the time limit.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.connection.activity.is_serving() || self.connection.activity.begun() != self.begun {
            self.begun = self.connection.activity.begun();
            self.wait = Wait::Nothing;
            self.timer = None;
        }
        match &mut self.timer {
            Some(timer) => Pin::new(timer).poll(cx).map(|()| timed_out("the client sends nothing")),
            None => Poll::Pending,
        }
    }

    /// Settles a write: progress resets the timeouts, no progress uses it up.
    fn settle<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.connection.activity.set_unsent(true);
        if polled.is_ready() {
            self.stall = None;
            return polled;
        }
        let write = self.timeouts.write;
        let stall = self.stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(write)));
        stall.as_mut().poll(cx).map(|()| Err(timed_out("the client does not read")))
    }
}

impl Socket<Stream> {
    /// Ready once there is something to read. Takes no buffer for it.
    ///
    /// # Errors
    /// As for reading.
    pub fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        if self.unread.is_some() {
            return Poll::Ready(Ok(()));
        }
        let polled = match &self.inner {
            Either::Left(tcp) => tcp.poll_read_ready(cx),
            Either::Right(unix) => unix.poll_read_ready(cx),
        };
        if polled.is_ready() { polled } else { self.poll_patience(cx).map(Err) }
    }

    /// Ready when the client has closed the connection. If it sends bytes instead, they stay to be read, and
    /// a close behind them is not noticed.
    pub fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.unread.is_none() {
            let mut byte = [0];
            let mut read = ReadBuf::new(&mut byte);
            if ready!(Pin::new(&mut *self).poll_read(cx, &mut read)).is_err() || read.filled().is_empty() {
                return Poll::Ready(());
            }
            self.unread(&byte);
        }
        Poll::Pending
    }
}

fn timed_out(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, reason)
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        if let Some(mut unread) = self.unread.take() {
            let part = unread.split_to(unread.len().min(buf.remaining()));
            buf.put_slice(&part);
            self.arrived += part.len();
            self.unread = (!unread.is_empty()).then_some(unread);
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        match Pin::new(&mut self.inner).poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                if buf.filled().len() > before {
                    self.arrived += buf.filled().len() - before;
                    self.received();
                }
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => self.poll_patience(cx).map(Err),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let polled = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.settle(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        let polled = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.settle(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        // A writer flushes the socket after its own buffer is empty.
        self.connection.activity.set_unsent(false);
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Time for a client to take the last response.
pub const PARTING_TIME: Duration = Duration::from_secs(1);

/// Closes after the last response. The rest of what the client sends is read first, because closing earlier
/// would destroy that response.
pub async fn part(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let _ = tokio::time::timeout(PARTING_TIME, async {
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await
    })
    .await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::super::activity::Activity;
    use super::*;
    use crate::admission::Gate;

    fn watch(ours: DuplexStream, gate: &Gate) -> Socket<DuplexStream> {
        let time = Duration::from_secs(10);
        let slot = Arc::new(gate.admit().unwrap());
        let connection = Admitted { slot, activity: Arc::default(), arrival: Default::default() };
        Socket::new(ours, Arc::new(Timeouts { first: time, head: time, write: time }), connection)
    }

    fn socket() -> (Socket<DuplexStream>, DuplexStream, Arc<Activity>) {
        let (ours, theirs) = duplex(4);
        let socket = watch(ours, &Gate::alone(1));
        let activity = socket.connection.activity.clone();
        (socket, theirs, activity)
    }

    async fn waited(socket: &mut Socket<DuplexStream>) -> u64 {
        let start = tokio::time::Instant::now();
        let error = socket.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_disconnected_in_time() {
        let (mut socket, _theirs, _) = socket();
        assert_eq!(waited(&mut socket).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_first_head_that_drips_gets_no_more_time() {
        let (mut socket, mut theirs, _) = socket();
        let drip = tokio::spawn(async move {
            while theirs.write_u8(b'x').await.is_ok() {
                tokio::time::sleep(Duration::from_secs(3)).await;
            }
        });
        let start = tokio::time::Instant::now();
        while socket.read_u8().await.is_ok() {}
        assert_eq!(start.elapsed().as_secs(), 10);
        drop(socket);
        drip.await.unwrap();
    }

    /// Whether the socket lets its client be silent for longer than any head may take.
    async fn may_be_silent(socket: &mut Socket<DuplexStream>) -> bool {
        tokio::time::timeout(Duration::from_secs(10_000), socket.read_u8()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn between_requests_a_client_may_be_silent_but_its_next_head_may_not_drip() {
        let (mut socket, mut theirs, activity) = socket();
        theirs.write_all(b"x").await.unwrap();
        socket.read_u8().await.unwrap();
        drop(activity.begin());
        assert!(may_be_silent(&mut socket).await);
        theirs.write_all(b"G").await.unwrap();
        socket.read_u8().await.unwrap();
        assert_eq!(waited(&mut socket).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn while_a_request_is_served_the_client_may_be_silent() {
        let (mut socket, mut theirs, activity) = socket();
        theirs.write_all(b"x").await.unwrap();
        socket.read_u8().await.unwrap();
        let _serving = activity.begin();
        assert!(may_be_silent(&mut socket).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_is_closed_in_time() {
        let (mut socket, _theirs, _) = socket();
        socket.write_all(b"1234").await.unwrap();
        let start = tokio::time::Instant::now();
        assert_eq!(socket.write_all(b"5").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[tokio::test]
    async fn not_a_byte_is_served_once_the_turn_is_over() {
        let (ours, mut theirs) = duplex(4);
        let gate = Gate::alone(1);
        let mut socket = watch(ours, &gate);
        gate.lose_all();
        theirs.write_all(b"x").await.unwrap();
        for error in [
            socket.read_u8().await.unwrap_err(),
            socket.write_u8(b'x').await.unwrap_err(),
            socket.flush().await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
        }
    }
}
