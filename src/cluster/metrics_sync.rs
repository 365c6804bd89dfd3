//! Sends the metrics of this node to the others, so that any node can respond for the whole cluster.

use std::sync::Arc;

use bytes::Bytes;
use erlmcp_peer::{PeerChannel, PeerRoutes, to_body};
use erlmcp_raft::View;
use futures_util::future::join_all;

use crate::admin::NodeState;
use crate::monitor::{ClusterMetrics, MetricsMessage};
use crate::util::clock;

const PATH: &str = "/peer/v1/figures";
/// The largest message. A node with more metrics leaves out histograms that are used little.
const BYTES_MAX: usize = 64 * 1024;

/// `routes` with the one on which metrics of other nodes arrive.
pub(crate) fn routes(routes: PeerRoutes, cluster: &ClusterMetrics) -> PeerRoutes {
    routes.post(PATH, BYTES_MAX, cluster, |cluster, request| async move {
        cluster.note(request.from.id, clock::monotonic_ms(), request.read()?);
        Ok(to_body(&()))
    })
}

/// Sends the metrics at each interval until the node stops.
pub(crate) async fn send(source: Arc<NodeState>) {
    let (replica, client) = (&source.replica, &source.replica.client);
    let interval = source.cluster.interval();
    let members = |view: &View| view.ledger.members().keys().copied().collect::<Vec<u64>>();
    let mut view = replica.views();
    loop {
        let now = members(&view.borrow());
        source.cluster.retain(&now);
        let others = replica.others();
        // A new member gets them at once.
        let has_ended = async {
            let changed = view.wait_for(|view| members(view) != now);
            matches!(tokio::time::timeout(interval, changed).await, Ok(Err(_)))
        };
        let message = if others.is_empty() { Bytes::new() } else { encode(source.metrics_message()) };
        // A node that does not respond gets the next message.
        let send = |target| client.post(target, PeerChannel::Control, PATH, message.clone(), interval);
        let sent = join_all(others.values().map(send));
        if tokio::join!(has_ended, sent).0 {
            return;
        }
    }
}

fn encode(mut message: MetricsMessage) -> Bytes {
    let mut bytes = to_body(&message);
    if bytes.len() > BYTES_MAX {
        message.report.shrink(bytes.len() - BYTES_MAX);
        bytes = to_body(&message);
    }
    if bytes.len() > BYTES_MAX {
        // The names of tools and upstreams alone are too long.
        message.report.series.clear();
        message.report.spans.clear();
        bytes = to_body(&message);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::{History, Metric, Registry};

    #[test]
    fn a_message_has_at_most_64_kib_and_keeps_the_histograms_that_are_used_most() {
        let (registry, history) = (Registry::default(), History::new(0));
        for upstream in 0..300_u64 {
            let name = format!("upstream-{upstream:03}");
            registry.series(Metric::UpstreamCalls, &name).add(1);
            let durations = registry.histogram(Metric::UpstreamDuration, &name);
            (0..=upstream * 10).for_each(|n| durations.record(n * n));
        }
        let report = history.report(&registry, 1_000, 0);
        let message = encode(MetricsMessage { report, ..MetricsMessage::default() });
        assert!(message.len() <= BYTES_MAX, "{}", message.len());
        let message: MetricsMessage = serde_json::from_slice(&message).unwrap();
        let upstreams = &message.report.spans["start"].durations[Metric::UpstreamDuration.name()];
        let counted: u64 = upstreams.values().map(|durations| durations.count).sum();
        assert_eq!(counted, (0..300).map(|upstream| upstream * 10 + 1).sum::<u64>(), "no count is lost");
        let with_percentiles =
            upstreams.values().filter(|durations| durations.percentile(500).is_some()).count();
        assert!(with_percentiles > 0 && with_percentiles < upstreams.len(), "{with_percentiles}");
    }
}
