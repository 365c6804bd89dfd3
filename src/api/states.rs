//! The names of the states of clusters, members and votes, in JSON and on the page.
//!
//! An unknown state is kept as it is, because a newer node may have more of them.

use std::fmt;

use erlmcp_raft::Role;
use serde::{Deserialize, Serialize};

/// Health of the group as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// All is as it should be.
    Ok,
    /// The group decides, but a member is silent or missing, or a disk or a link has a problem.
    Degraded,
    /// No majority responds, so nothing can be decided.
    #[serde(rename = "no quorum")]
    NoQuorum,
    /// A state of another version; empty if there is none.
    #[serde(untagged)]
    Other(String),
}

/// Right of a member to vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Votes.
    Voter,
    /// Follows without a vote.
    Learner,
    /// A state of another version; empty if there is none.
    #[serde(untagged)]
    Other(String),
}

/// Role in the Raft group now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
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
    /// Its store or its consensus failed, or it has stopped.
    Failed,
    /// A follower that an operator has drained.
    Draining,
    /// Does not respond to the leader, or has sent no metrics to the responding node for three intervals
    /// (`monitor.sync_interval_ms`).
    Unreachable,
    /// Cannot be determined while the cluster has no leader.
    Unknown,
    /// A state of another version; empty if there is none.
    #[serde(untagged)]
    Other(String),
}

impl MemberRole {
    /// Role of a member that votes or does not.
    #[must_use]
    pub fn of(votes: bool) -> MemberRole {
        if votes { MemberRole::Voter } else { MemberRole::Learner }
    }
}

impl From<Role> for State {
    fn from(role: Role) -> State {
        match role {
            Role::Leader => State::Leader,
            Role::Follower => State::Follower,
            Role::Candidate => State::Candidate,
            Role::Learner => State::Learner,
            Role::Joining => State::Joining,
            Role::Removed => State::Removed,
            Role::Failed => State::Failed,
        }
    }
}

impl Default for Health {
    fn default() -> Health {
        Health::Other(String::new())
    }
}

impl Default for MemberRole {
    fn default() -> MemberRole {
        MemberRole::Other(String::new())
    }
}

impl Default for State {
    fn default() -> State {
        State::Other(String::new())
    }
}

// Formats with serde, so that each name is defined once.

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
