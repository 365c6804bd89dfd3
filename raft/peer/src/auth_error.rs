//! Reasons why a request is not taken for a peer's.

use hyper::StatusCode;

use crate::error::PeerRefusal;
use crate::node_tag::NodeTag;

/// Largest difference between a request's time and ours, in milliseconds.
pub const WINDOW_MS: u64 = 30_000;

/// Why a request is not from a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// A header is missing or malformed.
    #[error("the request is not signed as a peer's ({0})")]
    Unsigned(&'static str),
    /// The request is from another cluster.
    #[error("this node belongs to cluster {ours}, not to {theirs}")]
    OtherCluster {
        /// Our cluster id.
        ours: String,
        /// The one in the request.
        theirs: String,
    },
    /// The request is for another node, or for this node before it lost its data.
    #[error("this is node {ours}, not {theirs}")]
    Misdirected {
        /// This node.
        ours: NodeTag,
        /// Node to which the request was sent.
        theirs: String,
    },
    /// The clocks of the two nodes are too far apart.
    #[error("the request's time is {0} ms from this node's; at most {WINDOW_MS} ms are allowed")]
    Stale(u64),
    /// The signature does not match.
    #[error("the signature does not match: the cluster secret differs, or the request was altered")]
    WrongSecret,
    /// The body differs from the signed one.
    #[error("the body is not the one that was signed")]
    Tampered,
    /// Repetition of an earlier request.
    #[error("the request was seen before")]
    Replayed,
    /// Too many requests to remember.
    #[error("too many peer requests within a minute")]
    Busy,
}

impl From<AuthError> for PeerRefusal {
    fn from(error: AuthError) -> Self {
        let (status, code) = match error {
            AuthError::Unsigned(_) => (StatusCode::UNAUTHORIZED, "unsigned"),
            AuthError::OtherCluster { .. } => (StatusCode::FORBIDDEN, "other_cluster"),
            AuthError::Misdirected { .. } => (StatusCode::MISDIRECTED_REQUEST, "misdirected"),
            AuthError::Stale(_) => (StatusCode::UNAUTHORIZED, "stale"),
            AuthError::WrongSecret => (StatusCode::UNAUTHORIZED, "wrong_secret"),
            AuthError::Tampered => (StatusCode::UNAUTHORIZED, "tampered"),
            AuthError::Replayed => (StatusCode::UNAUTHORIZED, "replayed"),
            AuthError::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
        };
        Self::new(status, code, error)
    }
}
