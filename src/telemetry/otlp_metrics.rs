//! The metrics of the node as OTLP. They are read from the registry when they are sent, so they equal those
//! at `/metrics`.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric as OtlpMetric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message;

use crate::telemetry::metrics::{BOUNDS_US, Durations, Kind, Metric, Registry, seconds};

/// Counts since the start of the node.
const CUMULATIVE: i32 = AggregationTemporality::Cumulative as i32;

/// Calendar times in nanoseconds since 1970: the start of the node, and now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    pub(super) start: u64,
    pub(super) now: u64,
}

/// A message with every metric of `registry`; `resource` are the attributes of the node.
pub(super) fn encode(registry: &Registry, resource: &opentelemetry_sdk::Resource, times: Times) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| attribute(key.as_str(), &value.as_str()));
    let metrics = Metric::ALL.iter().map(|metric| to_otlp(registry, *metric, times));
    let metrics = ResourceMetrics {
        resource: Some(Resource { attributes: attributes.collect(), ..Resource::default() }),
        scope_metrics: vec![ScopeMetrics { metrics: metrics.collect(), ..ScopeMetrics::default() }],
        ..ResourceMetrics::default()
    };
    ExportMetricsServiceRequest { resource_metrics: vec![metrics] }.encode_to_vec()
}

fn to_otlp(registry: &Registry, metric: Metric, times: Times) -> OtlpMetric {
    let labels =
        |value: &str| metric.label().map(|label| attribute(&otel_name(label), value)).into_iter().collect();
    let number = |attributes, value: u64| NumberDataPoint {
        attributes,
        start_time_unix_nano: times.start,
        time_unix_nano: times.now,
        value: Some(match metric.is_time() {
            true => number_data_point::Value::AsDouble(seconds(value)),
            false => number_data_point::Value::AsInt(i64::try_from(value).unwrap_or(i64::MAX)),
        }),
        ..NumberDataPoint::default()
    };
    let numbers = || match metric.label() {
        None => vec![number(Vec::new(), registry.total(metric))],
        Some(_) => {
            registry.by_label(metric).into_iter().map(|(of, count)| number(labels(&of), count)).collect()
        }
    };
    let (suffix, data) = match metric.kind() {
        Kind::Counter => {
            let sum = Sum { data_points: numbers(), aggregation_temporality: CUMULATIVE, is_monotonic: true };
            ("_total", Data::Sum(sum))
        }
        Kind::Gauge | Kind::State => ("", Data::Gauge(Gauge { data_points: numbers() })),
        Kind::Duration => {
            let all = registry.durations(metric).into_iter();
            let data_points = all.map(|(of, durations)| histogram(labels(&of), &durations, times)).collect();
            ("", Data::Histogram(Histogram { data_points, aggregation_temporality: CUMULATIVE }))
        }
    };
    let name = format!("{}{suffix}", otel_name(metric.name()));
    let unit = if metric.is_time() { "s" } else { "" };
    OtlpMetric {
        name,
        description: metric.help().to_owned(),
        unit: unit.to_owned(),
        data: Some(data),
        ..OtlpMetric::default()
    }
}

fn histogram(attributes: Vec<KeyValue>, durations: &Durations, times: Times) -> HistogramDataPoint {
    HistogramDataPoint {
        attributes,
        start_time_unix_nano: times.start,
        time_unix_nano: times.now,
        count: durations.count,
        sum: Some(seconds(durations.micros)),
        bucket_counts: durations.by_bound(),
        explicit_bounds: BOUNDS_US.iter().map(|bound| seconds(*bound)).collect(),
        ..HistogramDataPoint::default()
    }
}

/// The name in OpenTelemetry. Prometheus writes names from its conventions with `_` for each point, and with
/// the unit at the end.
fn otel_name(name: &str) -> String {
    match name {
        "gen_ai_tool_name" => "gen_ai.tool.name".to_owned(),
        name if name.starts_with("mcp_") => name.trim_end_matches("_seconds").replace('_', "."),
        name => name.to_owned(),
    }
}

fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..KeyValue::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_is_sent_with_the_value_that_prometheus_gets() {
        let registry = Registry::default();
        registry.add(Metric::MessagesReceived, 7);
        registry.add_to(Metric::MessagesRefused, "too_fast", 2);
        registry.set(Metric::CpuTime, 1_500_000);
        let calls = registry.histogram(Metric::RequestDuration, "tools/call");
        [2_500, 2_501, 400_000_000].iter().for_each(|micros| calls.record(*micros));
        let message = encode(
            &registry,
            &opentelemetry_sdk::Resource::builder_empty().build(),
            Times { start: 1, now: 2 },
        );
        let message = ExportMetricsServiceRequest::decode(&*message).unwrap();
        let metrics = &message.resource_metrics[0].scope_metrics[0].metrics;
        assert_eq!(metrics.len(), Metric::ALL.len());
        let data =
            |name: &str| metrics.iter().find(|metric| metric.name == name).unwrap().data.clone().unwrap();
        let Data::Sum(refused) = data("erlmcp_messages_refused_total") else { panic!("not a counter") };
        assert_eq!(refused.data_points[0].value, Some(number_data_point::Value::AsInt(2)));
        assert_eq!(refused.data_points[0].attributes, [attribute("reason", "too_fast")]);
        let Data::Sum(cpu) = data("process_cpu_seconds_total") else { panic!("not a counter") };
        assert_eq!(cpu.data_points[0].value, Some(number_data_point::Value::AsDouble(1.5)));
        let Data::Histogram(calls) = data("mcp.server.operation.duration") else { panic!("not a histogram") };
        let point = &calls.data_points[0];
        assert_eq!(point.attributes, [attribute("mcp.method.name", "tools/call")]);
        assert_eq!(
            (point.count, point.bucket_counts[4], point.bucket_counts[5], point.bucket_counts[20]),
            (3, 1, 1, 1)
        );
    }
}
