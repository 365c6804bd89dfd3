//! Which members are up: what this node writes of that into the ledger, and the placement that it reads from there.
//!
//! The leader records a silent node as down, and a node that stops records that itself. Only a node itself records
//! that it is up. Without a majority the ledger is out of date, and each node goes by its own links.

use std::sync::Arc;
use std::time::Duration;

use erlmcp_ledger::{Command, MemberRecord, NodeId, PRESENCE_VERSION};
use erlmcp_peer::random;
use erlmcp_raft::ReplicaHandle;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::admission::drain::DrainState;
use crate::pipeline::Pipeline;
use crate::session::{Place, Placement, Standing};
use crate::util::clock;

/// Interval at which silence and links are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A process that has not checked for this time was paused, in milliseconds. Others take over after 2 s.
const PAUSE_MS: u64 = 1_500;
/// Longest wait for one entry.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// Longest wait of a stopping node for its entry. Without it, the leader notices the silence.
const LEAVE_TIME: Duration = Duration::from_millis(500);

/// The presence of this node.
pub(crate) struct Presence {
    replica: ReplicaHandle,
    pipeline: Arc<Pipeline>,
    state: DrainState,
    run: u32,
    /// Whether other nodes may have served the sessions of this one at the last check.
    was_away: Mutex<bool>,
}

impl Presence {
    /// Gives `pipeline` its first placement.
    pub(crate) fn new(replica: ReplicaHandle, pipeline: Arc<Pipeline>, state: DrainState) -> Arc<Presence> {
        let run = u32::from_be_bytes(random::bytes()).max(1);
        let presence = Presence { replica, pipeline, state, run, was_away: Mutex::new(false) };
        presence.update();
        Arc::new(presence)
    }

    /// Follows the cluster, and writes what is due, until `end`.
    pub(crate) async fn run(self: Arc<Self>, end: CancellationToken) {
        let following = async {
            let mut views = self.replica.views();
            loop {
                self.update();
                if let Ok(Err(_)) = tokio::time::timeout(CHECK_INTERVAL, views.changed()).await {
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
            }
        };
        end.run_until_cancelled(async { tokio::join!(following, self.write_own(), self.write_silent()) })
            .await;
    }

    /// Gives the pipeline the current placement.
    pub(crate) fn update(&self) {
        let mut was_away = self.was_away.lock();
        let (view, me, has_majority) =
            (self.replica.view(), self.replica.id(), self.replica.has_current_view());
        let place = |(&node, member): (&NodeId, &MemberRecord)| {
            let is_reachable = node == me || self.replica.client.links().reaches(node);
            let is_down = if has_majority { member.down } else { !is_reachable };
            let standing = match (is_down || node == me && self.state.is_stopping(), member.draining) {
                (true, _) => Standing::Down,
                (false, true) => Standing::Drained,
                (false, false) => Standing::InService,
            };
            Place { node, run: member.run, standing, is_reachable }
        };
        let placement = Placement { node: me, places: view.ledger.members().iter().map(place).collect() };
        let is_away = !has_majority || view.ledger.members().get(&me).is_some_and(|member| member.down);
        let (has_changed, sessions) =
            (self.pipeline.place(placement, view.applied), self.pipeline.sessions());
        if std::mem::replace(&mut *was_away, is_away) && (has_changed || !is_away) {
            sessions.begin_epoch();
        }
        let now_ms = clock::monotonic_ms();
        sessions.confirm_epoch(now_ms, now_ms + PAUSE_MS);
    }

    /// Hands the sessions of a node that stops to the others, in bounded time.
    pub(crate) async fn leave(&self) {
        if self.pipeline.has_successor() && self.replica.has_current_view() {
            let mut views = self.replica.views();
            let _ = tokio::time::timeout(LEAVE_TIME, views.wait_for(|_| self.own_entry().is_none())).await;
        }
        self.pipeline.send_last_copies().await;
    }

    async fn write_own(&self) {
        loop {
            if let Some(command) = self.own_entry() {
                self.write(command).await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// What the ledger does not say of this node yet.
    fn own_entry(&self) -> Option<Command> {
        let (view, node) = (self.replica.view(), self.replica.id());
        let member = view.ledger.members().get(&node)?;
        if self.state.is_stopping() {
            return (!member.down && self.pipeline.has_successor()).then_some(Command::SetDown { node });
        }
        // A node alone has no other that would serve its sessions, or hold copies.
        let is_news = member.down || member.run != self.run && view.ledger.members().len() > 1;
        (is_news && self.pipeline.has_started()).then_some(Command::SetUp { node, run: self.run })
    }

    async fn write_silent(&self) {
        let mut before = Vec::new();
        loop {
            let (mut silent, view) = (self.replica.silent_members(), self.replica.view());
            silent.retain(|node| view.ledger.members().get(node).is_some_and(|member| !member.down));
            // Twice in a row: a new leader or a new member may not have been asked yet.
            for &node in silent.iter().filter(|node| before.contains(*node)) {
                if self.write(Command::SetDown { node }).await {
                    tracing::warn!(node, "a node does not respond: other nodes serve its sessions now");
                }
            }
            before = silent;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// False if `command` may not be in the ledger; the next check finds that out.
    async fn write(&self, command: Command) -> bool {
        self.replica.view().ledger.reads() >= PRESENCE_VERSION
            && self.replica.propose_within(command, WRITE_TIME).await.is_ok()
    }
}
