//! What two nodes exchange for one forwarded request: a [`Forwarded`] to its home, and [`Part`]s back.
//!
//! Each is the head of a frame, in JSON. The message of the client or of the server is the body, unchanged.

use std::borrow::Cow;

use bytes::Bytes;
use erlmcp_peer::{Frame, to_body};
use serde::{Deserialize, Serialize};

use super::admit::Admission;
use super::{RequestContext, StreamEvent};

/// A client's request at its home. Only the peer port reads one, so no client can imitate it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Forwarded<'a> {
    /// Its sender, and what came with it.
    pub context: Cow<'a, RequestContext>,
    /// What the client wants.
    pub action: Action,
}

/// What a client wants of the node that has its state.
#[derive(Debug, Serialize, Deserialize)]
pub enum Action {
    /// The body is a message or a batch for the pipeline.
    Message(Entry),
    /// GET: a stream of the session, after the event with this id.
    OpenStream(Option<String>),
    /// DELETE.
    EndSession,
    /// The body is a message for the stream of HTTP with SSE whose id is the session id of the context.
    PostBesideSse,
    /// The same, but the body is an error of the entry node for the client of that stream.
    FailBesideSse,
}

/// What the entry node has found out about a message, or about the messages of a batch.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    /// Bit N is set if message N is above the rate of its client. Only the home knows whether it ends work, and
    /// so must pass.
    pub too_fast: u32,
    /// Time until the next message is within the rate, in milliseconds.
    pub retry_after_ms: u64,
}

impl Entry {
    /// Notes how the message at `index` was counted.
    pub(super) fn counted(mut self, index: usize, admission: Admission) -> Entry {
        if let Some(exceeded) = admission.exceeded() {
            (self.too_fast, self.retry_after_ms) = (self.too_fast | 1 << index, exceeded.retry_after_ms);
        }
        self
    }
}

/// A part of the home's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    /// The only part: there is no response.
    Accepted {
        /// Refusals for a rate. They count at the entry, because only that can block the client.
        violations: u32,
    },
    /// The only part: the body is the response.
    Response {
        /// The HTTP status.
        status: u16,
        /// The JSON-RPC code if it is an error.
        error_code: Option<i64>,
        /// As above.
        violations: u32,
    },
    /// Events follow. The body is the id of the request that they belong to, if the entry may not know it.
    Stream {
        /// They go on until the client or a node ends them.
        is_endless: bool,
    },
    /// An event; the body is its message.
    Event(StreamEvent),
    /// No more events follow.
    End,
}

impl Part {
    /// This part with its `body`.
    #[must_use]
    pub fn with(&self, body: Bytes) -> Frame {
        Frame { head: to_body(self), body }
    }
}
