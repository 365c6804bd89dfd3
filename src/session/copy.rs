//! The state of a session that its id cannot hold, as nodes exchange it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::auth::Client;
use crate::mcp::{LogLevel, SessionHandle, UpstreamSession};

/// Bytes that a copy takes beside its texts.
const COPY_BYTES: usize = 448;
/// The same for each URI.
const URI_BYTES: usize = 32;
/// The same for each upstream.
const UPSTREAM_BYTES: usize = 256;

/// Orders the states of one session. It never depends on a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Counter {
    /// The client has set some of the state. So a node that has rebuilt the session without its copy, and has only
    /// opened a session at an upstream, does not replace that copy.
    pub is_set_by_client: bool,
    /// Rises with each new owner, so its first change wins over those that the last one had not copied.
    pub turn: u64,
    /// Changes so far.
    pub changes: u64,
}

impl Counter {
    /// That of a session which its client has ended. It wins over all others.
    pub const ENDED: Counter = Counter { is_set_by_client: true, turn: u64::MAX, changes: u64::MAX };
}

/// The state of one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionCopy {
    /// The id of the session.
    pub id: String,
    /// The client to which it is charged.
    pub client: Client,
    /// Time of `initialize`, in milliseconds since 1970.
    pub created_unix_ms: u64,
    /// Of two copies, the one with the higher counter wins.
    pub counter: Counter,
    /// What it holds; nothing if the session has ended.
    pub state: CopiedState,
}

/// The content of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedState {
    /// The level of `logging/setLevel`.
    pub log_level: Option<LogLevel>,
    /// URIs.
    pub subscriptions: Vec<String>,
    /// `capabilities` and `clientInfo` in JSON, if the id does not hold them.
    pub description: Option<(String, Option<String>)>,
    /// By the name of the upstream.
    pub upstreams: BTreeMap<String, UpstreamSession>,
    /// The cluster has lost an earlier state, so the session may have had state at other upstreams too.
    pub has_gap: bool,
}

impl SessionCopy {
    /// Whether its client has ended the session.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.counter == Counter::ENDED
    }

    /// Its memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let CopiedState { subscriptions, description, upstreams, .. } = &self.state;
        let handles = upstreams.values().map(|at| at.handle.as_ref().map_or(0, SessionHandle::bytes));
        COPY_BYTES
            + 2 * self.id.len()
            + subscriptions.iter().map(|uri| URI_BYTES + uri.len()).sum::<usize>()
            + description.as_ref().map_or(0, |(all, info)| all.len() + info.as_ref().map_or(0, String::len))
            + handles.map(|bytes| UPSTREAM_BYTES + bytes).sum::<usize>()
    }
}
