//! The metrics of one node as it sends them to the others, and their sum over nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Durations, Kind, Metric, Registry};

/// Name of the span that began with the node.
pub const SINCE_START: &str = "start";

/// All metrics at one time, by the names that they have in Prometheus. A node of another version may have
/// metrics that this one does not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Start of the node, in milliseconds since 1970. Its counters began at 0 then.
    pub started_unix_ms: u64,
    /// Metrics without a label.
    pub totals: BTreeMap<String, u64>,
    /// Metrics with a label, by its value.
    pub series: BTreeMap<String, BTreeMap<String, u64>>,
    /// Rates and durations: `10s`, `1m`, `15m`, and [`SINCE_START`].
    pub spans: BTreeMap<String, Span>,
}

/// Rates and durations in a time up to now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Span {
    /// Messages received and sent.
    pub messages_per_second: f64,
    /// Durations by metric and label.
    pub durations: BTreeMap<String, BTreeMap<String, Durations>>,
}

impl Report {
    pub(crate) fn new(registry: &Registry, started_unix_ms: u64, spans: BTreeMap<String, Span>) -> Report {
        let mut report = Report { started_unix_ms, spans, ..Report::default() };
        for metric in Metric::ALL.iter().filter(|metric| metric.kind() != Kind::Duration) {
            let name = metric.name().to_owned();
            match metric.label() {
                None => drop(report.totals.insert(name, registry.total(*metric))),
                Some(_) => {
                    let mut values = registry.by_label(*metric);
                    // Most counters of most upstreams are 0, and a sum needs none of these.
                    values.retain(|_, value| *value > 0 || metric.kind() != Kind::Counter);
                    report.series.insert(name, values);
                }
            }
        }
        report
    }

    /// The value of `metric`; with a label the sum over all its values.
    #[must_use]
    pub fn total(&self, metric: Metric) -> u64 {
        match metric.label() {
            None => self.totals.get(metric.name()).copied().unwrap_or_default(),
            Some(_) => self.series.get(metric.name()).into_iter().flatten().map(|(_, value)| value).sum(),
        }
    }

    /// The value of `metric` for this value of its label.
    #[must_use]
    pub fn of(&self, metric: Metric, label: &str) -> Option<u64> {
        self.series.get(metric.name())?.get(label).copied()
    }

    /// Adds the metrics of a node, except those that describe only that node. Begin with an empty report.
    pub fn add(&mut self, other: &Report) {
        for metric in Metric::ALL.iter().filter(|metric| metric.kind() != Kind::State) {
            let name = metric.name();
            if let Some(value) = other.totals.get(name) {
                *self.totals.entry(name.to_owned()).or_default() += value;
            }
            // An empty series means zero, a missing one means unknown.
            let Some(series) = other.series.get(name) else { continue };
            let sums = self.series.entry(name.to_owned()).or_default();
            for (label, value) in series {
                *sums.entry(label.clone()).or_default() += value;
            }
        }
        for (name, span) in &other.spans {
            let sum = self.spans.entry(name.clone()).or_default();
            sum.messages_per_second += span.messages_per_second;
            for (metric, by_label) in &span.durations {
                let sums = sum.durations.entry(metric.clone()).or_default();
                for (label, durations) in by_label {
                    sums.entry(label.clone()).or_default().add(durations);
                }
            }
        }
    }

    /// Makes its text at least `bytes` shorter, if there is so much: leaves out histograms, those with the
    /// fewest durations first. Their numbers and sums stay.
    pub fn shrink(&mut self, bytes: usize) {
        let by_metric = self.spans.values_mut().flat_map(|span| span.durations.values_mut());
        let mut all: Vec<&mut Durations> = by_metric.flat_map(BTreeMap::values_mut).collect();
        all.sort_by_key(|durations| durations.count);
        let mut freed = 0;
        for durations in all {
            if freed >= bytes {
                return;
            }
            freed += durations.buckets_bytes();
            *durations = durations.without_buckets();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_of_nodes_without_clients_is_zero_and_not_unknown() {
        let mut sum = Report::default();
        sum.add(&Report::new(&Registry::default(), 0, BTreeMap::new()));
        assert_eq!(sum.series.get("erlmcp_connections_open"), Some(&BTreeMap::new()));
    }
}
