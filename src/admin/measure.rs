//! Metrics that are not counted, but measured when they are read: the cluster, the store, the upstreams, the
//! process.

use std::fs;
use std::sync::Arc;

use erlmcp_raft::ReplicaStatus;
use rustix::process::{Resource, getrlimit};

use super::state::NodeState;
use crate::api::Link;
use crate::telemetry::metrics::{Metric, Registry};
use crate::util::{clock, memory};

impl NodeState {
    /// All metrics of this node, with the measured ones as they are now. To add one, declare it in
    /// `src/telemetry/metrics/metric.rs` and set it here.
    pub(super) fn measured(&self, replica: &ReplicaStatus) -> &Arc<Registry> {
        let metrics = self.recorder.metrics();
        let gate = self.gate.in_numbers();
        let view = self.replica.view();
        let now_ms = clock::monotonic_ms();
        let others = replica.peers.iter().filter(|peer| self.cluster.last_message(peer.id, now_ms).is_silent);
        let first_term = *self.first_term.get_or_init(|| replica.term);
        for (metric, value) in [
            (Metric::ConnectionsLimit, gate.share.into()),
            (Metric::ClusterConnectionsLimit, view.ledger.limits().connections.into()),
            (Metric::ConnectionsLimitExpires, gate.ends_in_ms.unwrap_or_default().saturating_mul(1000)),
            (Metric::Nodes, view.ledger.members().len() as u64),
            (Metric::NodesUnreachable, others.count() as u64),
            (Metric::Ready, self.reasons(replica, &view).is_empty().into()),
            (Metric::HasLeader, replica.quorum_ok.into()),
            (Metric::IsLeader, (replica.leader == Some(replica.node)).into()),
            (Metric::RolesRevision, self.access().revision),
            (Metric::RaftTerm, replica.term),
            (Metric::RaftElections, replica.term - first_term),
            (Metric::RaftCommitted, replica.committed),
            (Metric::RaftApplied, replica.applied),
            (Metric::RaftLag, replica.lag),
            (Metric::StoreHealthy, replica.store.healthy.into()),
            (Metric::StoreSize, replica.store.size_bytes),
            (Metric::StoreSyncs, replica.store.fsync_count),
            (Metric::StoreSyncLast, replica.store.fsync_last_us),
            (Metric::StoreSyncMax, replica.store.fsync_max_us),
            (Metric::StartTime, self.started_unix_ms.saturating_mul(1000)),
            (Metric::CpuTime, clock::cpu_us()),
            (Metric::Memory, memory::resident().unwrap_or_default()),
            (Metric::OpenFiles, open_files().unwrap_or_default()),
            (Metric::OpenFilesMax, getrlimit(Resource::Nofile).current.unwrap_or_default()),
        ] {
            metrics.set(metric, value);
        }
        let refused = replica.turned_away;
        let reasons = [
            ("no_handshake", refused.unauthenticated),
            ("handshake_failed", refused.unproven),
            ("misdirected", refused.misdirected),
        ];
        metrics.set_all(Metric::PeerRefused, reasons.map(|(reason, count)| (reason.to_owned(), count)));
        let links = self.links();
        let of_links =
            |value: fn(&Link) -> u64| links.iter().map(move |link| (link.node.to_string(), value(link)));
        metrics.set_all(Metric::Forwarded, of_links(|link| link.forwarded));
        metrics.set_all(Metric::ForwardedFailed, of_links(|link| link.failed));
        metrics.set_all(Metric::ForwardedInFlight, of_links(|link| link.in_flight));
        metrics.set_all(Metric::ForwardingConnections, of_links(|link| link.connections));
        metrics.set_all(Metric::BuildInfo, [(env!("CARGO_PKG_VERSION").to_owned(), 1)]);
        let upstreams = self.upstreams.health();
        let each = |value: fn(&crate::api::Upstream) -> u64| {
            upstreams.iter().map(move |upstream| (upstream.name.clone(), value(upstream))).collect::<Vec<_>>()
        };
        metrics.set_all(Metric::UpstreamUp, each(|upstream| (!upstream.is_broken()).into()));
        metrics.set_all(Metric::UpstreamCallsInFlight, each(|upstream| upstream.in_flight as u64));
        metrics.set_all(Metric::UpstreamRestarts, each(|upstream| upstream.restarts));
        metrics
    }
}

/// Files and sockets that are open. Linux 6.2 and newer have their number as a size; older kernels have only
/// the list, which is long where there are many.
fn open_files() -> Option<u64> {
    const LIST: &str = "/proc/self/fd";
    let size = fs::metadata(LIST).ok()?.len();
    if size > 0 { Some(size) } else { Some(fs::read_dir(LIST).ok()?.count() as u64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_is_measured() {
        assert!(memory::resident() > Some(1_000_000));
        let are_counted = |_| {
            let before = open_files().unwrap();
            let _files: Vec<_> = (0..50).map(|_| fs::File::open("/dev/null").unwrap()).collect();
            open_files().unwrap() == before + 50
        };
        assert!((0..1_000).any(are_counted), "other tests open and close files too, but not all the time");
        let used_us = clock::cpu_us();
        while clock::cpu_us() == used_us {}
    }
}
