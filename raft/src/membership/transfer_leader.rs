//! A leader that cannot do its work hands the leadership over.
//!
//! A leader with a full or hanging disk, or one that the other nodes cannot connect to, may still send
//! heartbeats. So the others start no election, although the cluster can change nothing. Such a leader hands
//! over while it can still write: the store reserves free space for that.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use erlmcp_peer::millis;
use erlmcp_storage::StoreHealth;

use super::reconciler::silent_for;
use crate::replica_inner::ReplicaInner;

/// Interval at which the leader looks at itself.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time for one attempt.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);

/// Backoff between two attempts, and the shortest time in office: if all disks are slow, the leadership must
/// not go round.
const COOLDOWN_MS: u64 = 10_000;

/// Why this node should not lead.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// The store cannot write.
    Store(String),
    /// The others respond, but nothing that they send arrives.
    Unheard,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(problem) => f.write_str(problem),
            Self::Unheard => f.write_str(
                "the other nodes respond, but cannot connect to its peer port; check the firewall",
            ),
        }
    }
}

/// Runs until the replica stops.
pub(crate) async fn run(core: Arc<ReplicaInner>) {
    let mut leads_since_ms = None;
    let mut next_ms = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now_ms = core.clock.uptime_ms();
        // A core that waits for its disk does not notice that another node leads.
        if !core.leader_hint().1 {
            leads_since_ms = None;
            continue;
        }
        let led_ms = now_ms - *leads_since_ms.get_or_insert(now_ms);
        let Some(obstacle) = core.obstacle(now_ms, led_ms).filter(|_| now_ms >= next_ms) else {
            continue;
        };
        next_ms = now_ms + COOLDOWN_MS;
        let _ = tokio::time::timeout(ATTEMPT_TIME, core.transfer_here(None)).await;
        match core.discover_leader().await.filter(|leader| leader.id != core.id()) {
            Some(leader) => {
                tracing::warn!(leader = leader.id, %obstacle, "handed the leadership to another node");
            }
            None => tracing::warn!(%obstacle, "cannot hand the leadership to another node"),
        }
    }
}

impl ReplicaInner {
    /// Why this node, which has led for `led_ms`, should not lead.
    fn obstacle(&self, now_ms: u64, led_ms: u64) -> Option<Obstacle> {
        let has_led = led_ms >= COOLDOWN_MS;
        match self.store.health() {
            StoreHealth::Failed { .. } => return None,
            StoreHealth::DiskFull { .. } => return self.store_problem().map(Obstacle::Store),
            StoreHealth::Healthy if has_led && self.store.is_space_low() => {
                return Some(Obstacle::Store("its disk is nearly full".to_owned()));
            }
            StoreHealth::Healthy => {}
        }
        if let Some(problem) = self.store_problem().filter(|_| has_led) {
            return Some(Obstacle::Store(problem));
        }
        let metrics = self.metrics();
        let is_responded = self
            .view()
            .ledger
            .members()
            .keys()
            .any(|node| silent_for(&metrics, *node).is_some_and(|silent| silent < self.timing.silence()));
        // A request may have come after `now_ms` was read.
        let unheard_ms = now_ms.saturating_sub(self.links().requested_ms().unwrap_or(0));
        (is_responded && led_ms.min(unheard_ms) >= millis(self.timing.unheard)).then_some(Obstacle::Unheard)
    }
}
