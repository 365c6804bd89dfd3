//! What two nodes exchange for one forwarded request: a [`Forwarded`] to its home, and [`Part`]s back.
//!
//! Each is the head of a frame, in JSON. The message of the client or of the server is the body, unchanged.

use std::borrow::Cow;

use bytes::Bytes;
use erlmcp_peer::{Frame, to_body};
use serde::{Deserialize, Serialize};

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
    /// The body is a message for the pipeline.
    Message(Entry),
    /// GET: a stream of the session, after the event with this id.
    OpenStream(Option<String>),
    /// DELETE.
    EndSession,
    /// The body is a message for the stream of HTTP with SSE whose id is the session id of the context.
    PostBesideSse,
}

/// What the entry node has found out about a message.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    /// It is above the rate of its client. Only the home knows whether it ends work, and so must pass.
    pub is_too_fast: bool,
    /// It is one of a batch, so only its response is wanted.
    pub is_in_batch: bool,
}

/// A part of the home's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    /// The only part: there is no response.
    Accepted,
    /// The only part: the body is the response.
    Response {
        /// The HTTP status.
        status: u16,
        /// The JSON-RPC code if it is an error.
        error_code: Option<i64>,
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
