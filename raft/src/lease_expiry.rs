//! The leader's work for shares: it ends those that were not renewed in time, and asks nodes to return
//! connections if others need them.
//!
//! Runs on every node and notes when each renewal was applied here, so that a new leader has waited already;
//! only the leader proposes. A view that was replaced before it was read is noted later than it was applied,
//! which only lengthens the wait. The clock does not count suspended time, which lengthens it too.

use std::sync::Arc;
use std::time::Duration;

use erlmcp_ledger::{Command, Ledger};
use erlmcp_quota::{due, next_due_ms, recall};

use crate::replica_inner::ReplicaInner;
use crate::timing::COMMIT_TIME;

/// The longest time until a new leader sees that it leads, and backoff after a proposal that failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the replica stops.
pub(crate) async fn run(core: Arc<ReplicaInner>) {
    let mut view = core.views();
    loop {
        let ledger = Arc::clone(&view.borrow_and_update().ledger);
        core.notes.lock().follow(&ledger, core.clock.uptime_ms());
        let is_done = !core.is_leader() || lead(&core, &ledger).await;
        let next_ms = next_due_ms(&ledger, &core.notes.lock());
        let pause = next_ms.filter(|_| is_done).map_or(CHECK_INTERVAL, |due_ms| {
            let left = due_ms.saturating_sub(core.clock.uptime_ms()).max(1);
            CHECK_INTERVAL.min(Duration::from_millis(left))
        });
        // A view that is new must not make a failing proposal be repeated without a pause.
        tokio::select! {
            changed = view.changed(), if is_done => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Proposes what is due; false if a proposal failed.
async fn lead(core: &ReplicaInner, ledger: &Ledger) -> bool {
    let due = due(ledger, &core.notes.lock(), core.clock.uptime_ms());
    for expire in due {
        let Ok(done) = core.propose_here(expire.clone(), COMMIT_TIME).await else {
            return false;
        };
        if let (Ok(()), Command::Expire { node, lease_id, .. }) = (done.receipt.into_result(), &expire) {
            let connections = ledger.shares().get(node).map(|share| share.granted.connections);
            tracing::info!(
                node,
                lease_id,
                connections,
                "a node did not renew its share in time: other \
                nodes can use its connections now"
            );
        }
    }
    match recall(ledger) {
        Some(targets) => {
            tracing::debug!(?targets, "asking nodes to give back unused connections");
            core.propose_here(targets, COMMIT_TIME).await.is_ok()
        }
        None => true,
    }
}
