//! Liveness and readiness.
//!
//! Alive: the process responds, whatever the state of the cluster. Ready: new clients may be sent here. A
//! node without contact to the cluster is ready while one of the connections that it keeps is free.

use std::fmt;

use erlmcp_raft::{ReplicaStatus, Role, View};

use crate::admission::drain::DrainState;

/// One reason not to send new clients to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The node is stopping.
    Stopping,
    /// An operator drains it.
    Draining,
    /// It does not belong to a group yet; why, if it is known.
    Joining(String),
    /// These upstreams have neither answered nor failed once since the node started.
    Upstreams(Vec<String>),
    /// Consensus ended.
    Failed,
    /// No contact with a leader for this number of milliseconds; `None`: never since the start.
    NoLeader(Option<u64>),
    /// There is a leader, but it had no majority for this number of milliseconds; `None`: never since the
    /// start.
    NoMajority(Option<u64>),
    /// The group has more than this node has applied since it started.
    CatchingUp {
        /// Up to where it has applied the log.
        applied: u64,
        /// The index that it must reach; `None` until a leader has reported it.
        committed: Option<u64>,
    },
    /// This node has no share of the cluster's connections, so it admits no clients. The milliseconds until
    /// the connections of its former process are free, if it waits for them.
    NoShare(Option<u64>),
    /// Another process with a copy of this node's data directory has its share.
    Replaced,
    /// Half of the lease of this node's share has passed without a renewal.
    Unrenewed,
    /// The store takes no writes.
    Store(String),
}

impl NotReady {
    /// Whether the cause is an operator's drain: the node still serves its clients.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        matches!(self, NotReady::Stopping | NotReady::Draining)
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotReady::Stopping => f.write_str("stopping"),
            NotReady::Draining => f.write_str("draining; to end it run `erlmcp-node undrain`"),
            NotReady::Joining(reason) => write!(f, "not in the cluster yet: {reason}"),
            NotReady::Upstreams(names) => {
                write!(f, "waiting for the first start of upstream {}", names.join(", "))
            }
            NotReady::Failed => f.write_str("Raft has stopped"),
            NotReady::NoLeader(None) => f.write_str("no contact with a leader since the start"),
            NotReady::NoLeader(Some(ms)) => write!(f, "no contact with a leader for {ms} ms"),
            NotReady::NoMajority(None) => f.write_str("the leader has no majority since the start"),
            NotReady::NoMajority(Some(ms)) => write!(f, "the leader has no majority for {ms} ms"),
            NotReady::CatchingUp { applied, committed: None } => {
                write!(f, "waiting for the leader's log position; this node has {applied} entries")
            }
            NotReady::CatchingUp { applied, committed: Some(committed) } => {
                write!(f, "catching up: {applied} of {committed} entries")
            }
            NotReady::NoShare(None) => f.write_str("waiting for a share of connections"),
            NotReady::NoShare(Some(ms)) => write!(
                f,
                "waiting up to {} s until the connections of this node's former process are free",
                ms.div_ceil(1000)
            ),
            NotReady::Replaced => f.write_str(
                "another process runs as this node, with a copy of its data directory, and has its share; \
                 `erlmcp-node status` on another node shows its address. Stop one of the two",
            ),
            NotReady::Unrenewed => f.write_str("no contact with the cluster for half of the lease"),
            NotReady::Store(reason) => write!(f, "store: {reason}"),
        }
    }
}

/// Judges readiness from the status of the replica.
#[derive(Clone, Debug)]
pub struct Readiness {
    drain: DrainState,
    /// Half a lease: after that new clients could not be kept.
    silence_ms_max: u64,
}

impl Readiness {
    /// `lease_ms`: length of the lease. `drain` tells whether the node is stopping.
    #[must_use]
    pub fn new(lease_ms: u64, drain: DrainState) -> Readiness {
        Readiness { drain, silence_ms_max: lease_ms / 2 }
    }

    /// Every reason why new clients should go elsewhere; empty means ready. `has_share`: there is a
    /// connection for them, with or without contact to the cluster.
    #[must_use]
    pub fn reasons(&self, status: &ReplicaStatus, view: &View, has_share: bool) -> Vec<NotReady> {
        let mut reasons = Vec::new();
        if self.drain.is_stopping() {
            reasons.push(NotReady::Stopping);
        }
        if is_draining(view, status.node) {
            reasons.push(NotReady::Draining);
        }
        let is_listed = view.ledger.members().contains_key(&status.node);
        match status.role {
            Role::Joining => {
                let reason = status.join_problem.clone();
                reasons.push(NotReady::Joining(reason.unwrap_or_else(|| status.formation.text.clone())));
            }
            Role::Removed | Role::Failed => reasons.push(NotReady::Failed),
            // The node leads before the cluster is formed, and follows before it has read the list of
            // members.
            Role::Leader | Role::Follower | Role::Candidate | Role::Learner if !is_listed => {
                reasons.push(NotReady::Joining("the cluster has not accepted this node yet".to_owned()));
            }
            Role::Leader | Role::Follower | Role::Candidate | Role::Learner => {
                reasons.extend(self.cut_off(status).filter(|_| !has_share));
            }
        }
        if !status.store.healthy {
            let reason = status.store.problem.clone();
            reasons.push(NotReady::Store(reason.unwrap_or_else(|| "the disk accepts no writes".to_owned())));
        }
        reasons
    }

    /// Why the group's newest decisions may not be known here, or no new one could be made.
    fn cut_off(&self, status: &ReplicaStatus) -> Option<NotReady> {
        let is_silent = |contact_ms: Option<u64>| contact_ms.is_none_or(|ms| ms > self.silence_ms_max);
        if is_silent(status.leader_contact_ms) {
            Some(NotReady::NoLeader(status.leader_contact_ms))
        } else if is_silent(status.majority_contact_ms) {
            Some(NotReady::NoMajority(status.majority_contact_ms))
        } else if status.committed_at_start.is_none_or(|committed| status.applied < committed) {
            Some(NotReady::CatchingUp { applied: status.applied, committed: status.committed_at_start })
        } else {
            None
        }
    }
}

/// Whether `node` is drained according to the cluster.
pub(crate) fn is_draining(view: &View, node: u64) -> bool {
    view.ledger.members().get(&node).is_some_and(|member| member.draining)
}
