//! The metrics of all nodes, and their sums, as parts of the responses under `/cluster`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use serde_json::{Value, json};

use crate::api::{
    InCluster, Latency, Load, Member, MemberReport, MetricValues, NodeMetrics, Sums, Upstream, WithNodes,
};
use crate::monitor::{Capacity, LastMessage, MetricsMessage};
use crate::telemetry::metrics::{Durations, Group, Kind, Metric, Report, Span, seconds};

/// Length of the time for which the percentiles of an upstream are shown.
const UPSTREAM_SPAN: &str = "15m";
/// Length of the time for which the status shows the load.
const LOAD_SPAN: &str = "1m";

/// All members with their metrics.
pub(super) struct Nodes {
    all: Vec<Node>,
    sum: Report,
}

struct Node {
    member: Member,
    /// Its latest message; `None` if it sends none any more.
    message: Option<Arc<MetricsMessage>>,
}

impl Node {
    fn report(&self) -> Option<&Report> {
        self.message.as_ref().map(|message| &message.report)
    }
}

impl Nodes {
    /// From each member and its last message.
    pub(super) fn new(members: impl Iterator<Item = (Member, LastMessage)>) -> Nodes {
        let node = |(member, last): (Member, LastMessage)| {
            let message = last.message.filter(|_| !last.is_silent);
            let report = message.as_ref().map(|message| MemberReport {
                age_ms: last.silent_ms,
                health: message.health.clone(),
                not_ready_because: message.not_ready_because.clone(),
                connections: connections(&message.report),
                sessions: message.report.total(Metric::SessionsOpen),
                calls: message.report.total(Metric::CallsInFlight),
                copies_pending: message.report.total(Metric::SessionCopiesPending),
                load: load(&message.report),
            });
            Node { member: Member { report, ..member }, message }
        };
        let all: Vec<Node> = members.map(node).collect();
        let mut sum = Report::default();
        all.iter().filter_map(Node::report).for_each(|report| sum.add(report));
        Nodes { all, sum }
    }

    /// The members, by id.
    pub(super) fn members(&self) -> Vec<Member> {
        self.all.iter().map(|node| node.member.clone()).collect()
    }

    /// Open client connections of all nodes.
    pub(super) fn connections(&self) -> u64 {
        connections(&self.sum)
    }

    /// Load of all nodes.
    pub(super) fn load(&self) -> Load {
        load(&self.sum)
    }

    /// The sum of one number of the nodes' capacities.
    pub(super) fn capacity(&self, number: fn(Capacity) -> u32) -> u64 {
        let messages = self.all.iter().filter_map(|node| node.message.as_ref());
        messages.map(|message| u64::from(number(message.capacity))).sum()
    }

    /// Nodes whose metrics are unknown.
    pub(super) fn missing(&self) -> Vec<u64> {
        self.all.iter().filter(|node| node.message.is_none()).map(|node| node.member.id).collect()
    }

    /// The sums over all nodes of the metrics in `groups`, and the times by method, upstream and tool.
    pub(super) fn sums(&self, groups: &[Group]) -> Sums {
        let mut sums = metrics(&self.sum, groups);
        for (name, group, metric) in [
            ("methods", Group::Latency, Metric::RequestDuration),
            ("upstreams", Group::Upstreams, Metric::UpstreamDuration),
            ("tools", Group::Tools, Metric::ToolDuration),
        ] {
            if groups.contains(&group) {
                sums.insert(name.to_owned(), by_label(&self.sum, metric));
            }
        }
        Sums { missing_nodes: self.missing(), metrics: sums }
    }

    /// The metrics in `groups` of each node.
    pub(super) fn each(&self, groups: &[Group]) -> Vec<NodeMetrics> {
        let of = |node: &Node| NodeMetrics {
            node: node.member.id,
            state: node.member.state.clone(),
            last_contact_ms: node.member.last_contact_ms,
            started_at_unix_ms: node.report().map(|report| report.started_unix_ms),
            metrics: node.report().map(|report| metrics(report, groups)).unwrap_or_default(),
        };
        self.all.iter().map(of).collect()
    }

    /// `here`, with the metrics in `groups` of the whole cluster and of each node.
    pub(super) fn beside<T>(&self, here: T, groups: &[Group]) -> Json<WithNodes<T>> {
        Json(WithNodes { here, cluster: self.sums(groups), nodes: Some(self.each(groups)) })
    }

    /// `upstream` with its metrics on all nodes.
    pub(super) fn complete(&self, upstream: Upstream) -> Upstream {
        let of = |metric| self.sum.of(metric, &upstream.name).unwrap_or_default();
        let is_down = |report: &Report| report.of(Metric::UpstreamUp, &upstream.name) == Some(0);
        let down = self.all.iter().filter(|node| node.report().is_some_and(is_down));
        let span = self.sum.spans.get(UPSTREAM_SPAN);
        let durations = span.and_then(|span| span.durations.get(Metric::UpstreamDuration.name()));
        let cluster = InCluster {
            calls: of(Metric::UpstreamCalls),
            failures: of(Metric::UpstreamCallsFailed),
            in_flight: of(Metric::UpstreamCallsInFlight),
            p95_ms: durations.and_then(|all| Latency::of(all.get(&upstream.name)?).p95_ms),
            down_on: down.map(|node| node.member.id).collect(),
            missing_nodes: self.missing(),
        };
        Upstream { cluster: Some(cluster), ..upstream }
    }
}

fn connections(report: &Report) -> u64 {
    report.series.get(Metric::ConnectionsOpen.name()).into_iter().flat_map(BTreeMap::values).sum()
}

fn load(report: &Report) -> Load {
    let span = report.spans.get(LOAD_SPAN);
    // A percentile of no requests would look very fast.
    let durations = span.map(requests).filter(|durations| durations.count > 0);
    Load {
        messages_per_second: span.map(|span| rounded(span.messages_per_second)),
        p99_ms: durations.and_then(|durations| Latency::of(&durations).p99_ms),
    }
}

/// The durations of the requests of all methods.
fn requests(span: &Span) -> Durations {
    span.durations.get(Metric::RequestDuration.name()).into_iter().flat_map(BTreeMap::values).sum()
}

/// The metrics of `report` in `groups`, under their names in `/metrics` without `erlmcp_`.
fn metrics(report: &Report, groups: &[Group]) -> MetricValues {
    let mut metrics = MetricValues::new();
    let shown = Metric::ALL.iter().filter(|metric| groups.contains(&metric.group()));
    for metric in shown.filter(|metric| metric.kind() != Kind::Duration) {
        let name = metric.name();
        let value = match (report.totals.get(name), report.series.get(name)) {
            (Some(micros), _) if metric.is_time() => json!(seconds(*micros)),
            (Some(total), _) => json!(total),
            (None, Some(by_label)) => json!(by_label),
            (None, None) => continue,
        };
        metrics.insert(name.trim_start_matches("erlmcp_").to_owned(), value);
    }
    if groups.contains(&Group::Messages) {
        let rates =
            report.spans.iter().map(|(span, what)| (span.clone(), json!(rounded(what.messages_per_second))));
        metrics.insert("messages_per_second".to_owned(), Value::Object(rates.collect()));
    }
    if groups.contains(&Group::Latency) {
        let latency = report.spans.iter().map(|(name, span)| (name.clone(), times(&requests(span))));
        metrics.insert("latency".to_owned(), Value::Object(latency.collect()));
    }
    metrics
}

/// The durations of `metric` by label, then by span.
fn by_label(report: &Report, metric: Metric) -> Value {
    let mut labels = BTreeMap::<&str, BTreeMap<&str, Value>>::new();
    for (name, span) in &report.spans {
        for (label, durations) in span.durations.get(metric.name()).into_iter().flatten() {
            labels.entry(label).or_default().insert(name, times(durations));
        }
    }
    json!(labels)
}

/// Three digits after the point say enough.
fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Number, rate and times in milliseconds; percentiles only where they are known.
fn times(durations: &Durations) -> Value {
    #[allow(clippy::cast_precision_loss, reason = "counts and microseconds are far below 2^53")]
    let average_ms = durations.micros as f64 / 1000.0 / durations.count.max(1) as f64;
    let (rate, average_ms) = (rounded(durations.per_second), rounded(average_ms));
    let mut times = json!({ "count": durations.count, "per_second": rate, "average_ms": average_ms });
    if durations.percentile(500).is_some()
        && let (Value::Object(times), Value::Object(percentiles)) =
            (&mut times, json!(Latency::of(durations)))
    {
        times.extend(percentiles);
    }
    times
}
