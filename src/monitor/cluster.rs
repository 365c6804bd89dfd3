//! Metrics of the other nodes, as they last sent them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::api::Health;
use crate::telemetry::metrics::Report;

/// Messages that a node may miss until it counts as unreachable.
const MISSED_MAX: u64 = 3;

/// Message with which a node sends its metrics to the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MetricsMessage {
    /// Its metrics.
    #[serde(flatten)]
    pub report: Report,
    /// Contact with the other nodes, by their id; only from the leader.
    pub contacts: BTreeMap<u64, Contact>,
    /// Problems of its disk and its links.
    pub problems: Vec<String>,
    /// Health of the cluster, as it sees it.
    pub health: Health,
    /// Every reason why it is not ready for new clients.
    pub not_ready_because: Vec<String>,
    /// Client connections that it can hold.
    pub capacity: Capacity,
}

/// Client connections that a node can hold.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Capacity {
    /// By its configuration.
    pub configured: u32,
    /// By its configuration and its limit on open files.
    pub actual: u32,
}

/// Contact of the leader with another node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contact {
    /// Whether the node responds to the leader.
    pub healthy: Option<bool>,
    /// Log entries that it is behind.
    pub lag: Option<u64>,
    /// Milliseconds since it last responded.
    pub last_contact_ms: Option<u64>,
}

/// The newest metrics of every other node; a clone is the same.
#[derive(Clone)]
pub struct ClusterMetrics(Arc<ClusterInner>);

struct ClusterInner {
    nodes: Mutex<BTreeMap<u64, (u64, Arc<MetricsMessage>)>>,
    started_ms: u64,
    interval_ms: u64,
}

/// Last message of another node.
#[derive(Clone, Debug)]
pub struct LastMessage {
    /// The message; `None` if there was none since this node started.
    pub message: Option<Arc<MetricsMessage>>,
    /// Milliseconds since then, or since this node started.
    pub silent_ms: u64,
    /// It has missed several messages, so its present metrics are unknown.
    pub is_silent: bool,
}

impl ClusterMetrics {
    /// For nodes that send their metrics every `interval_ms`, on a node that starts at `now_ms`.
    #[must_use]
    pub fn new(interval_ms: u64, now_ms: u64) -> ClusterMetrics {
        ClusterMetrics(Arc::new(ClusterInner { nodes: Mutex::default(), started_ms: now_ms, interval_ms }))
    }

    /// Time between two messages.
    #[must_use]
    pub fn interval(&self) -> Duration {
        Duration::from_millis(self.0.interval_ms)
    }

    /// Takes the message of `node`, which arrived at `now_ms`.
    pub fn note(&self, node: u64, now_ms: u64, message: MetricsMessage) {
        self.0.nodes.lock().insert(node, (now_ms, Arc::new(message)));
    }

    /// Forgets all nodes but `members`.
    pub fn retain(&self, members: &[u64]) {
        self.0.nodes.lock().retain(|node, _| members.contains(node));
    }

    /// The last message of `node`.
    #[must_use]
    pub fn last_message(&self, node: u64, now_ms: u64) -> LastMessage {
        let (at_ms, message) = match self.0.nodes.lock().get(&node) {
            Some((at_ms, message)) => (*at_ms, Some(message.clone())),
            None => (self.0.started_ms, None),
        };
        let silent_ms = now_ms.saturating_sub(at_ms);
        LastMessage { message, silent_ms, is_silent: silent_ms >= self.0.interval_ms * MISSED_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_silent_after_three_missed_messages_and_back_with_the_next() {
        let cluster = ClusterMetrics::new(1_000, 10_000);
        let gone =
            |now_ms| (cluster.last_message(2, now_ms).is_silent, cluster.last_message(3, now_ms).is_silent);
        assert_eq!(gone(12_999), (false, false), "this node has just started");
        cluster.note(2, 12_000, MetricsMessage::default());
        assert_eq!((gone(14_999), gone(15_000)), ((false, true), (true, true)));
        cluster.note(2, 15_000, MetricsMessage::default());
        assert_eq!(gone(15_000), (false, true));
        cluster.retain(&[3]);
        assert!(cluster.last_message(2, 15_000).message.is_none());
    }

    #[test]
    fn metrics_of_a_newer_version_are_no_error() {
        let text =
            r#"{"totals":{"erlmcp_new":1},"spans":{"1h":{"new":[]}},"new":{},"contacts":{"3":{"x":0}}}"#;
        let message: MetricsMessage = serde_json::from_str(text).unwrap();
        assert_eq!((message.report.totals["erlmcp_new"], message.contacts.len()), (1, 1));
    }
}
