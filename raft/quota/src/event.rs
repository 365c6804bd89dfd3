//! Events for an agent, and the orders that it returns.
//!
//! Plain values, so that a node, a simulation and a test drive the same agent.

use std::collections::BTreeMap;

use erlmcp_ledger::{
    BudgetName, Division, GUARANTEE_VERSION, Grant, LeaseId, Ledger, Opening, Reason, Renewal,
};

use crate::lease::{LeaseHolder, RequestId};

/// Facts that a node has at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Settings {
    /// The process and its member.
    pub holder: LeaseHolder,
    /// Connections that the process before kept, by the file in the data directory, which this process has
    /// locked.
    pub guaranteed: u32,
    /// The most connections that the node can ever serve.
    pub ceiling: u32,
}

/// The cluster as the newest view of the ledger shows it to one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Outlook {
    /// Lease of the node's share; 0 if it has none.
    pub lease_id: LeaseId,
    /// Target of that share.
    pub target: Option<u32>,
    /// Connections of it that the node keeps without a lease.
    pub guaranteed: u32,
    /// The cluster's limit.
    pub limit: u32,
    /// Connections that are not granted to any node.
    pub free: u32,
    /// Whether another node lacks connections that it requested.
    pub others_wait: bool,
    /// Nodes that the limit is divided by.
    pub nodes: u32,
    /// Whether the member is to hand over its work.
    pub is_draining: bool,
    /// Whether every member reads the commands that report what a node keeps.
    pub is_reporting_guarantee: bool,
    /// The cluster's budgets, as far as this node is concerned.
    pub budgets: BTreeMap<BudgetName, Division>,
}

impl Outlook {
    /// The outlook of the process `me`. It has no share if the member is another incarnation of its node.
    #[must_use]
    pub fn of(ledger: &Ledger, me: &LeaseHolder) -> Self {
        let member = ledger.members().get(&me.node).filter(|member| member.incarnation == me.incarnation);
        let share = ledger.shares().get(&me.node).filter(|share| !share.orphan && member.is_some());
        let members = u32::try_from(ledger.members().len()).unwrap_or(u32::MAX);
        Self {
            lease_id: share.map_or(0, |share| share.lease_id),
            target: share.and_then(|share| share.target),
            guaranteed: share.map_or(0, |share| share.guaranteed),
            limit: ledger.limits().connections,
            free: ledger.free(),
            others_wait: ledger
                .shares()
                .iter()
                .any(|(node, share)| *node != me.node && ledger.unmet(*node, share) > 0),
            nodes: members.max(me.nodes_expected).max(1),
            is_draining: member.is_some_and(|member| member.draining),
            is_reporting_guarantee: ledger.reads() >= GUARANTEE_VERSION,
            budgets: ledger
                .budgets()
                .into_keys()
                .filter_map(|name| ledger.division(&name, me.node).map(|division| (name, division)))
                .collect(),
        }
    }
}

/// An event for the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A request was answered.
    Response(RequestId, Result<Grant, Reason>),
    /// A request was lost: it has no response, or none that arrives.
    Lost(RequestId),
    /// The file holds what was to be saved.
    Saved,
    /// The ledger was applied further.
    View(Outlook),
    /// The most connections that the node can serve changed.
    Ceiling(u32),
    /// The process is about to stop: admit no more clients.
    Stop,
}

/// A request to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// Opens a lease.
    Open(Opening),
    /// Renews it.
    Renew(Renewal),
}

impl Request {
    /// Name that its response must bear.
    #[must_use]
    pub fn id(&self) -> RequestId {
        match self {
            Self::Open(opening) => RequestId::Open { attempt: opening.attempt },
            Self::Renew(renewal) => RequestId::Renew { lease_id: renewal.lease_id, seq: renewal.seq },
        }
    }
}

/// An order of the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send it to the leader, once.
    Send(Request),
    /// Write to disk, with fsync, how many connections the next process may serve at once. Then send
    /// [`Event::Saved`].
    Save(u32),
    /// After [`Event::Stop`]: the share is given back, the process may end.
    GivenBack,
}

/// Whether clients should be sent here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Readiness {
    /// There is a share and it is renewed, though it may be used up; or a connection that the node keeps
    /// without contact to the cluster is free.
    Ready,
    /// No share: admit no clients.
    NoShare,
    /// Another process has taken the share over: both have a copy of one data directory.
    Replaced,
    /// Half of the lease has passed without a renewal.
    Unrenewed,
    /// Handing over its work.
    Draining,
}

/// Why a connection is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The node's share is used up.
    ShareUsedUp,
    /// There is no share, or its lease is about to end.
    NoShare,
    /// The node hands over its work.
    Draining,
}
