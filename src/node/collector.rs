//! Sends traces and metrics to the collector that the configuration names.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::error::NodeError;
use crate::admin::NodeState;
use crate::config::{Config, ValueSource};
use crate::telemetry::{Collector, CollectorError, CollectorOptions, Traces};
use crate::upstream::tls;

/// Time between two messages with metrics, unless OTEL_METRIC_EXPORT_INTERVAL has another one in
/// milliseconds.
const METRICS_EVERY_MS: u64 = 60_000;
/// The longest time for the last metrics when the node stops.
const LAST_METRICS_TIME: Duration = Duration::from_secs(1);

/// The collector, and all that it gets.
pub(super) struct Telemetry {
    pub(super) traces: Traces,
    to: Option<(Arc<Collector>, Arc<NodeState>)>,
}

impl Telemetry {
    /// Starts to look for the collector and to send metrics, on `runtime` and until `stop`.
    ///
    /// # Errors
    /// The configuration names a collector that cannot be used. If a variable for all programs does, the log
    /// says so.
    pub(super) fn start(
        config: &Config,
        source: &Arc<NodeState>,
        runtime: &Handle,
        stop: &CancellationToken,
    ) -> Result<Telemetry, NodeError> {
        let nowhere = Telemetry { traces: Traces::default(), to: None };
        if config.sections.telemetry.otlp_endpoint.is_empty() {
            return Ok(nowhere);
        }
        let is_fixed = match config.settings.origin("telemetry.otlp_endpoint") {
            ValueSource::Default => false,
            ValueSource::Environment(name) => !name.starts_with("OTEL_"),
            ValueSource::File(_) | ValueSource::Flag(_) => true,
        };
        let (collector, traces) = match connect(config, is_fixed, source, runtime) {
            Ok(connected) => connected,
            Err(error) if !is_fixed => {
                tracing::warn!(%error, "no traces and no metrics are sent");
                return Ok(nowhere);
            }
            Err(error) => return Err(error.into()),
        };
        let (collector, source) = (Arc::new(collector), source.clone());
        let to = Some((collector.clone(), source.clone()));
        let working = async move { tokio::join!(collector.look_for(), send_metrics(&collector, &source)) };
        runtime.spawn(stop.clone().run_until_cancelled_owned(working));
        Ok(Telemetry { traces, to })
    }

    /// Sends the last spans and metrics.
    pub(super) async fn stop(self) {
        let Telemetry { traces, to } = self;
        let metrics = async {
            if let Some((collector, source)) = &to {
                let _ = tokio::time::timeout(LAST_METRICS_TIME, source.send_metrics(collector)).await;
            }
        };
        // The spans block for a second at most.
        let _ = tokio::join!(tokio::task::spawn_blocking(move || traces.stop()), metrics);
    }
}

fn connect(
    config: &Config,
    is_fixed: bool,
    source: &NodeState,
    runtime: &Handle,
) -> Result<(Collector, Traces), CollectorError> {
    let telemetry = &config.sections.telemetry;
    let ca_file = Some(&*telemetry.otlp_ca_file).filter(|file| !file.is_empty());
    let options = CollectorOptions {
        endpoint: telemetry.otlp_endpoint.clone(),
        is_fixed,
        tls: tls(&telemetry.otlp_endpoint, ca_file)
            .map_err(|reason| CollectorError(format!("otlp_{reason}")))?,
        sample_ratio: telemetry.trace_sample_ratio,
        spans_per_second_max: NonZeroU32::new(telemetry.spans_per_second_max).unwrap_or(NonZeroU32::MIN),
        instance: format!("{} node {}", config.sections.cluster.name, config.node_id),
        metrics: source.recorder.metrics().clone(),
    };
    Collector::new(options, runtime)
}

async fn send_metrics(collector: &Collector, source: &NodeState) {
    let interval = std::env::var("OTEL_METRIC_EXPORT_INTERVAL").ok().and_then(|text| text.parse().ok());
    let interval = Duration::from_millis(interval.unwrap_or(METRICS_EVERY_MS).max(100));
    loop {
        tokio::time::sleep(interval).await;
        source.send_metrics(collector).await;
    }
}
