//! The metrics of all nodes, and their sums, as parts of the responses under `/cluster`.

use std::collections::BTreeMap;

use axum::Json;
use serde_json::{Value, json};

use crate::api::{InCluster, Latency, Member, MetricValues, NodeMetrics, Sums, Upstream, WithNodes};
use crate::telemetry::metrics::{Durations, Group, Kind, Metric, Report, Span, seconds};

/// Length of the time for which the percentiles of an upstream are shown.
const UPSTREAM_SPAN: &str = "15m";

/// All members with their metrics.
pub(super) struct Nodes {
    all: Vec<Node>,
    sum: Report,
}

struct Node {
    member: Member,
    /// Latest metrics that the node sent; `None` if it sends none any more.
    report: Option<Report>,
}

impl Nodes {
    /// From each member and its latest report, if it sends any.
    pub(super) fn new(members: impl Iterator<Item = (Member, Option<Report>)>) -> Nodes {
        let all: Vec<Node> = members.map(|(member, report)| Node { member, report }).collect();
        let mut sum = Report::default();
        all.iter().filter_map(|node| node.report.as_ref()).for_each(|report| sum.add(report));
        Nodes { all, sum }
    }

    /// The members, by id.
    pub(super) fn members(&self) -> Vec<Member> {
        self.all.iter().map(|node| node.member.clone()).collect()
    }

    fn missing(&self) -> Vec<u64> {
        self.all.iter().filter(|node| node.report.is_none()).map(|node| node.member.id).collect()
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
            started_at_unix_ms: node.report.as_ref().map(|report| report.started_unix_ms),
            metrics: node.report.as_ref().map(|report| metrics(report, groups)).unwrap_or_default(),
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
        let down = self.all.iter().filter(|node| node.report.as_ref().is_some_and(is_down));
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
        let all = |span: &Span| {
            let by_method = span.durations.get(Metric::RequestDuration.name());
            times(&by_method.into_iter().flat_map(BTreeMap::values).sum())
        };
        let latency = report.spans.iter().map(|(name, span)| (name.clone(), all(span)));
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
