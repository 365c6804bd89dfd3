//! Logs each new leader, the loss of the leader, and its return.
//!
//! Calls of clients need no leader, so nothing else would show its loss before the lease ends.

use std::time::Duration;

use erlmcp_ledger::NodeId;
use erlmcp_raft::{ReplicaHandle, View};

use crate::util::clock;

/// Interval at which the contact is checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Time for the other nodes of a cluster to answer a node that has started, in milliseconds.
const START_MS: u64 = 3_000;

/// Logs the loss and the return of the leader until the node stops. `election_max_ms`: the longest time that
/// a node waits before it starts an election; with two of them an election is usually over.
pub(crate) async fn watch(replica: ReplicaHandle, election_max_ms: u64) {
    let began_ms = clock::monotonic_ms();
    let mut ticks = tokio::time::interval(CHECK_EVERY);
    let mut is_lost = false;
    let mut logged = None;
    loop {
        ticks.tick().await;
        if let Some(leader) = replica.known_leader()
            && logged.replace(leader.id) != Some(leader.id)
        {
            tracing::info!("node {} is the leader now", leader.id);
        }
        let leaderless_ms = replica.leaderless_ms();
        let is_silent = match leaderless_ms {
            Some(ms) => ms > 2 * election_max_ms,
            None => clock::monotonic_ms() > began_ms + START_MS,
        };
        let view = replica.view();
        // A node that has not joined logs its attempts.
        if is_silent == is_lost || view.ledger.members().len() < 2 {
            continue;
        }
        is_lost = is_silent;
        if is_lost {
            tracing::warn!("{}", lost(&view, replica.id(), leaderless_ms.is_none()));
        } else {
            tracing::info!("the cluster has a leader again");
        }
    }
}

/// The loss in words, for node `me`. `is_start`: there was no contact since its start.
fn lost(view: &View, me: NodeId, is_start: bool) -> String {
    let nodes = view.ledger.members().len();
    let guaranteed = view.ledger.shares().get(&me).map_or(0, |share| share.guaranteed);
    if is_start {
        let served = if guaranteed > 0 {
            format!("serves up to {guaranteed} clients")
        } else {
            "refuses clients".to_owned()
        };
        return format!(
            "this node belongs to a cluster of {nodes} nodes, and too few of the others respond. Start them, \
             or use another --data-dir for a separate cluster. Until then this node {served}"
        );
    }
    let limit = view.ledger.limits().lease_ms;
    let limit = limit.map(|ms| format!("; in {} s its limit will be {guaranteed} connections", ms / 1000));
    format!("the cluster has no majority. This node keeps serving{}", limit.unwrap_or_default())
}
