//! The upstreams of one node, as the node sees them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::nodes::InCluster;
use super::since::since;
use crate::config::LimitInEffect;

/// Stage of an upstream's life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthState {
    /// The first start, or a start after a failure, is under way.
    Starting,
    /// It responds.
    Ready,
    /// Unused for a while; the next request starts it again.
    Asleep,
    /// It failed and waits for its next start; calls get errors at once.
    Down,
    /// The node has ended it.
    Stopped,
    /// A state of another version.
    #[default]
    #[serde(other)]
    Unknown,
}

/// One upstream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upstream {
    /// Its name.
    pub name: String,
    /// `stdio`, `http` or `sse`.
    pub transport: String,
    /// Now.
    pub state: HealthState,
    /// Since when, in milliseconds of Unix time.
    pub since_unix_ms: u64,
    /// The newest failure, in one line.
    pub last_error: Option<String>,
    /// The newest failure with the last output of the program. Only operators get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Number of restarts after a failure.
    pub restarts: u64,
    /// Process ids of its shared processes.
    pub pids: Vec<u32>,
    /// The supported eras: `modern`, `legacy`.
    pub eras: Vec<String>,
    /// Features that do not work for clients of another era, by that era.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub missing: BTreeMap<String, Vec<String>>,
    /// Entries of `allow` and `deny` that match nothing. Only operators get them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Its limits on this node. Only operators get them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitInEffect>,
    /// Its tools that are not hidden.
    pub tools: usize,
    /// Requests in flight now.
    pub in_flight: usize,
    /// Sessions of clients held at it.
    pub sessions: usize,
    /// Counts since the node started.
    pub counts: UpstreamCounts,
    /// Metrics of all nodes together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<InCluster>,
}

/// One entry of `GET /cluster/tools`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tool {
    /// The name that clients see, or would see.
    pub name: String,
    /// Name of its upstream.
    pub upstream: String,
    /// The name that the upstream gives it.
    pub upstream_name: String,
    /// Why clients can neither see nor call it; `null` if they can.
    pub hidden_because: Option<String>,
}

/// Counts of one upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpstreamCounts {
    /// Requests forwarded.
    pub calls: u64,
    /// Requests that ended in an error of the node, not those that the upstream returned.
    pub failures: u64,
    /// Lines or events that were no JSON-RPC message, or longer than the limit.
    pub invalid: u64,
    /// Responses without a caller.
    pub unexpected: u64,
    /// Notifications dropped.
    pub dropped: u64,
    /// Dropped messages that could not be assigned to one client.
    pub unowned: u64,
    /// Sessions or processes of clients that were evicted.
    pub evicted: u64,
}

impl Upstream {
    /// Whether clients cannot use it now because of a failure.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.state == HealthState::Down || self.state == HealthState::Starting && self.last_error.is_some()
    }

    /// The newest failure, if it lasts.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.cause.as_deref().or(self.last_error.as_deref()).filter(|_| self.is_broken())
    }

    /// The upstream as a row for people: every column with its text.
    #[must_use]
    pub fn row(&self, now_unix_ms: u64) -> Vec<(&'static str, String)> {
        let state = match self.state {
            HealthState::Starting => "starting",
            HealthState::Ready => "ready",
            HealthState::Asleep => "asleep",
            HealthState::Down => "down",
            HealthState::Stopped => "stopped",
            HealthState::Unknown => "-",
        };
        let protocol = match (
            self.eras.iter().any(|era| era == "legacy"),
            self.eras.iter().any(|era| era == "modern"),
        ) {
            (true, true) => "legacy, modern",
            (true, false) => "legacy",
            (false, true) => "modern",
            (false, false) => "-",
        };
        // A node of an older version sends its own metrics alone.
        let cluster = self.cluster.clone().unwrap_or(InCluster {
            calls: self.counts.calls,
            failures: self.counts.failures,
            in_flight: self.in_flight as u64,
            ..InCluster::default()
        });
        let down_on: Vec<String> = cluster.down_on.iter().map(ToString::to_string).collect();
        let waiting = if self.state == HealthState::Starting { "it has not responded yet" } else { "-" };
        vec![
            ("NAME", self.name.clone()),
            ("STATE", state.to_owned()),
            ("SINCE", since(now_unix_ms.saturating_sub(self.since_unix_ms))),
            ("TOOLS", self.tools.to_string()),
            ("CALLS", cluster.calls.to_string()),
            ("FAILED", cluster.failures.to_string()),
            ("IN FLIGHT", cluster.in_flight.to_string()),
            ("P95", cluster.p95_ms.map_or("-".to_owned(), |ms| format!("{ms:.1} ms"))),
            ("DOWN ON", if down_on.is_empty() { "-".to_owned() } else { down_on.join(", ") }),
            ("RESTARTS", self.restarts.to_string()),
            ("PROTOCOL", protocol.to_owned()),
            ("CAUSE", self.problem().unwrap_or(waiting).to_owned()),
        ]
    }
}
