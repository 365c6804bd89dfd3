//! A client's socket with the timeouts we have for it.
//!
//! hyper has one timer for incomplete request headers and idle connections. This socket has one for headers,
//! and closes connections of clients that do not read. It sets one timer for each direction, only when the
//! socket has no data, so busy connections have no overhead. Idle connections end elsewhere, see
//! `connection`. Before each use of the socket it checks the clock: a process that was stopped for long must
//! not serve a byte after the end of its share.
//!
//! While it waits for its client, the unfinished head and the unsent bytes are charged to that client.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::Sleep;

use super::admitted::Admitted;
use super::stream::Stream;
use super::tls;
use crate::admission::Turn;
use crate::auth::ClientKey;
use crate::memory::{Charge, ClientMemory, MemoryBudget, Rank};
use crate::util::clock;
use crate::util::timer::Deadline;

/// Unfinished input up to this size is part of the fixed cost of a connection, in bytes.
pub const UNCHARGED_BYTES: usize = 1024;
/// Most unsent bytes that the socket charges. A larger message has a charge of its own.
const UNSENT_BYTES_MAX: usize = 128 * 1024;
/// Bytes that are read ahead to see the end of the connection behind them.
const READ_AHEAD_BYTES: usize = UNCHARGED_BYTES;

/// Time and memory for each wait.
#[derive(Clone, Debug)]
pub struct SocketLimits {
    /// The budgets to which waiting bytes are charged.
    pub memory: ClientMemory,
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
    limits: Arc<SocketLimits>,
    connection: Admitted,
    client: ClientKey,
    turn: Arc<Turn>,
    /// Requests begun when the last byte arrived.
    begun: usize,
    wait: Wait,
    /// Bytes of the head that is arriving, and their charge.
    head_bytes: usize,
    head: Option<Box<Charge>>,
    timer: Option<Deadline>,
    /// Bytes that were read too early, and are read again first.
    unread: Option<Box<Bytes>>,
    stall: Option<Box<Stall>>,
}

/// A write that waits for the client: its time limit, and the charge of its bytes.
type Stall = (Pin<Box<Sleep>>, Option<Charge>);

impl<S> Socket<S> {
    /// Watches `inner`, the socket of this connection of `client`.
    pub fn new(inner: S, limits: Arc<SocketLimits>, connection: Admitted, client: ClientKey) -> Socket<S> {
        let timer = Some(Deadline::after(limits.first));
        let turn = connection.slot.turn();
        Socket {
            inner,
            limits,
            connection,
            client,
            turn,
            begun: 0,
            wait: Wait::First,
            head_bytes: 0,
            head: None,
            timer,
            unread: None,
            stall: None,
        }
    }

    /// The connection to which it belongs.
    pub fn connection(&self) -> &Admitted {
        &self.connection
    }

    /// Goes on with the stream that `wrap` makes of the present one. No byte may be unread.
    #[must_use]
    pub fn wrapped(self, wrap: impl FnOnce(S) -> S) -> Socket<S> {
        Socket { inner: wrap(self.inner), ..self }
    }

    /// Charges `client` from now on: a proxy has named it.
    pub fn set_client(&mut self, client: ClientKey) {
        self.client = client;
    }

    /// Leaves the limits for the bytes that have arrived to the caller. The first message stays due.
    pub fn hand_over(&mut self) {
        (self.head_bytes, self.head) = (0, None);
        if self.wait != Wait::First {
            (self.wait, self.timer) = (Wait::Nothing, None);
        }
    }

    /// Charges `bytes`; the connection is closed if they are evicted.
    fn charge(&self, budget: &MemoryBudget, bytes: usize) -> Option<Charge> {
        budget.lend(self.client, bytes, Rank::Essential, Arc::downgrade(&self.connection.activity) as _)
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
    fn received(&mut self, bytes: usize) {
        let begun = self.connection.activity.begun();
        if std::mem::replace(&mut self.begun, begun) != begun {
            (self.head_bytes, self.head) = (0, None);
        }
        self.head_bytes += bytes;
        let is_serving = self.connection.activity.is_serving();
        self.wait = match self.wait {
            Wait::First if self.begun == 0 => Wait::First,
            Wait::Head if !is_serving => Wait::Head,
            _ if is_serving => {
                self.timer = None;
                Wait::Nothing
            }
            _ => {
                self.timer = Some(Deadline::after(self.limits.head));
                Wait::Head
            }
        };
    }

    /// No data arrived: check the time limit.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.connection.activity.is_serving() || self.connection.activity.begun() != self.begun {
            self.begun = self.connection.activity.begun();
            self.wait = Wait::Nothing;
            (self.timer, self.head_bytes, self.head) = (None, 0, None);
        }
        if self.head_bytes > UNCHARGED_BYTES {
            match &self.head {
                Some(head) => head.grow_to(self.head_bytes),
                None => self.head = self.charge(&self.limits.memory.requests, self.head_bytes).map(Box::new),
            }
        }
        match &mut self.timer {
            Some(timer) => Pin::new(timer).poll(cx).map(|()| timed_out("the client sends nothing")),
            None => Poll::Pending,
        }
    }

    /// Settles a write: progress resets the timeouts, no progress uses it up.
    fn settle<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
        unsent: impl FnOnce() -> usize,
    ) -> Poll<io::Result<T>> {
        self.connection.activity.set_unsent(true);
        if polled.is_ready() {
            self.stall = None;
            return polled;
        }
        let stall = self.stall.take().unwrap_or_else(|| {
            let charge = self.charge(&self.limits.memory.responses, unsent().clamp(1, UNSENT_BYTES_MAX));
            Box::new((Box::pin(tokio::time::sleep(self.limits.write)), charge))
        });
        self.stall.insert(stall).0.as_mut().poll(cx).map(|()| Err(timed_out("the client does not read")))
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
        let polled = self.inner.poll_readable(cx);
        if polled.is_ready() { polled } else { self.poll_patience(cx).map(Err) }
    }

    /// Ready once the kernel has all bytes that were written. Without TLS that is always so.
    ///
    /// # Errors
    /// As for writing.
    pub fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.inner.has_unsent() { Pin::new(self).poll_flush(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Ready when the client has closed the connection. Bytes that it has sent before stay to be read. A
    /// close behind more than 1 KiB of them is not noticed.
    pub fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = [0; READ_AHEAD_BYTES];
        loop {
            let ahead = self.unread.as_ref().map_or(0, |ahead| ahead.len());
            if ahead >= READ_AHEAD_BYTES {
                return Poll::Pending;
            }
            let mut read = ReadBuf::new(&mut buffer[ahead..]);
            if self.check().is_err()
                || ready!(self.poll_inner(cx, &mut read)).is_err()
                || read.filled().is_empty()
            {
                return Poll::Ready(());
            }
            let earlier = self.unread.take().unwrap_or_default();
            self.unread = Some(Box::new([&earlier, read.filled()].concat().into()));
        }
    }
}

impl<S: AsyncRead + Unpin> Socket<S> {
    /// Reads from the client, past the bytes that were put back.
    fn poll_inner(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        match Pin::new(&mut self.inner).poll_read(cx, buf) {
            Poll::Ready(Ok(())) if buf.filled().len() > before => self.received(buf.filled().len() - before),
            Poll::Ready(read) => read?,
            Poll::Pending => return self.poll_patience(cx).map(Err),
        }
        Poll::Ready(Ok(()))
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
            self.unread = (!unread.is_empty()).then_some(unread);
            return Poll::Ready(Ok(()));
        }
        self.poll_inner(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let polled = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.settle(cx, polled, || buf.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        let polled = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.settle(cx, polled, || bufs.iter().map(|buf| buf.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        let flushed = ready!(self.settle(cx, polled, || tls::UNSENT_BYTES_MAX));
        // A writer flushes the socket after its own buffer is empty.
        self.connection.activity.set_unsent(false);
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.settle(cx, polled, || tls::UNSENT_BYTES_MAX)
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
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::super::activity::Activity;
    use super::*;
    use crate::admission::Gate;

    fn watch<S>(ours: S, gate: &Gate) -> Socket<S> {
        let time = Duration::from_secs(10);
        let slot = Arc::new(gate.admit().unwrap());
        let connection = Admitted { slot, activity: Arc::default(), arrival: Default::default() };
        let limits = SocketLimits {
            memory: ClientMemory::new(&Default::default()),
            first: time,
            head: time,
            write: time,
        };
        Socket::new(ours, Arc::new(limits), connection, ClientKey::Address([127, 0, 0, 1].into()))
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

    #[tokio::test(start_paused = true)]
    async fn a_flush_that_waits_for_the_client_has_unsent_bytes_and_ends_in_time() {
        let (ours, _theirs) = duplex(4);
        let mut socket = watch(BufWriter::new(ours), &Gate::alone(1));
        socket.write_all(b"12345").await.unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(9), socket.flush()).await.is_err());
        assert!(socket.connection.activity.has_unsent());
        let flushed = tokio::time::timeout(Duration::from_secs(2), socket.flush()).await;
        assert_eq!(flushed.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_head_and_unsent_bytes_are_charged_while_the_socket_waits() {
        let (ours, mut theirs) = duplex(5_000);
        let mut socket = watch(ours, &Gate::alone(1));
        let memory = socket.limits.memory.clone();
        theirs.write_all(&[b'x'; 5_000]).await.unwrap();
        assert!(socket.read_exact(&mut [0; 6_000]).await.is_err());
        assert!(socket.write_all(&[b'x'; 7_000]).await.is_err());
        assert_eq!((memory.requests.used(), memory.responses.used()), (5_000, 2_000));
        drop(socket);
        assert_eq!((memory.requests.used(), memory.responses.used()), (0, 0));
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
