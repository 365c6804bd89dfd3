//! Outcomes of putting a command to the ledger on one node.
//!
//! Distinguishes a command that was certainly not written from one that may have been: only the first may be
//! repeated.

use erlmcp_ledger::Receipt;
use serde::{Deserialize, Serialize};

use crate::error::ProposeError;

/// A receipt with the log index of its command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// Index in the log.
    pub index: u64,
    /// Response of the ledger.
    pub receipt: Receipt,
}

/// Result of one attempt on this node. [`ProposeError::NoLeader`] means that this node does not lead.
pub(crate) type Attempt = Result<Committed, ProposeError>;
