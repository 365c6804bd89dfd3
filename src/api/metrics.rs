//! The metrics of one node: clients, messages, latencies, limits.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::telemetry::metrics::Durations;

/// Connections of clients: in the cluster, then on the responding node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Connections {
    /// Open on all nodes that report their metrics.
    pub in_use: Option<u64>,
    /// The connection limit of the cluster.
    pub limit: Option<u64>,
    /// Connections that those nodes can hold together, by `connections.per_node` and their open files.
    pub capacity: Option<u64>,
    /// Open on this node now.
    pub here: Option<u64>,
    /// Open on this node at most, by its share of the limit.
    pub share_here: Option<u64>,
    /// Connections of `share_here` that this node keeps without contact to the cluster.
    pub guaranteed_here: Option<u64>,
    /// Milliseconds until the rest of the share ends unless it is renewed; `None` if it has ended.
    pub share_ends_in_ms: Option<u64>,
    /// Accepted by this node since its start.
    pub total_here: Option<u64>,
    /// Not admitted by this node since its start, by reason. Probes and operators count too, though they are
    /// answered all the same.
    pub refused_here: BTreeMap<String, u64>,
}

/// Work that clients have on this node; a drained node is empty once both are 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Serving {
    /// Sessions open now.
    pub sessions: Option<u64>,
    /// Sessions ended since the start to free slots or memory for new ones.
    pub sessions_evicted: Option<u64>,
    /// Calls in flight; open listening streams do not count.
    pub calls: Option<u64>,
    /// Messages refused since the node's start, by reason: beyond a bound or a budget, or no message at all.
    pub refused: BTreeMap<String, u64>,
}

/// Messages of clients on this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Throughput {
    /// Received and sent since the start.
    pub messages_total: Option<u64>,
    /// Received since the start.
    pub messages_in: Option<u64>,
    /// Sent since the start.
    pub messages_out: Option<u64>,
    /// Requests that ended in an error since the start.
    pub errors: Option<u64>,
    /// Received and sent per second, over the last second.
    pub messages_per_second_1s: Option<f64>,
    /// Average over the last ten seconds.
    pub messages_per_second_10s: Option<f64>,
    /// Average over the last minute.
    pub messages_per_second_1m: Option<f64>,
}

/// Percentiles of the time to respond to a request since the start, in milliseconds; 0 without any request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Latency {
    pub p50_ms: Option<f64>,
    pub p90_ms: Option<f64>,
    pub p95_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub p999_ms: Option<f64>,
    pub max_ms: Option<f64>,
}

impl Latency {
    /// The percentiles of `durations`.
    #[must_use]
    pub fn of(durations: &Durations) -> Latency {
        #[allow(clippy::cast_precision_loss, reason = "hours in microseconds are far below 2^53")]
        let at = |per_mille| Some(durations.percentile(per_mille).unwrap_or_default() as f64 / 1000.0);
        Latency {
            p50_ms: at(500),
            p90_ms: at(900),
            p95_ms: at(950),
            p99_ms: at(990),
            p999_ms: at(999),
            max_ms: at(1000),
        }
    }
}

/// Limits of the whole cluster that the ledger holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quota {
    /// Connections at most.
    pub connections: Option<u64>,
}

impl Connections {
    /// The use of the cluster's limit for people; empty if it is unknown.
    #[must_use]
    pub fn in_cluster(&self) -> String {
        self.in_use.zip(self.limit).map(|(in_use, limit)| format!("{in_use} of {limit}")).unwrap_or_default()
    }
}

impl fmt::Display for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(here) = self.here else { return Ok(()) };
        write!(f, "{here} connection{}", plural(here))?;
        if let Some(share) = self.share_here {
            write!(f, ", share {share}")?;
        }
        write_refused(f, &self.refused_here)
    }
}

pub(super) fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Empty if no client was refused.
fn write_refused(f: &mut fmt::Formatter<'_>, by_reason: &BTreeMap<String, u64>) -> fmt::Result {
    let refused: u64 = by_reason.values().sum();
    if refused == 0 {
        return Ok(());
    }
    let reasons: Vec<_> = by_reason.iter().map(|(reason, count)| format!("{reason} {count}")).collect();
    write!(f, "; {refused} refused ({})", reasons.join(", "))
}

impl fmt::Display for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(sessions), Some(calls)) = (self.sessions, self.calls) else { return Ok(()) };
        write!(f, "{sessions} session{}, {calls} call{} in flight", plural(sessions), plural(calls))?;
        if let Some(evicted @ 1..) = self.sessions_evicted {
            write!(f, "; {evicted} evicted")?;
        }
        write_refused(f, &self.refused)
    }
}
