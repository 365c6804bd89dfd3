//! What two nodes exchange on one stream: a [`PeerRequest`], and [`Part`]s back.
//!
//! Each is the head of a frame, in JSON. The message of the client or of the server is the body, unchanged.

use std::borrow::Cow;

use bytes::Bytes;
use erlmcp_peer::{Frame, to_body};
use serde::{Deserialize, Serialize};

use super::admit::Admission;
use super::{RequestContext, StreamEvent};
use crate::session::Counter;

/// A request of another node. Only the peer port reads one, so no client can imitate it.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest<'a> {
    /// On behalf of a client.
    Forwarded(Forwarded<'a>),
    /// For the node itself. The response is one frame, of which only the body counts.
    Sessions(SessionRequest),
}

/// A request about the state of sessions.
#[derive(Debug, Serialize, Deserialize)]
pub enum SessionRequest {
    /// The sender serves this session from now on, and wants its state if that is newer than `known`.
    HandOver {
        /// The id of the session.
        id: String,
        /// The counter of the sender's state.
        known: Counter,
    },
    /// The body is an array of copies.
    Copies,
    /// The sender has started, and asks for the time since which the cluster has had a node that runs.
    RunningSince,
}

/// Why the entry node sends a request of a session to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// In its view this node is the owner. Views differ for a moment after each change.
    Owner,
    /// The same, and they have differed for too long. Service matters more than a single owner.
    Insists,
}

/// A client's request at its home.
#[derive(Debug, Serialize, Deserialize)]
pub struct Forwarded<'a> {
    /// Its sender, and what came with it.
    pub context: Cow<'a, RequestContext>,
    /// What the client wants.
    pub action: Action,
    /// `None` unless the node has to own the session, and to take it over if necessary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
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
    /// The body is the id of a request that the client has cancelled at a later owner of its session.
    Cancel,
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
    /// The only part: the request has not run, because another node serves its session.
    Moved,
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
