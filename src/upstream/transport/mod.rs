//! Transport to an upstream: carries encoded messages in both directions without interpreting them.
//!
//! A new one is a [`Connector`] that opens a [`Connection`]; everything above (`client`, `supervisor`,
//! `sessions`) stays as it is.

pub(super) mod http;
pub(super) mod lines;
pub(super) mod stdio;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use crate::mcp::{Era, Request, SessionHandle, Version};

use super::failure::Failure;

/// Item that a transport brings.
#[derive(Debug)]
pub(super) enum Incoming {
    /// The request of this stream was sent: the upstream may process it.
    Sent,
    /// One message, raw.
    Message(Bytes),
    /// A message longer than the limit was skipped; its first bytes.
    TooLong(Bytes),
    /// The stream ended before the response and is taken up again after a pause.
    Pause {
        /// Milliseconds.
        retry_ms: u64,
        /// The upstream named the pause: it ended the stream on purpose.
        is_asked: bool,
    },
}

/// Items as they arrive. An error is the last one.
pub(super) type IncomingStream = BoxStream<'static, Result<Incoming, Failure>>;

/// One connection, as it was opened.
pub(super) struct Connection {
    pub(super) transport: Box<dyn Transport>,
    /// Messages outside of a request's own stream. Its end is the end of the connection.
    pub(super) incoming: IncomingStream,
}

/// One connection to an upstream. Dropping it closes it at once.
pub(super) trait Transport: Send + Sync + 'static {
    /// Sends a request, encoded as `message`, when the stream is polled. The stream has the messages that the
    /// upstream sends for this request alone. It stays open without an item if all messages arrive by
    /// [`Connection::incoming`]. `request` and `era` are for headers that repeat parts of the message.
    fn request(&self, message: Bytes, request: &Request, era: Era) -> IncomingStream;

    /// Sends a message that has no response; waits while the upstream does not read, in bounded time.
    fn send(&self, message: Bytes) -> BoxFuture<'_, Result<(), Failure>>;

    /// Sends a cancellation or a response of the node in the background; false if too many wait already.
    fn try_send(&self, message: Bytes) -> bool;

    /// Sends a client's notification without waiting. Of many that wait the oldest may go; false if one did.
    fn notify(&self, message: Bytes) -> bool {
        self.try_send(message)
    }

    /// A session of this revision is agreed on.
    fn on_version(&self, _: Version) {}

    /// The upstream has confirmed the session, so it may send messages by itself.
    fn on_initialized(&self) {}

    /// Whether each request has its own stream: its response arrives there or never.
    fn has_own_streams(&self) -> bool {
        false
    }

    /// Whether the upstream distinguishes this connection from others, so that its messages here are for this
    /// one.
    fn is_private(&self) -> bool {
        true
    }

    /// Asks the upstream whether it has lost the session. False if that cannot be found out.
    fn has_lost_session(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// The stream of a request has brought the response to another one.
    fn on_foreign_response(&self) {}

    /// Resolves when the stream of the upstream's own messages is open again after a break. The upstream may have
    /// restarted, and still accept the session without its subscriptions.
    fn reopened(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// What another node needs to continue its session; `None` if none can.
    fn handle(&self) -> Option<SessionHandle> {
        None
    }

    /// Another node continues the session: take no more of the upstream's own messages, and do not end it.
    fn leave(&self) {}

    /// Process id of the upstream, where it is a child.
    fn pid(&self) -> Option<u32> {
        None
    }

    /// Ends the connection in bounded time; `reason` is the first sign of its end. Returns everything known
    /// by then.
    fn close(&self, reason: Arc<str>) -> BoxFuture<'_, Failure>;
}

/// Route to open connections to one upstream.
pub(super) trait Connector: Send + Sync + 'static {
    /// Opens one. `is_shared`: it is the node's own, for whatever belongs to no session of a client.
    fn connect(&self, is_shared: bool) -> BoxFuture<'_, Result<Connection, Failure>>;

    /// Opens one that continues the session `handle`; `None` if this transport cannot. The session is ended with the
    /// connection only after [`Transport::on_initialized`].
    fn resume(&self, _handle: &SessionHandle) -> Option<Connection> {
        None
    }

    /// Uses an older transport from now on, if there is one that was not tried yet.
    fn fall_back(&self) -> bool {
        false
    }

    /// Name for operators: `stdio`, `http`.
    fn name(&self) -> &'static str;

    /// Whether each connection is a separate process: it takes long to start, lives only for us, and its
    /// first message may decide the era.
    fn starts_process(&self) -> bool;
}
