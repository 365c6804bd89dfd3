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

/// Time of the rates and percentiles that people see.
const SHOWN_SPAN: &str = "1m";

/// Columns that [`row`] fills.
pub const COLUMNS: [&str; 3] = ["CONNECTIONS", "MESSAGES/S", "P99"];

/// The metrics of a node, or of all, as [`COLUMNS`].
#[must_use]
pub fn row(metrics: &MetricValues) -> [String; 3] {
    let dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let number = |name: &str| total(metrics, name).map(|number| number.to_string());
    // A node that has just started has no share of the limit yet.
    let (open, limit) =
        (number("connections_open"), number("connections_limit").filter(|limit| limit != "0"));
    let span = |name: &str| metrics.get(name)?.get(SHOWN_SPAN);
    // Percentiles without any requests would look very fast.
    let latency = span("latency").filter(|latency| latency["count"].as_u64() != Some(0));
    [
        dash(open.map(|open| limit.map_or(open.clone(), |limit| format!("{open} of {limit}")))),
        dash(span("messages_per_second").and_then(Value::as_f64).map(|rate| format!("{rate:.1}"))),
        dash(latency.and_then(|latency| latency["p99_ms"].as_f64()).map(|ms| format!("{ms:.2} ms"))),
    ]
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

/// The sum of a metric over all values of its label, or its only value; `None` if it is unknown.
fn total(metrics: &MetricValues, name: &str) -> Option<u64> {
    match metrics.get(name)? {
        Value::Object(by_label) => by_label.values().map(Value::as_u64).sum(),
        value => value.as_u64(),
    }
}
