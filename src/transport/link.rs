//! The framing of a connection that stays open. It reads and writes at the same time.

use std::task::{Context, Poll};

use bytes::Bytes;

/// Something that has arrived.
pub(super) enum Received {
    /// A whole message, which keeps no other bytes in memory.
    Message(Bytes),
    /// An error for the client, from a node that could not forward its request.
    Error(Bytes),
    /// No more messages follow. The client still gets all responses, and this error if there is one.
    End(Option<Bytes>),
}

/// One connection, as its conversation uses it.
pub(super) trait Link {
    /// The reason for which the connection ends at once.
    type Error;

    /// The next message of the client.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Received, Self::Error>>;

    /// Begins to send a message. The one before must be sent.
    fn start_send(&mut self, message: Bytes);

    /// Ready when all is sent.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>>;

    /// Whether it can be dropped without loss, once all is sent and nothing more has arrived.
    fn is_idle(&self) -> bool;
}
