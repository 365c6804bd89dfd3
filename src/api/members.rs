//! The members of the group, as the responding node sees them.

use serde::{Deserialize, Serialize};

use super::since::since;
use super::states::{Health, MemberRole, State};

/// One member of the group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Whether it votes.
    pub role: MemberRole,
    /// State it is in now.
    pub state: State,
    /// Whether an operator has drained it.
    pub draining: bool,
    /// Whether the cluster has recorded it as silent or stopping, so that other nodes serve its sessions.
    pub down: bool,
    /// Address at which members reach it.
    pub peer: Option<String>,
    /// Address at which clients reach it.
    pub http: Option<String>,
    /// Whether it responds to the leader; of the responding node, whether its store takes writes.
    pub healthy: Option<bool>,
    /// Log entries it is behind.
    pub lag: Option<u64>,
    /// Milliseconds since it last responded to the leader, or sent a message to the responding node.
    pub last_contact_ms: Option<u64>,
    /// What it last reported of itself; `None` if it reports nothing.
    pub report: Option<MemberReport>,
}

/// What a member reports of itself, at each `monitor.sync_interval_ms`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    /// Milliseconds since the report arrived; 0 for the responding node.
    pub age_ms: u64,
    /// Health of the cluster, as this member sees it.
    pub health: Health,
    /// Every reason why it is not ready for new clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_ready_because: Vec<String>,
    /// Its open client connections.
    pub connections: u64,
    /// Its sessions, including those that have moved and still have running calls.
    pub sessions: u64,
    /// The calls that run on it.
    pub calls: u64,
    /// Sessions whose latest changes no other node has yet.
    pub copies_pending: u64,
    /// Its load.
    #[serde(flatten)]
    pub load: Load,
}

/// Load in the last minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// Messages from and to clients.
    pub messages_per_second: Option<f64>,
    /// p99 latency of requests in milliseconds; `None` without any request.
    pub p99_ms: Option<f64>,
}

/// The response of `/cluster/members`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Members {
    /// All nodes of the cluster.
    pub members: Vec<Member>,
}

impl Member {
    /// The member as a row for people: every column with its text. `is_own`: it is the node that answered, so
    /// there is no time since its last contact.
    #[must_use]
    pub fn row(&self, is_own: bool) -> Vec<(&'static str, String)> {
        let dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let heard = self.last_contact_ms.filter(|_| !is_own).map(since);
        vec![
            ("NODE", format!("{}{}", self.id, if is_own { " *" } else { "" })),
            ("ROLE", self.role.to_string()),
            ("STATE", self.state_text()),
            ("LAG", dash(self.lag.map(|lag| lag.to_string()))),
            ("LAST CONTACT", dash(heard)),
            ("PEER", dash(self.peer.clone())),
            ("HTTP", dash(self.http.clone())),
        ]
    }

    fn state_text(&self) -> String {
        match (&self.state, self.healthy) {
            (State::Unreachable, _) => self.state.to_string(),
            (state, Some(false)) => format!("{state} (unhealthy)"),
            (state, _) if self.draining && *state != State::Draining => format!("{state}, draining"),
            (state, _) => state.to_string(),
        }
    }
}
