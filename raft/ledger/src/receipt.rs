//! Receipts: the response to a command, the same on every node.
//!
//! A refusal is an expected result, so it is a typed value. The caller decides what to report to the user.

use serde::{Deserialize, Serialize};

use crate::id::{BudgetName, Incarnation, NodeId};
use crate::share::{Grant, LeaseId};

/// The response to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The state is now as wished, whether or not this command changed it.
    Done,
    /// The state did not change.
    Refused(Reason),
    /// A lease was opened, or was open already.
    Granted(Grant),
    /// Response to each renewal of the command, in its order.
    Renewed(Vec<Result<Grant, Reason>>),
}

impl Receipt {
    /// The refusal, if it is one.
    ///
    /// # Errors
    /// The reason of the refusal.
    pub fn into_result(self) -> Result<(), Reason> {
        match self {
            Self::Done | Self::Granted(_) | Self::Renewed(_) => Ok(()),
            Self::Refused(reason) => Err(reason),
        }
    }
}

/// The nodes in words.
fn list(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// Nothing can be recorded before the cluster is formed.
    #[error("the cluster is not formed yet")]
    NotFounded,
    /// The cluster is already formed, with another id or by another node.
    #[error("the cluster is formed already, with id {cluster_id}")]
    Founded {
        /// The cluster id on record.
        cluster_id: String,
    },
    /// No member has this id.
    #[error("node {node} is not in the cluster")]
    NotAMember {
        /// The requested id.
        node: NodeId,
    },
    /// A member with this id but another data directory exists.
    #[error("node {node} is in the cluster with another data directory (incarnation {known})")]
    OtherIncarnation {
        /// The requested id.
        node: NodeId,
        /// The incarnation on record.
        known: Incarnation,
    },
    /// The node claims to be a former member but is not in the ledger: it was removed.
    #[error("node {node} was removed from the cluster")]
    Removed {
        /// The requested id.
        node: NodeId,
    },
    /// To be removed, a node must be drained, or the operator must declare it dead.
    #[error(
        "node {node} is in service: first run `erlmcp-node drain --id {node}`. If it is lost for good, add \
         --dead"
    )]
    NotDrained {
        /// The requested id.
        node: NodeId,
    },
    /// The last member cannot go.
    #[error("node {node} is the last node of the cluster")]
    LastMember {
        /// The requested id.
        node: NodeId,
    },
    /// A number or text is out of its range.
    #[error("{problem}")]
    OutOfRange {
        /// Condition that must hold.
        problem: String,
    },
    /// A named budget's number may not exceed the cluster's.
    #[error("{budget_name} would be above the cluster's {what} of {whole}")]
    AboveCluster {
        /// Owner of the number.
        #[serde(rename = "tenant")]
        budget_name: BudgetName,
        /// Which number.
        what: String,
        /// The cluster's number.
        whole: u32,
    },
    /// A list is full.
    #[error("there are {max} {what} already")]
    Full {
        /// Which list.
        what: String,
        /// Its bound.
        max: u64,
    },
    /// Another process of the node may still be serving connections with its share.
    #[error(
        "node {node} still has a share from an earlier process (lease {lease_id}); it ends with its \
        lease"
    )]
    Busy {
        /// The node.
        node: NodeId,
        /// The lease on record.
        #[serde(rename = "session")]
        lease_id: LeaseId,
    },
    /// The lease is over.
    #[error("node {node} has no share of that lease; on record is lease {lease_id}")]
    #[serde(rename = "StaleSession")]
    StaleLease {
        /// The node.
        node: NodeId,
        /// The recorded lease; 0 if there is none.
        #[serde(rename = "session")]
        lease_id: LeaseId,
    },
    /// A renewal as late or later was applied before.
    #[error("node {node} has renewed as number {seq} already")]
    StaleSeq {
        /// The node.
        node: NodeId,
        /// Number of the renewal on record.
        seq: u32,
    },
    /// The share was renewed since its expiry was decided.
    #[error("node {node} has renewed its share at log index {renewed_at}")]
    Renewed {
        /// The node.
        node: NodeId,
        /// Log index of its last renewal.
        renewed_at: u64,
    },
    /// A limit would be used up by nodes that are away.
    #[error(
        "a limit of {connections} leaves nothing for the other nodes: {} keep {guaranteed} connections \
         without contact to the cluster. Start them, or if one is lost for good: erlmcp-node remove --id N \
         --dead --now",
        list(nodes)
    )]
    #[serde(rename = "KeptAway")]
    GuaranteedAway {
        /// The nodes.
        nodes: Vec<NodeId>,
        /// Connections that they keep.
        #[serde(rename = "kept")]
        guaranteed: u64,
        /// The limit that was wanted.
        connections: u32,
    },
    /// The connections that a node keeps cannot be taken from it while it may still serve.
    #[error(
        "node {node} keeps {connections} connections, also without contact to the cluster. If it runs, drain \
         it first. If it does not run and will never start again with its data: erlmcp-node remove --id \
         {node} --dead --now"
    )]
    ShareHeld {
        /// The node.
        node: NodeId,
        /// Connections granted to it.
        connections: u32,
    },
}
