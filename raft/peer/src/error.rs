//! Reasons why a request to a peer has no response.

use erlmcp_ledger::{Incarnation, NodeId};
use hyper::StatusCode;
use serde::{Deserialize, Serialize};

/// Why a request has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerError {
    /// No connection: nothing was sent.
    #[error("cannot reach {address}: {problem}")]
    Unreachable {
        /// Its address.
        address: String,
        /// Why.
        problem: String,
    },
    /// The connection broke, or the time was up: the other side may have acted.
    #[error("no response from {address}: {problem}")]
    Lost {
        /// Its address.
        address: String,
        /// Why.
        problem: String,
    },
    /// The process at the address failed the TLS handshake: nothing was sent.
    #[error("the process at {address} does not have this cluster's secret ({code}): {message}")]
    Unproven {
        /// Its address.
        address: String,
        /// `other_cluster`, `wrong_secret` or `not_a_peer`.
        code: String,
        /// The reason, for people.
        message: String,
    },
    /// The other side refused.
    #[error("{address} refused ({}): {}", refusal.code, refusal.message)]
    Refused {
        /// Its address.
        address: String,
        /// Its response.
        refusal: PeerRefusal,
    },
}

impl PeerError {
    /// Code of the refusal.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { refusal, .. } => Some(&refusal.code),
            _ => None,
        }
    }
}

/// The error of a request that was not sent to `address`.
#[must_use]
pub fn unreachable(address: &str, problem: String) -> PeerError {
    PeerError::Unreachable { address: address.to_owned(), problem }
}

/// The response of a node that does not carry out a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerRefusal {
    /// The HTTP status. The other fields are the body, in JSON.
    #[serde(skip)]
    pub status: StatusCode,
    /// The reason, for programs.
    #[serde(rename = "error")]
    pub code: String,
    /// The reason, for people.
    pub message: String,
    /// The node to ask instead, if this one is not the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<Box<LeaderHint>>,
}

impl PeerRefusal {
    /// A refusal that names no other node.
    pub fn new(status: StatusCode, code: &str, message: impl ToString) -> Self {
        Self { status, code: code.to_owned(), message: message.to_string(), leader: None }
    }

    /// Status 400: the request cannot be parsed.
    pub fn unreadable(reason: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "unreadable", reason)
    }

    /// Status 503: this node is stopping.
    pub fn stopping(reason: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", reason)
    }
}

/// The node to ask instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    /// The leader's id.
    pub id: NodeId,
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// Its address.
    pub address: String,
}
