//! Metrics of all nodes of the cluster, one by one and in sum.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::states::State;

/// Metrics under their names in `/metrics`, without `erlmcp_`. Those with a label are objects.
pub type MetricValues = Map<String, Value>;

/// A response of one node, with the metrics of the others.
#[derive(Clone, Debug, Serialize)]
pub struct WithNodes<T> {
    /// The part that there is of this node alone.
    #[serde(flatten)]
    pub here: T,
    /// Sums over all nodes.
    pub cluster: Sums,
    /// Each node; absent where `here` has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<NodeMetrics>>,
}

/// Sums over the nodes of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sums {
    /// Nodes whose metrics are unknown: they are not in the sums.
    pub missing_nodes: Vec<u64>,
    /// The sums.
    #[serde(flatten)]
    pub metrics: MetricValues,
}

/// One node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeMetrics {
    /// Its id.
    pub node: u64,
    /// Its state. An unreachable node has no metrics.
    pub state: State,
    /// Milliseconds since its last message.
    pub last_contact_ms: Option<u64>,
    /// Calendar time of its start, in milliseconds since 1970. Its counters began at 0 then.
    pub started_at_unix_ms: Option<u64>,
    /// Its metrics.
    #[serde(flatten)]
    pub metrics: MetricValues,
}

/// An upstream on all nodes together.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct InCluster {
    /// Requests for it.
    pub calls: u64,
    /// Requests that got no response.
    pub failures: u64,
    /// Requests in flight now.
    pub in_flight: u64,
    /// Time that 95 % of its responses of the last 15 minutes did not exceed, in milliseconds.
    pub p95_ms: Option<f64>,
    /// Nodes that cannot use it.
    pub down_on: Vec<u64>,
    /// Nodes whose metrics are unknown.
    pub missing_nodes: Vec<u64>,
}
