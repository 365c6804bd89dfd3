//! The client of an OpenTelemetry collector: OTLP over HTTP.
//!
//! The SDK collects spans in a bounded queue and sends them from a thread of its own, so a slow collector
//! never delays a call.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::{Key, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, SpanData,
};
use tokio::runtime::Handle;

use super::Traces;
use super::contact::CollectorContact;
use super::otlp_metrics::{self, Times};
use super::signal::{Signal, SignalClient, variable};
use super::spans::Sampling;
use crate::telemetry::metrics::Registry;
use crate::util::http_client;

/// Interval at which the node looks whether the collector is well, and the first backoff after it was not.
const LOOK_EVERY: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(1));
/// Spans that wait for the collector, if OTEL_BSP_MAX_QUEUE_SIZE has no other number.
const WAITING_MAX: usize = 2048;

/// A collector, and what it gets.
#[derive(Debug)]
pub struct CollectorOptions {
    /// Its address, without the path of a signal.
    pub endpoint: String,
    /// The configuration names it, so variables for one signal do not count.
    pub is_fixed: bool,
    /// Trusted CAs for `https://`.
    pub tls: rustls::ClientConfig,
    /// Fraction of the requests that are traced if their client has not decided, from 0 to 1.
    pub sample_ratio: f64,
    /// The most requests that are traced per second.
    pub spans_per_second_max: NonZeroU32,
    /// Name of this node among all: `service.instance.id`.
    pub instance: String,
    /// The metrics of the node.
    pub metrics: Arc<Registry>,
}

/// Why the collector cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("telemetry.{0}")]
pub struct CollectorError(pub String);

/// The collector: whether it takes traces, and the client for metrics.
#[derive(Debug)]
pub struct Collector {
    traces: Option<(SignalClient, Arc<CollectorContact>)>,
    metrics: Option<SignalClient>,
    resource: Resource,
    /// The log has said that it does not take metrics.
    is_said: AtomicBool,
}

impl Collector {
    /// The collector, and traces that are sent to it while it takes them.
    ///
    /// # Errors
    /// The endpoint is not a URL.
    pub fn new(options: CollectorOptions, runtime: &Handle) -> Result<(Collector, Traces), CollectorError> {
        let connections = http_client::builder(options.tls).build();
        let connections = connections.map_err(|error| CollectorError(format!("otlp_endpoint: {error}")))?;
        let client = |signal: Signal| {
            let (endpoint, is_fixed) = (&options.endpoint, options.is_fixed);
            let client = || SignalClient::new(signal, endpoint, is_fixed, connections.clone(), runtime);
            let refuse = |reason| CollectorError(format!("otlp_endpoint: {reason}"));
            signal.is_wanted().then(client).transpose().map_err(refuse)
        };
        let (traces, metrics) = (client(Signal::Traces)?, client(Signal::Metrics)?);
        let resource = resource(options.instance);
        let sampling = Sampling {
            ratio: options.sample_ratio,
            // The names of samplers that ask the client first begin like this.
            follows_clients: variable("OTEL_TRACES_SAMPLER")
                .is_none_or(|name| name.starts_with("parentbased_")),
            per_second_max: options.spans_per_second_max,
        };
        let mut collector = Collector { traces: None, metrics, resource, is_said: AtomicBool::new(false) };
        let Some(client) = traces else { return Ok((collector, Traces::default())) };
        let waiting = variable("OTEL_BSP_MAX_QUEUE_SIZE").and_then(|text| text.parse().ok());
        let contact =
            CollectorContact::new(client.url().to_string(), waiting.unwrap_or(WAITING_MAX), options.metrics);
        let traces =
            Traces::new(provider(&client, &contact, &collector.resource)?, sampling, contact.clone());
        collector.traces = Some((client, contact));
        Ok((collector, traces))
    }

    /// Sends all metrics of the node. Both times are in milliseconds since 1970.
    pub async fn send_metrics(&self, registry: &Registry, started_unix_ms: u64, now_unix_ms: u64) {
        let Some(client) = &self.metrics else { return };
        let nanos = |ms: u64| ms.saturating_mul(1_000_000);
        let times = Times { start: nanos(started_unix_ms), now: nanos(now_unix_ms) };
        let sent = client.send(otlp_metrics::encode(registry, &self.resource, times)).await;
        let Err(error) = sent else { return self.is_said.store(false, Ordering::Relaxed) };
        // Those who look after the traces report a collector that is away.
        let is_news = error.is_unwanted || self.traces.is_none();
        if is_news && !self.is_said.swap(true, Ordering::Relaxed) {
            let (endpoint, reason) = (client.url().to_string(), error.reason);
            tracing::warn!(endpoint, reason, "the collector does not accept metrics");
        }
    }

    /// Looks whether the collector takes traces, by an empty message, until the future is dropped.
    pub async fn look_for(&self) {
        let Some((client, contact)) = &self.traces else { return };
        let (longest, mut pause) = LOOK_EVERY;
        loop {
            contact.looked(client.send(Vec::new()).await);
            let wait = if contact.is_open() { longest } else { pause };
            tokio::select! {
                () = tokio::time::sleep(wait) => pause = (pause * 2).min(longest),
                () = contact.refused.notified() => {
                    pause = LOOK_EVERY.1;
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}

/// Attributes of the node in all data; OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES can add some.
fn resource(instance: String) -> Resource {
    let name = Resource::builder().build().get(&Key::new("service.name"));
    let is_named = name.is_some_and(|name| !name.as_str().starts_with("unknown_service"));
    let own = [("service.instance.id", instance), ("service.version", env!("CARGO_PKG_VERSION").to_owned())];
    let resource = Resource::builder().with_attributes(own.map(|(name, value)| KeyValue::new(name, value)));
    if is_named { resource.build() } else { resource.with_service_name("erlmcp").build() }
}

/// Sends spans in batches from a thread of its own.
fn provider(
    client: &SignalClient,
    contact: &Arc<CollectorContact>,
    resource: &Resource,
) -> Result<SdkTracerProvider, CollectorError> {
    let exporter = SpanExporter::builder()
        .with_http()
        .with_http_client(client.clone())
        .with_endpoint(client.url().to_string())
        .with_timeout(client.time())
        .build()
        .map_err(|error| CollectorError(format!("otlp_endpoint: {error}")))?;
    let exporter = WatchedExporter { exporter, contact: contact.clone() };
    // Running requests wait with the others, so that this queue is never full.
    let batches =
        BatchSpanProcessor::builder(exporter).with_batch_config(BatchConfigBuilder::default().build());
    // Requests are sampled before their spans begin.
    let provider =
        SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn).with_resource(resource.clone());
    Ok(provider.with_span_processor(batches.build()).build())
}

/// Sends spans and notes whether the collector took them.
#[derive(Debug)]
struct WatchedExporter {
    exporter: SpanExporter,
    contact: Arc<CollectorContact>,
}

impl opentelemetry_sdk::trace::SpanExporter for WatchedExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let sent = self.exporter.export(batch).await;
        self.contact.sent(count, sent.as_ref().err().map(ToString::to_string));
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
