//! One connection with TLS, from its handshake to its `close_notify`.
//!
//! The first read or write runs the handshake. So the time limits, the eviction and the drain of a connection
//! apply during its handshake too.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncBufRead as _, AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;

/// Bytes that rustls may hold for a client that does not read: one record.
pub(in crate::net) const UNSENT_BYTES_MAX: usize = 16 * 1024;

/// A connection whose handshake is complete.
pub(super) type Established = tokio_rustls::server::TlsStream<TcpStream>;

/// A connection with TLS.
pub struct TlsStream(State);

#[allow(clippy::large_enum_variant, reason = "a connection is open for most of its life")]
enum State {
    Handshake(BoxFuture<'static, io::Result<Established>>),
    Open(Established),
    Closed,
}

impl TlsStream {
    /// The connection that `handshake` will establish.
    pub(super) fn new(handshake: BoxFuture<'static, io::Result<Established>>) -> TlsStream {
        TlsStream(State::Handshake(handshake))
    }

    /// The connection, once its handshake is complete.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Established>>> {
        if let State::Handshake(handshake) = &mut self.0 {
            let established = ready!(handshake.as_mut().poll(cx));
            self.0 = State::Closed;
            self.0 = State::Open(established?);
        }
        Poll::Ready(match &mut self.0 {
            State::Open(open) => Ok(Pin::new(open)),
            _ => Err(ErrorKind::NotConnected.into()),
        })
    }

    /// Ready once there is plaintext, or the connection has ended. The socket cannot tell that: rustls may
    /// have read the bytes already.
    pub(in crate::net) fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_fill_buf(cx).map(|filled| allow_bare_end(filled.map(drop)))
    }

    pub(in crate::net) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buf).map(allow_bare_end)
    }

    pub(in crate::net) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write_vectored(cx, bufs)
    }

    /// Whether rustls holds bytes that the socket has not taken.
    pub(in crate::net) fn has_unsent(&self) -> bool {
        matches!(&self.0, State::Open(open) if open.get_ref().1.wants_write())
    }

    pub(in crate::net) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            State::Open(open) => Pin::new(open).poll_flush(cx),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Sends the rest and `close_notify`. A handshake is given up.
    pub(in crate::net) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let State::Open(open) = &mut self.0 {
            return Pin::new(open).poll_shutdown(cx);
        }
        self.0 = State::Closed;
        Poll::Ready(Ok(()))
    }
}

/// Many clients close without `close_notify`. That is safe here: every message shows its own end.
fn allow_bare_end(read: io::Result<()>) -> io::Result<()> {
    read.or_else(|error| if error.kind() == ErrorKind::UnexpectedEof { Ok(()) } else { Err(error) })
}

impl Drop for TlsStream {
    /// Sends `close_notify` if that needs no wait, so that the client of an idle connection sees no error.
    fn drop(&mut self) {
        let State::Open(open) = &mut self.0 else { return };
        let (tcp, session) = open.get_mut();
        // Unsent data stays unsent: the share of this node may have ended.
        if !session.wants_write() {
            session.send_close_notify();
            let mut alert = Vec::new();
            if session.write_tls(&mut alert).is_ok_and(|bytes| bytes > 0) {
                let _ = tcp.try_write(&alert);
            }
        }
    }
}
