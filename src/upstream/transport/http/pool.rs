//! Connections to one HTTP server. A call takes an idle one, or opens one, and writes and reads it in its own
//! task, so no other task or thread is woken.
//!
//! A connection is used again only if its request and its response are complete and nothing followed them. A
//! request is sent twice only if it changes nothing at the server.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::buf::Chain;
use bytes::{Buf as _, Bytes, BytesMut};
use erlmcp_peer::causes::with_causes;
use futures_util::FutureExt as _;
use http::Uri;
use http_body::{Body, Frame, SizeHint};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::net::TcpStream;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use tokio_util::io::{poll_read_buf, poll_write_buf};
use tower_service::Service as _;

use super::dialer::Dialer;
use super::framing::{Framing, ResponseHead, invalid};
use crate::upstream::failure::Failure;
use crate::upstream::run_beside;

/// Least space for one read, in bytes.
const READ_BYTES: usize = 4 * 1024;
/// Longest part of a response that is read ahead, in bytes. Its head must fit too.
const READ_BYTES_MAX: usize = 64 * 1024;
/// Time for which an idle connection is kept if the server names none. Common servers close it after 2 s
/// (gunicorn) or 5 s (uvicorn), and a call on a closing connection is lost.
const IDLE_KEPT: Duration = Duration::from_millis(1_500);
/// Longest time for which it is kept if the server names one.
const IDLE_KEPT_MAX: Duration = Duration::from_secs(30);
/// Distance to the time that the server names.
const IDLE_MARGIN: Duration = Duration::from_secs(1);

/// The connections to one server.
pub(super) struct ConnectionPool {
    dialer: HttpsConnector<Dialer>,
    server: Uri,
    idle_max: usize,
    idle: Mutex<IdleConnections>,
}

#[derive(Default)]
struct IdleConnections {
    /// Each with the time at which it is closed; the oldest is first.
    all: VecDeque<(Instant, Box<HttpConnection>)>,
    /// Whether a task runs that closes them.
    is_watched: bool,
}

struct HttpConnection {
    stream: TokioIo<MaybeHttpsStream<TokioIo<TcpStream>>>,
    /// Rest of the request; `None` when it is flushed, or cannot be written.
    unsent: Option<Chain<Bytes, Bytes>>,
    /// Time for which it may be idle after its response; zero if it cannot be used again.
    kept: Duration,
    read: BytesMut,
}

/// The body of a response. If it is dropped before it has arrived, its connection is closed.
pub(super) struct PooledBody {
    pool: Arc<ConnectionPool>,
    connection: Option<Box<HttpConnection>>,
    framing: Framing,
}

impl ConnectionPool {
    /// A pool for the scheme, host and port of `server`, which keeps at most `idle_max` idle connections.
    pub(super) fn new(dialer: HttpsConnector<Dialer>, server: Uri, idle_max: usize) -> Arc<ConnectionPool> {
        Arc::new(ConnectionPool { dialer, server, idle_max, idle: Mutex::default() })
    }

    /// Sends the `head` and the `body` of a request, and waits for the head of its response. A request that
    /// `only_reads` is sent once more if a used connection ends without a byte of the response.
    ///
    /// # Errors
    /// [`Failure::Unreachable`], which tells whether the server may have received the request.
    pub(super) async fn send(
        self: &Arc<Self>,
        head: Bytes,
        body: Bytes,
        only_reads: bool,
    ) -> Result<(ResponseHead, PooledBody), Failure> {
        let mut used = self.take_idle();
        let (response, mut connection) = loop {
            let may_repeat = only_reads && used.is_some();
            let mut connection = match used.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            (connection.unsent, connection.kept) = (Some(head.clone().chain(body.clone())), IDLE_KEPT_MAX);
            match poll_fn(|cx| connection.poll_head(cx)).await {
                Ok(response) => break (response, connection),
                Err(_) if may_repeat && connection.read.is_empty() => {}
                Err(error) => {
                    return Err(Failure::Unreachable { reason: with_causes(&error).into(), was_sent: true });
                }
            }
        };
        let kept = response.idle_timeout.map_or(IDLE_KEPT, |timeout| timeout.saturating_sub(IDLE_MARGIN));
        connection.kept = if response.keeps_alive { connection.kept.min(kept) } else { Duration::ZERO };
        let body = PooledBody { pool: self.clone(), connection: Some(connection), framing: response.framing };
        Ok((response, body))
    }

    /// Closes the idle connections: one of them may still bring the response to an earlier request.
    pub(super) fn close_idle(&self) {
        self.idle.lock().all.clear();
    }

    /// The connection that was used last, of those whose time is not over and that the server has neither closed
    /// nor written to.
    fn take_idle(&self) -> Option<Box<HttpConnection>> {
        loop {
            let (due, mut connection) = self.idle.lock().all.pop_back()?;
            if due > Instant::now() && unconstrained(connection.stream.read_u8()).now_or_never().is_none() {
                return Some(connection);
            }
        }
    }

    async fn connect(&self) -> Result<Box<HttpConnection>, Failure> {
        let connecting = self.dialer.clone().call(self.server.clone());
        let stream = connecting.await.map(TokioIo::new).map_err(|error| {
            let mut reason = with_causes(&*error);
            if reason.contains("UnknownIssuer") {
                reason += "; if a private CA signed it, name the CA certificate in upstream.ca_file";
            }
            Failure::Unreachable { reason: reason.into(), was_sent: false }
        })?;
        Ok(Box::new(HttpConnection { stream, unsent: None, kept: Duration::ZERO, read: BytesMut::new() }))
    }

    fn keep(self: &Arc<Self>, connection: Box<HttpConnection>) {
        let mut idle = self.idle.lock();
        if idle.all.len() < self.idle_max {
            idle.all.push_back((Instant::now() + connection.kept, connection));
        }
        if !std::mem::replace(&mut idle.is_watched, true) {
            run_beside(close_in_time(Arc::downgrade(self)));
        }
    }
}

/// Closes each idle connection at its time, until none is left.
async fn close_in_time(pool: Weak<ConnectionPool>) {
    let close_due = |pool: Arc<ConnectionPool>| {
        let (mut idle, now) = (pool.idle.lock(), Instant::now());
        idle.all.retain(|(due, _)| *due > now);
        idle.is_watched = !idle.all.is_empty();
        idle.all.iter().map(|(due, _)| *due).min()
    };
    let mut next = Some(Instant::now() + IDLE_KEPT);
    while let Some(due) = next {
        tokio::time::sleep_until(due).await;
        next = pool.upgrade().and_then(close_due);
    }
}

impl HttpConnection {
    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<ResponseHead>> {
        loop {
            if let Some(head) = ResponseHead::take(&mut self.read)? {
                return Poll::Ready(Ok(head));
            }
            if ready!(self.poll_more(cx, 0))? == 0 {
                return Poll::Ready(Err(io::Error::other("it closed the connection before its response")));
            }
        }
    }

    /// Reads more of the response, of which `expected` bytes are known to follow, and returns their number.
    /// It writes the request meanwhile: a server may respond before it has read all of it.
    fn poll_more(&mut self, cx: &mut Context<'_>, expected: u64) -> Poll<io::Result<usize>> {
        if let Poll::Ready(sent) = self.poll_send(cx) {
            // After a failed write the server's reason may still be there to read.
            (self.unsent, self.kept) = (None, if sent.is_ok() { self.kept } else { Duration::ZERO });
        }
        if self.read.len() >= READ_BYTES_MAX {
            return Poll::Ready(Err(invalid(format!("its headers have more than {READ_BYTES_MAX} bytes"))));
        }
        self.read.reserve(usize::try_from(expected).unwrap_or(usize::MAX).clamp(READ_BYTES, READ_BYTES_MAX));
        poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.read)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(unsent) = &mut self.unsent else { return Poll::Ready(Ok(())) };
        while unsent.has_remaining() {
            if ready!(poll_write_buf(Pin::new(&mut self.stream), cx, unsent))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl Body for PooledBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let PooledBody { connection: Some(connection), framing, .. } = self.get_mut() else {
            unreachable!("a body has its connection until it is dropped")
        };
        loop {
            if let Some(part) = framing.take(&mut connection.read)? {
                return Poll::Ready(Some(Ok(Frame::data(part))));
            }
            let expected = match *framing {
                Framing::END => return Poll::Ready(None),
                Framing::Length(left) | Framing::Chunk(left) => left,
                _ => 0,
            };
            if ready!(connection.poll_more(cx, expected))? == 0 {
                let broken =
                    || Err(io::Error::other("it closed the connection before the end of its response"));
                return Poll::Ready((*framing != Framing::UntilClose).then(broken));
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        if let Framing::Length(left) = self.framing {
            SizeHint::with_exact(left)
        } else {
            SizeHint::default()
        }
    }
}

impl Drop for PooledBody {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        while let Ok(Some(_)) = self.framing.take(&mut connection.read) {}
        let is_complete = self.framing == Framing::END && connection.unsent.is_none();
        if is_complete && !connection.kept.is_zero() && connection.read.is_empty() {
            self.pool.keep(connection);
        }
    }
}
