//! Parts that a running replica shares: the consensus core, the view, the route to the others.
//!
//! Holds no decisions; those are in the files that use it. Handlers and tasks keep it in an `Arc`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use erlmcp_ledger::{Budget, Limits, MemberClaim, NodeId};
use erlmcp_peer::{LeaderHint, Links, NodeTag, PeerClient, PeerClock};
use erlmcp_quota::Notes;
use erlmcp_storage::Store;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::{SetOnce, watch};

use crate::identity::{IdentityKeeper, NodeIdentity};
use crate::network::address_book::AddressBook;
use crate::network::quorum::QuorumContact;
use crate::store::state_machine::Raft;
use crate::timing::{COMMIT_TIME, Timing};
use crate::types::Metrics;
use crate::view::View;
use crate::write::renewals::RenewalQueue;

/// Time between two requests to the same node that have nothing to do with Raft, in milliseconds. The last
/// response may be that old although all is well.
const REQUESTS_MS: u64 = 1_000;

/// Since when each node has been healthy (`true`) or silent, in milliseconds of our clock.
#[derive(Debug, Default)]
pub(crate) struct Since {
    pub(crate) term: u64,
    pub(crate) nodes: BTreeMap<NodeId, (bool, u64)>,
}

/// Why a replica cannot go on; the node must end with an error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The store failed: this node must not acknowledge anything any more.
    #[error("the store failed: {0}")]
    Store(String),
    /// The consensus core ended.
    #[error("consensus stopped: {0}")]
    Core(String),
    /// The cluster rejects this node's secret.
    #[error(
        "this node has the secret of another cluster: {0}. Copy the secret file from a node of the cluster \
         (cluster.secret_file, or ERLMCP_CLUSTER_SECRET_FILE), then run `erlmcp-node init` with an empty \
         data directory"
    )]
    WrongSecret(String),
    /// This node founded a group although there was one.
    #[error(
        "node {node} has formed a second cluster with id {cluster_id}, because its data directory was new \
         and no other node responded; but {elsewhere}. Stop this node and move its data directory away. \
         While the other nodes run: `erlmcp-node init --id {node}`, then start it"
    )]
    SecondGroup {
        /// This node.
        node: NodeId,
        /// The id that both groups bear.
        cluster_id: String,
        /// The node that reported it, and the removal concerned.
        elsewhere: String,
    },
    /// The group removed this node.
    #[error("node {0} was removed from the cluster; to join again run `erlmcp-node init --id {0}`")]
    Removed(NodeId),
}

/// A running replica, for the parts of the node that use it but do not own it. After the replica has stopped,
/// proposals fail and the view stays as it was.
pub type ReplicaHandle = Arc<ReplicaInner>;

/// Parts that a running replica shares.
pub struct ReplicaInner {
    pub(crate) me: NodeTag,
    /// The identity at the start of this process. It has a new incarnation if the store was found damaged.
    pub started_as: NodeIdentity,
    /// The log was empty at the start: the group may be in its first formation.
    pub(crate) began_empty: bool,
    pub(crate) claim: MemberClaim,
    pub(crate) first_limits: Limits,
    pub(crate) first_budget: Budget,
    pub(crate) nodes_expected: u64,
    /// Nodes are missing that never joined. Not after a restart, or after a member was removed.
    pub(crate) awaits_nodes: AtomicBool,
    pub(crate) join: Vec<String>,
    pub(crate) timing: Timing,
    pub(crate) clock: PeerClock,
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    pub(crate) identity: IdentityKeeper,
    pub(crate) view: watch::Receiver<Arc<View>>,
    /// Sends requests to other nodes.
    pub client: PeerClient,
    pub(crate) book: AddressBook,
    pub(crate) fatal: SetOnce<Fatal>,
    /// Announces changes of the status.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) join_problem: Mutex<Option<String>>,
    /// The warning was logged.
    pub(crate) join_warned: AtomicBool,
    /// Time of the last contact with a leader, in milliseconds of our clock; 0 is never.
    pub(crate) leader_heard_ms: AtomicU64,
    pub(crate) majority: Arc<QuorumContact>,
    pub(crate) since: Mutex<Since>,
    pub(crate) renewals: RenewalQueue,
    /// When the last renewal of each share was applied here.
    pub(crate) notes: Mutex<Notes>,
}

impl ReplicaInner {
    /// A copy of the metrics. Always use it: a borrowed value locks the metrics, and to borrow a second one
    /// while Raft waits to write them blocks both for ever.
    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The newest view of the ledger.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// The newest view of the ledger, and each later one.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Announces changes of the status; wait on it instead of sleeping.
    pub fn status_changed(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Milliseconds since this node applied the last renewal of each share, by node; for shares that were not
    /// renewed since the start, the time since the start.
    pub fn renewed_ago_ms(&self) -> BTreeMap<NodeId, u64> {
        let now_ms = self.clock.uptime_ms();
        self.notes.lock().iter().map(|(node, noted_ms)| (node, now_ms.saturating_sub(noted_ms))).collect()
    }

    /// Resolves when the replica cannot go on; the node must then end with an error.
    pub async fn fatal(&self) -> Fatal {
        self.fatal.wait().await.clone()
    }

    /// Whether the ledger contains `node` exactly as in `claim`.
    pub(crate) fn is_member_as(&self, node: NodeId, claim: &MemberClaim) -> bool {
        self.view().ledger.members().get(&node).is_some_and(|member| member.matches(claim))
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.me.id
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// Links to the other nodes.
    pub(crate) fn links(&self) -> &Links {
        self.client.links()
    }

    /// Updates what is known of the majority from this node's own core.
    ///
    /// Responses of Raft wait for the disks of the others. Where these are slow, the responses to other
    /// requests show that a majority is there, as long as Raft gets one now and then.
    pub(crate) fn note_majority(&self, metrics: &Metrics) {
        self.majority.note_metrics(self.id(), metrics);
        let acked = metrics.last_quorum_acked.as_ref().filter(|_| metrics.state.is_leader());
        if acked.is_none_or(|acked| acked.elapsed() > COMMIT_TIME) {
            return;
        }
        let voters = metrics.membership_config.membership().voter_ids().filter(|node| *node != self.id());
        let mut responded: Vec<u64> = voters.map(|node| self.links().responded_ms(node)).collect();
        responded.sort_unstable_by(|one, other| other.cmp(one));
        // With this node they are a majority.
        let needed = responded.len().div_ceil(2);
        if let Some(at_ms) = needed.checked_sub(1).and_then(|last| responded.get(last)) {
            self.majority.note_response(self.clock.uptime_ms().saturating_sub(*at_ms + REQUESTS_MS));
        }
    }

    /// The current leader as far as this node knows, with its address.
    pub(crate) fn leader(&self) -> Option<LeaderHint> {
        let metrics = self.metrics();
        let id = metrics.current_leader?;
        let node = metrics.membership_config.membership().get_node(&id)?.clone();
        let tag = node.tag(id);
        let address = self.book.addresses(tag, &node.peer_address).into_iter().next()?;
        Some(LeaderHint { id, incarnation: tag.incarnation, address })
    }

    /// Ends the replica's life; the first cause stays.
    pub(crate) fn fail(&self, cause: Fatal) {
        let _ = self.fatal.set(cause);
        self.changes.send_replace(());
    }

    /// The cluster reported that this node is no longer a member.
    pub(crate) fn accept_removal(&self) {
        if let Err(error) = self.identity.mark_removed() {
            tracing::error!(%error, "cannot save that this node was removed from the cluster");
        }
        self.fail(Fatal::Removed(self.id()));
    }

    pub(crate) fn note_leader_heard(&self) {
        self.leader_heard_ms.store(self.clock.uptime_ms().max(1), Ordering::Relaxed);
    }

    /// Time since the last contact with a leader.
    pub(crate) fn leader_silent_ms(&self) -> Option<u64> {
        let heard = self.leader_heard_ms.load(Ordering::Relaxed);
        (heard > 0).then(|| self.clock.uptime_ms().saturating_sub(heard))
    }
}

impl From<&NodeIdentity> for NodeTag {
    fn from(identity: &NodeIdentity) -> Self {
        Self { id: identity.node_id, incarnation: identity.incarnation }
    }
}
