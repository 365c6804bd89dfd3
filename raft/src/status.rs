//! State of a replica as one value, for status pages, metrics and tests.
//!
//! Local knowledge: a follower shows what it has applied and how far it is behind.

use std::sync::atomic::Ordering;

use erlmcp_ledger::{Incarnation, NodeId};
use erlmcp_peer::{TurnedAway, millis};
use erlmcp_storage::StoreHealth;
use openraft::ServerState;
use serde::{Deserialize, Serialize};

use crate::membership::reconciler::{lag, silent_for};
use crate::membership::voters::voters_for;
use crate::replica_inner::{Fatal, ReplicaInner};
use crate::types::Metrics;
use crate::view::View;

/// Role in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Leads.
    Leader,
    /// Votes and follows.
    Follower,
    /// Candidate in an election.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Not yet accepted by the cluster.
    Joining,
    /// Removed from the group.
    Removed,
    /// The store or the core failed, or this node has stopped.
    Failed,
}

/// Another member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PeerStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name for people.
    pub name: String,
    /// Address at which members reach it.
    pub peer_address: String,
    /// Address at which clients reach it.
    pub http_address: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether an operator has drained it.
    pub draining: bool,
    /// Whether the ledger says that it is silent or stops.
    pub down: bool,
    /// Log entries it is behind; known on the leader only.
    pub lag: Option<u64>,
    /// Milliseconds since it last responded; known on the leader only.
    pub last_contact_ms: Option<u64>,
    /// Whether it responds. The leader knows this; without a leader, the voting nodes do.
    pub healthy: Option<bool>,
}

/// Progress of forming the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Formation {
    /// Members that joined.
    pub members: u64,
    /// All expected nodes have joined, and enough of them vote.
    pub complete: bool,
    /// `forming 2/4`, or `formed`.
    pub text: String,
}

/// The store of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreStatus {
    /// Bytes on disk.
    pub size_bytes: u64,
    /// Syncs since the start.
    pub fsync_count: u64,
    /// The last sync, in microseconds.
    pub fsync_last_us: u64,
    /// The longest sync, in microseconds.
    pub fsync_max_us: u64,
    /// Whether it takes writes.
    pub healthy: bool,
    /// Why it does not.
    pub problem: Option<String>,
}

/// State of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaStatus {
    /// This node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The cluster.
    pub cluster_id: String,
    /// Role in the Raft group.
    pub role: Role,
    /// Node that leads, if known.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: u64,
    /// Nodes that vote, by the newest membership in the log.
    pub voters: Vec<NodeId>,
    /// Nodes that follow without a vote.
    pub learners: Vec<NodeId>,
    /// A change of voters is under way.
    pub changing: bool,
    /// The last entry of the log.
    pub last_log: u64,
    /// The last committed entry that this node knows.
    pub committed: u64,
    /// The last entry applied here.
    pub applied: u64,
    /// Entries about shares, and about nodes that are up or down, applied here since the start.
    pub share_entries: u64,
    /// The last entry in the newest snapshot.
    pub snapshot: u64,
    /// The last entry purged from the log.
    pub purged: u64,
    /// Committed entries not yet applied here.
    pub lag: u64,
    /// A majority has responded to the leader not long ago: see `majority_contact_ms`.
    pub quorum_ok: bool,
    /// Milliseconds since the last contact with the leader; 0 on the leader.
    pub leader_contact_ms: Option<u64>,
    /// Milliseconds since a majority responded to the leader, as reported by the leader; `None` if there was
    /// no such response since the start.
    pub majority_contact_ms: Option<u64>,
    /// Committed index at the first contact with a leader after the start. Until it has applied that, this
    /// node may know less than it once acknowledged. `None` before the first contact.
    pub committed_at_start: Option<u64>,
    /// The other members.
    pub peers: Vec<PeerStatus>,
    /// Progress of forming the cluster.
    pub formation: Formation,
    /// Why this node is not settled in its group, in one line.
    pub join_problem: Option<String>,
    /// The store.
    pub store: StoreStatus,
    /// Requests that the peer port turned away since the start.
    pub turned_away: TurnedAway,
    /// Problems of this node's disk and of its links, each in one line.
    pub problems: Vec<String>,
}

/// Time after which a sync of the store counts as slow, in microseconds. Usual are 0.1 to 20 ms.
const SLOW_US: u64 = 1_000_000;

/// Time after which the disk counts as not responding, in microseconds.
const HANGING_US: u64 = 5_000_000;

impl ReplicaInner {
    /// Milliseconds since this node last had contact with a leader that has a majority; `None`: never since
    /// the start.
    pub fn leaderless_ms(&self) -> Option<u64> {
        let metrics = self.metrics();
        self.note_majority(&metrics);
        let leader_ms = if metrics.state.is_leader() { 0 } else { self.leader_silent_ms()? };
        Some(leader_ms.max(self.majority.silent_ms()?))
    }

    /// Whether this node has had recent contact with a leader that has a majority.
    pub(crate) fn hears_majority(&self) -> bool {
        self.leaderless_ms().is_some_and(|ms| ms < millis(self.timing.silence()))
    }

    /// Whether a majority has confirmed this node's view lately, or the node has only just started.
    pub fn has_current_view(&self) -> bool {
        self.leaderless_ms().unwrap_or_else(|| self.clock.uptime_ms()) < millis(self.timing.down_after())
    }

    /// The members that have not responded to any request for some time (2 s with the default timing). Empty
    /// unless this node leads a majority.
    pub fn silent_members(&self) -> Vec<NodeId> {
        if !self.is_leader() || !self.hears_majority() {
            return Vec::new();
        }
        let (metrics, time, now_ms) = (self.metrics(), self.timing.down_after(), self.clock.uptime_ms());
        // Responses of Raft may wait for a disk, and a new leader has had none.
        let is_silent = |node: &NodeId| {
            *node != self.id()
                && silent_for(&metrics, *node).is_none_or(|silent| silent >= time)
                && now_ms.saturating_sub(self.links().responded_ms(*node)) >= millis(time)
        };
        self.view().ledger.members().keys().copied().filter(is_silent).collect()
    }

    /// State of the replica. Reads sizes from the disk.
    pub fn status(&self) -> ReplicaStatus {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let index = |id: &Option<crate::types::LogId>| id.map_or(0, |id| id.index());
        let committed = index(&metrics.local_committed).max(index(&metrics.cluster_committed));
        let View { applied, share_entries, .. } = *self.view();
        let is_leader = metrics.state.is_leader();
        let leader_contact_ms = if is_leader { Some(0) } else { self.leader_silent_ms() };
        let quorum_ok = self.hears_majority() && metrics.current_leader.is_some();
        let majority_contact_ms = self.majority.silent_ms();
        // Copied first: a lock taken below would be held while the disk is read.
        let join_problem = self.join_problem.lock().clone();
        let turned_away = self.client.turned_away();
        ReplicaStatus {
            node: self.id(),
            incarnation: self.me.incarnation,
            cluster_id: self.started_as.cluster_id.clone(),
            role: self.role(&metrics),
            leader: metrics.current_leader,
            term: metrics.current_term,
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            changing: membership.get_joint_config().len() > 1,
            last_log: metrics.last_log_index.unwrap_or_default(),
            committed,
            applied,
            share_entries,
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            lag: committed.saturating_sub(applied),
            quorum_ok,
            leader_contact_ms,
            majority_contact_ms,
            committed_at_start: self.majority.begin(),
            peers: self.peers(&metrics, quorum_ok),
            formation: self.formation(&metrics),
            join_problem,
            store: self.store_status(),
            turned_away,
            problems: self.problems(),
        }
    }

    /// See [`ReplicaStatus::problems`].
    fn problems(&self) -> Vec<String> {
        let fsync = self.store.fsync_micros();
        let slowest = fsync.last_micros.max(fsync.running_micros);
        let slow = || {
            let seconds = slowest / SLOW_US;
            (slowest >= SLOW_US).then(|| format!("the disk is slow: a write takes {seconds} s or more"))
        };
        let view = self.view();
        let address = |node| {
            let member = view.ledger.members().get(&node)?;
            Some(format!(
                "cannot connect to node {node} at {}, though node {node} reaches this node; check the \
                 firewall",
                member.peer_address
            ))
        };
        let links = self.links().one_way(self.clock.uptime_ms()).into_iter().filter_map(address);
        self.store_problem().or_else(slow).into_iter().chain(links).collect()
    }

    /// Why the store cannot write now.
    pub(crate) fn store_problem(&self) -> Option<String> {
        match self.store.health() {
            StoreHealth::DiskFull { free_bytes, needed_bytes } => {
                Some(format!("disk full (free {free_bytes} B, need {needed_bytes} B)"))
            }
            StoreHealth::Failed { reason } => Some(reason.to_string()),
            StoreHealth::Healthy => {
                let running_us = self.store.fsync_micros().running_micros;
                let seconds = running_us / 1_000_000;
                (running_us >= HANGING_US)
                    .then(|| format!("the disk has not finished a write for {seconds} s"))
            }
        }
    }

    pub(crate) fn role(&self, metrics: &Metrics) -> Role {
        match self.fatal.get() {
            Some(Fatal::Removed(_)) => return Role::Removed,
            Some(_) => return Role::Failed,
            None => {}
        }
        match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Shutdown => Role::Failed,
            _ if metrics.membership_config.membership().get_node(&self.id()).is_some() => Role::Learner,
            _ => Role::Joining,
        }
    }

    fn peers(&self, metrics: &Metrics, quorum_ok: bool) -> Vec<PeerStatus> {
        let view = self.view();
        let voters: Vec<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let others = view.ledger.members().iter().filter(|(id, _)| **id != self.id());
        let is_leader = metrics.state.is_leader();
        let peers = others.map(|(id, member)| {
            let contact = silent_for(metrics, *id);
            // Without a leader each voter asks the others for their vote.
            let responded_ms = self.links().raft_responded_ms(*id);
            let responses = responded_ms.is_some_and(|ms| self.clock.since(ms) < 2 * self.timing.silence());
            let is_asked = !quorum_ok && voters.contains(&self.id()) && voters.contains(id);
            PeerStatus {
                id: *id,
                name: member.name.clone(),
                peer_address: member.peer_address.clone(),
                http_address: member.http_address.clone(),
                voter: voters.contains(id),
                draining: member.draining,
                down: member.down,
                lag: lag(metrics, *id),
                last_contact_ms: contact.map(millis),
                healthy: if is_leader {
                    Some(contact.is_some_and(|time| time < self.timing.silence()))
                } else {
                    is_asked.then_some(responses)
                },
            }
        });
        peers.collect()
    }

    fn formation(&self, metrics: &Metrics) -> Formation {
        let members = self.view().ledger.members().len();
        let voters = metrics.membership_config.membership().voter_ids().count();
        let expected = self.nodes_expected;
        if members as u64 >= expected {
            self.awaits_nodes.store(false, Ordering::Relaxed);
        }
        let complete = !self.awaits_nodes.load(Ordering::Relaxed) && voters >= voters_for(members);
        let text = if complete { "formed".to_owned() } else { format!("forming {members}/{expected}") };
        Formation { members: members as u64, complete, text }
    }

    fn store_status(&self) -> StoreStatus {
        let fsync = self.store.fsync_micros();
        let problem = self.store_problem();
        StoreStatus {
            size_bytes: self.store.size_on_disk(),
            fsync_count: fsync.count,
            fsync_last_us: fsync.last_micros,
            fsync_max_us: fsync.max_micros,
            healthy: problem.is_none(),
            problem,
        }
    }
}
