//! Figures that are not counted, but measured when they are read: the cluster, the store, the upstreams, the
//! process.

use std::fs;
use std::sync::Arc;

use erlmcp_raft::ReplicaStatus;
use rustix::process::{Resource, getrlimit};

use super::state::NodeState;
use crate::telemetry::metrics::{Figure, Register};
use crate::util::{clock, memory};

impl NodeState {
    /// All figures of this node, with the measured ones as they are now. To add one, declare it in
    /// `src/telemetry/metrics/figure.rs` and set it here.
    pub(super) fn measured(&self, replica: &ReplicaStatus) -> &Arc<Register> {
        let figures = self.recorder.figures();
        let gate = self.gate.in_numbers();
        let view = self.replica.view();
        let now_ms = clock::monotonic_ms();
        let others = replica.peers.iter().filter(|peer| self.cluster.heard(peer.id, now_ms).is_gone);
        let first_term = *self.first_term.get_or_init(|| replica.term);
        for (figure, value) in [
            (Figure::ConnectionsLimit, gate.share.into()),
            (Figure::ClusterConnectionsLimit, view.ledger.limits().connections.into()),
            (Figure::ConnectionsLimitExpires, gate.ends_in_ms.unwrap_or_default().saturating_mul(1000)),
            (Figure::Nodes, view.ledger.members().len() as u64),
            (Figure::NodesGone, others.count() as u64),
            (Figure::Ready, self.reasons(replica, &view).is_empty().into()),
            (Figure::HasLeader, replica.quorum_ok.into()),
            (Figure::IsLeader, (replica.leader == Some(replica.node)).into()),
            (Figure::RaftTerm, replica.term),
            (Figure::RaftElections, replica.term - first_term),
            (Figure::RaftCommitted, replica.committed),
            (Figure::RaftApplied, replica.applied),
            (Figure::RaftLag, replica.lag),
            (Figure::StoreHealthy, replica.store.healthy.into()),
            (Figure::StoreSize, replica.store.size_bytes),
            (Figure::StoreSyncs, replica.store.fsync_count),
            (Figure::StoreSyncLast, replica.store.fsync_last_us),
            (Figure::StoreSyncMax, replica.store.fsync_max_us),
            (Figure::StartTime, self.started_unix_ms.saturating_mul(1000)),
            (Figure::CpuTime, clock::cpu_us()),
            (Figure::Memory, memory::resident().unwrap_or_default()),
            (Figure::OpenFiles, open_files().unwrap_or_default()),
            (Figure::OpenFilesMax, getrlimit(Resource::Nofile).current.unwrap_or_default()),
        ] {
            figures.set(figure, value);
        }
        let refused = replica.turned_away;
        let reasons = [
            ("unsigned", refused.strangers),
            ("wrong_signature", refused.unproven),
            ("nonces_full", refused.nonces_full),
        ];
        figures.set_all(Figure::PeerRefused, reasons.map(|(reason, count)| (reason.to_owned(), count)));
        figures.set_all(Figure::BuildInfo, [(env!("CARGO_PKG_VERSION").to_owned(), 1)]);
        let upstreams = self.upstreams.health();
        let each = |value: fn(&crate::api::Upstream) -> u64| {
            upstreams.iter().map(move |upstream| (upstream.name.clone(), value(upstream))).collect::<Vec<_>>()
        };
        figures.set_all(Figure::UpstreamUp, each(|upstream| (!upstream.is_broken()).into()));
        figures.set_all(Figure::UpstreamCallsRunning, each(|upstream| upstream.running as u64));
        figures.set_all(Figure::UpstreamRestarts, each(|upstream| upstream.restarts));
        figures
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
