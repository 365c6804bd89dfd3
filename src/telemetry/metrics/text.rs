//! The text formats that Prometheus reads.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{self, DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;

use super::{BOUNDS_US, Durations, Kind, Metric, Registry, seconds};

/// A text format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Version 0.0.4, which every Prometheus reads.
    Prometheus,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl Format {
    /// Value of the header `Content-Type`.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => encoding::prometheus_text::CONTENT_TYPE,
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// All metrics of `registry`.
    #[must_use]
    pub fn write(self, registry: &Arc<Registry>) -> String {
        let mut collectors = prometheus_client::registry::Registry::default();
        collectors.register_collector(Box::new(registry.clone()));
        let mut text = String::new();
        let written = match self {
            Format::Prometheus => encoding::prometheus_text::encode(&mut text, &collectors),
            Format::OpenMetrics => encoding::text::encode(&mut text, &collectors),
        };
        debug_assert!(written.is_ok(), "writing to memory cannot fail");
        text
    }
}

impl Collector for Registry {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for metric in Metric::ALL {
            let kind = match metric.kind() {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge | Kind::State => MetricType::Gauge,
                Kind::Duration => MetricType::Histogram,
            };
            let mut one = encoder.encode_descriptor(metric.name(), metric.help(), None, kind)?;
            match (metric.label(), metric.kind()) {
                (None, _) => value(one, *metric, self.total(*metric))?,
                (Some(label), Kind::Duration) => {
                    for (of, durations) in self.durations(*metric) {
                        histogram(one.encode_family(&[(label, of)])?, &durations)?;
                    }
                }
                (Some(label), _) => {
                    for (of, count) in self.by_label(*metric) {
                        value(one.encode_family(&[(label, of)])?, *metric, count)?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn value(mut encoder: MetricEncoder<'_>, metric: Metric, value: u64) -> fmt::Result {
    type NoExemplar<'a, T> = Option<&'a Exemplar<NoLabelSet, T>>;
    match (metric.kind(), metric.is_time()) {
        (Kind::Counter, true) => encoder.encode_counter(&seconds(value), None as NoExemplar<'_, f64>),
        (Kind::Counter, false) => encoder.encode_counter(&value, None as NoExemplar<'_, u64>),
        (_, true) => encoder.encode_gauge(&seconds(value)),
        (_, false) => encoder.encode_gauge(&value),
    }
}

fn histogram(mut encoder: MetricEncoder<'_>, durations: &Durations) -> fmt::Result {
    let bounds = BOUNDS_US.iter().map(|bound| seconds(*bound)).chain([f64::INFINITY]);
    let buckets: Vec<_> = bounds.zip(durations.by_bound()).collect();
    encoder.encode_histogram::<NoLabelSet>(seconds(durations.micros), durations.count, &buckets, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_metric_is_written_with_its_help_text_its_labels_and_in_seconds() {
        let registry = Arc::new(Registry::default());
        registry.add(Metric::MessagesReceived, 3);
        registry.add(Metric::CallsInFlight, 2);
        registry.add(Metric::CallsInFlight, -1);
        registry.add_to(Metric::MessagesRefused, "too_fast", 4);
        registry.set(Metric::CpuTime, 1_500_000);
        let calls = registry.histogram(Metric::RequestDuration, "tools/call");
        [2_500, 2_501, 400_000_000].iter().for_each(|micros| calls.record(*micros));
        let text = Format::Prometheus.write(&registry);
        for line in [
            "# HELP erlmcp_messages_received_total Messages received from clients",
            "# TYPE erlmcp_messages_received_total counter",
            "erlmcp_messages_received_total 3",
            "# TYPE erlmcp_calls_in_flight gauge",
            "erlmcp_calls_in_flight 1",
            "erlmcp_messages_refused_total{reason=\"too_fast\"} 4",
            "process_cpu_seconds_total 1.5",
            "mcp_server_operation_duration_seconds_bucket{mcp_method_name=\"tools/call\",le=\"0.0025\"} 1",
            "mcp_server_operation_duration_seconds_bucket{mcp_method_name=\"tools/call\",le=\"300\"} 2",
            "mcp_server_operation_duration_seconds_count{mcp_method_name=\"tools/call\"} 3",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is missing in\n{text}");
        }
        assert!(Format::OpenMetrics.write(&registry).ends_with("# EOF\n"));
    }
}
