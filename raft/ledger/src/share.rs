//! Shares: the part of the cluster's connections that one node may admit without asking, until its lease
//! ends.
//!
//! The sum of all shares stays within the limit, so no node has to ask another when a client connects. A
//! part of a share has no end: the node keeps it when it cannot renew. A share belongs to a lease of one
//! process; the next process of the node goes on with what that process kept.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::budgets::{BudgetShare, Fraction};
use crate::id::{BudgetName, IdError, Incarnation, NodeId, hexadecimal};

/// The id of the lease of a share: the log index of its `Open`, so it only grows.
pub type LeaseId = u64;

/// The most renewals in one command: every member once.
pub const RENEWALS_MAX: usize = crate::MEMBERS_MAX;

/// One process: 128 random bits made at its start, written as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Instance(u128);

impl Instance {
    /// Takes the random bits.
    #[must_use]
    pub const fn new(bits: u128) -> Self {
        Self(bits)
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Instance> for String {
    fn from(instance: Instance) -> Self {
        instance.to_string()
    }
}

impl FromStr for Instance {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        hexadecimal(text).map(Self).ok_or_else(|| IdError::Instance(text.chars().take(40).collect()))
    }
}

impl TryFrom<String> for Instance {
    type Error = IdError;

    fn try_from(text: String) -> Result<Self, IdError> {
        text.parse()
    }
}

/// An amount of a divided limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Amount {
    /// Connections.
    pub connections: u32,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
const fn is_not_started(start: &u64) -> bool {
    *start == 0
}

impl Amount {
    /// Connections alone.
    #[must_use]
    pub const fn of_connections(connections: u32) -> Self {
        Self { connections }
    }
}

/// Connections that a process keeps without contact to the cluster. Since version 3 of commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guarantee {
    /// Number of the process's start in its data directory, from 1. No number is used twice.
    pub start: u64,
    /// Connections.
    pub connections: u32,
}

/// The share of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Its lease.
    #[serde(rename = "session")]
    pub lease_id: LeaseId,
    /// Incarnation of the member that opened it.
    pub incarnation: Incarnation,
    /// Process that opened it.
    pub instance: Instance,
    /// Attempt of that process at opening, from 1.
    pub attempt: u32,
    /// Number of the renewal applied last; 0 before the first.
    pub seq: u32,
    /// Granted until the lease ends.
    pub granted: Amount,
    /// Connections of `granted` that the node keeps after the end of its lease.
    #[serde(rename = "kept", default, skip_serializing_if = "is_zero")]
    pub guaranteed: u32,
    /// Number of the start of its process; 0 for a process that does not report it.
    #[serde(default, skip_serializing_if = "is_not_started")]
    pub start: u64,
    /// The lease has ended without a renewal: the node serves what it kept, if it runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub away: bool,
    /// In use when it last renewed. Guides the division; no rule of safety reads it.
    pub in_use: Amount,
    /// Wanted in all when it last renewed. Guides the division, as above.
    pub want: Amount,
    /// Its shares of the cluster's budgets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub budgets: BTreeMap<BudgetName, BudgetShare>,
    /// The most connections that the node can ever serve, as reported by the node.
    pub ceiling: u32,
    /// Nodes that the node's configuration expects in the cluster.
    pub nodes_expected: u32,
    /// Log index of its last `Open` or `Renew`.
    pub renewed_at: u64,
    /// Length of the lease, in milliseconds: the longer of the one that the node last accepted and the one
    /// that it was last offered. `None` means that it never ends.
    pub lease_ms: Option<u32>,
    /// Number of connections to which the node must reduce its share. The target ends when the node renews
    /// with no more than that.
    pub target: Option<u32>,
    /// The member was removed. The share expires and is never renewed, even if another node joins with the
    /// same id.
    pub orphan: bool,
}

/// Request of a process to open a lease for its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Opening {
    /// The node.
    pub node: NodeId,
    /// Incarnation of its member.
    pub incarnation: Incarnation,
    /// The process.
    pub instance: Instance,
    /// Number of the attempt of this process, from 1.
    pub attempt: u32,
    /// Lease id found on the node's disk: the proof of releases that do not report `guaranteed` that the
    /// process of that lease no longer exists.
    #[serde(rename = "previous_session", default, skip_serializing_if = "Option::is_none")]
    pub previous_lease_id: Option<LeaseId>,
    /// Connections that the process serves already, as its predecessor kept them. A later start has the lock
    /// of the data directory, so the earlier process no longer exists.
    #[serde(rename = "kept", default, skip_serializing_if = "Option::is_none")]
    pub guaranteed: Option<Guarantee>,
    /// The most connections that the node can ever serve.
    pub ceiling: u32,
    /// Nodes that its configuration expects in the cluster.
    pub nodes_expected: u32,
}

/// Request of a node to keep its share: returns what is above `held`, and requests up to `want`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Renewal {
    /// The node.
    pub node: NodeId,
    /// Lease that it renews.
    #[serde(rename = "session")]
    pub lease_id: LeaseId,
    /// Its number in the lease, from 1. One number is never sent with two contents.
    pub seq: u32,
    /// Connections that the node keeps until its lease ends: never less than are open on it.
    pub held: Amount,
    /// Connections of `held` that it keeps after that.
    #[serde(rename = "kept", default, skip_serializing_if = "Option::is_none")]
    pub guaranteed: Option<Guarantee>,
    /// In use, at most `held`.
    pub in_use: Amount,
    /// Total number wanted; below `held` if some are not needed.
    pub want: Amount,
    /// Shares of budgets that it holds, and what it needs of each. Since version 3 of commands.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub budgets: BTreeMap<BudgetName, BudgetShare>,
    /// The most connections that the node can ever serve.
    pub ceiling: u32,
    /// Lease of the last grant that the node accepted in this lease; of its opening before the first.
    pub lease_ms: Option<u32>,
}

/// The response to an `Open` or a renewal.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The lease.
    #[serde(rename = "session")]
    pub lease_id: LeaseId,
    /// Number of the renewal to which this responds; 0 for an opening.
    pub seq: u32,
    /// The whole share.
    pub share: Amount,
    /// Connections of it that the node keeps after the end of its lease.
    #[serde(rename = "kept", default, skip_serializing_if = "is_zero")]
    pub guaranteed: u32,
    /// Its shares of the cluster's budgets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub budgets: BTreeMap<BudgetName, BudgetShare>,
    /// Number of connections to which the node must reduce its share.
    pub target: Option<u32>,
    /// Length of the lease, counted from the sending of the renewal; `None` means that it never ends.
    pub lease_ms: Option<u32>,
}

impl Renewal {
    /// Whether it reports more than the second version of commands can.
    pub(crate) fn is_of_version_3(&self) -> bool {
        self.guaranteed.is_some() || !self.budgets.is_empty()
    }
}

impl Share {
    /// Whether a process could serve something by it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.granted.connections == 0 && self.budgets.is_empty()
    }

    /// Whether a part of it has no end.
    pub(crate) fn is_lasting(&self) -> bool {
        let has_guaranteed_rate =
            self.budgets.values().any(|budget_share| budget_share.guaranteed != Fraction::default());
        self.guaranteed > 0 || has_guaranteed_rate || self.lease_ms.is_none()
    }
}

/// The longer of two leases; `None` is for ever.
#[must_use]
pub fn longer_lease(one: Option<u32>, other: Option<u32>) -> Option<u32> {
    Some(one?.max(other?))
}

/// The state key of a share: sorts by number.
pub(crate) fn key(node: NodeId) -> String {
    format!("{KEY}{node:020}")
}

/// Keys of shares begin with this.
pub(crate) const KEY: &str = "share/";
