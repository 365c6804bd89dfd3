//! Errors of this crate: something outside failed, or an operator's request cannot be met.
//!
//! Each error names the action and the thing concerned. Errors are logged by the code that handles them.

use std::path::PathBuf;
use std::time::Duration;

use erlmcp_ledger::{LedgerError, NodeId, Reason};
use erlmcp_peer::PeerError;
use erlmcp_storage::StorageError;

use crate::types::COMMAND_BYTES_MAX;

/// Why a replica cannot start, run or stop.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    /// The identity file.
    #[error("identity {}: {problem}", path.display())]
    NodeIdentity {
        /// The file.
        path: PathBuf,
        /// Reason.
        problem: String,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "{} belongs to {found}, not to {wanted}. Each node needs its own data directory; do not copy it",
        dir.display()
    )]
    OtherIdentity {
        /// The data directory.
        dir: PathBuf,
        /// Its owner.
        found: String,
        /// Node that opened the directory.
        wanted: String,
    },
    /// The store is empty although the node has voted: starting could make it vote twice.
    #[error(
        "the data in {} is missing, but node {node} has voted before. Starting without it could damage the \
         cluster. On another node run `erlmcp-node remove --id {node} --dead`, then move this directory \
         away and run `erlmcp-node init --id {node}` here",
        dir.display()
    )]
    StoreLost {
        /// The data directory.
        dir: PathBuf,
        /// The node.
        node: NodeId,
    },
    /// The node was removed from its group.
    #[error("node {node} was removed from the cluster; to join again run `erlmcp-node init --id {node}`")]
    Removed {
        /// The node.
        node: NodeId,
    },
    /// The store failed.
    #[error("store: {0}")]
    Store(#[from] StorageError),
    /// The state in the store is not readable.
    #[error("ledger: {0}")]
    Ledger(#[from] LedgerError),
    /// The peer listener.
    #[error("peer listener: {0}")]
    Listener(std::io::Error),
    /// A setting is out of its range.
    #[error("raft settings: {0}")]
    Settings(String),
    /// The consensus core stopped.
    #[error("consensus stopped: {0}")]
    Core(String),
}

/// Why a command has no receipt.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Not proposed: no leader was found in time. Safe to repeat.
    #[error("no leader within {} ms; nothing was changed", waited.as_millis())]
    NoLeader {
        /// Time waited.
        waited: Duration,
    },
    /// Proposed, but no response arrived: the command may or may not have been written. Repeat only what is
    /// safe to do twice.
    #[error("no response within {} ms; the change may or may not have been made", waited.as_millis())]
    Unknown {
        /// Time waited.
        waited: Duration,
    },
    /// The command is larger than a log entry may be.
    #[error("the command has {bytes} bytes; at most {COMMAND_BYTES_MAX} fit into a log entry")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// A member of an older release does not read the command, and would refuse every entry after it.
    #[error(
        "this command needs format {version}, but a node of the cluster reads only up to format {reads}; \
         update all nodes first"
    )]
    TooNew {
        /// The format that has the command.
        version: u32,
        /// The newest that every member reads.
        reads: u32,
    },
    /// The leader refused to talk to this node, or does not understand it.
    #[error("the leader refused: {0}")]
    Peer(#[from] PeerError),
    /// This replica is stopping or has failed.
    #[error("this node is stopping")]
    Stopped,
}

/// Why an operator's request was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The ledger refused.
    #[error("{0}")]
    Refused(#[from] Reason),
    /// The command did not reach a decision.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The node does not vote, so it cannot lead.
    #[error("node {node} cannot become the leader, because it does not vote. Voting nodes: {voters:?}")]
    NotAVoter {
        /// The requested node.
        node: NodeId,
        /// Nodes that vote.
        voters: Vec<NodeId>,
    },
    /// No other voter can take over.
    #[error("no other voting node can take over")]
    NoSuccessor,
    /// Too few voters respond to decide anything.
    #[error(
        "nothing was changed: of the voting nodes {voters:?}, {silent:?} do not respond, so the cluster \
         cannot decide. Start or reconnect {} of them, then try again",
        silent.len().saturating_sub(voters.len().saturating_sub(1) / 2)
    )]
    NoMajority {
        /// Nodes that vote, or would vote then.
        voters: Vec<NodeId>,
        /// Those of them that are silent.
        silent: Vec<NodeId>,
    },
    /// Begun, and not finished within the time allowed.
    #[error("{what} has started but did not finish within {} ms", waited.as_millis())]
    NotYet {
        /// Change that was begun.
        what: String,
        /// Time waited.
        waited: Duration,
    },
}
