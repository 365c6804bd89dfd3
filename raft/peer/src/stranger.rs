//! Processes that connect to the peer port and are not peers, and the log lines about them.
//!
//! Anybody can connect, so each cause is logged at most once a minute, and without free text of the stranger.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;

use parking_lot::Mutex;

/// Time between two log lines with the same cause, in milliseconds.
const LOG_INTERVAL_MS: u64 = 60_000;

/// Why a connection is not from a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stranger {
    #[error("a node with this cluster's id has a different cluster secret")]
    WrongSecret,
    #[error("a node of another cluster ({0}) connected; check its addresses and its cluster secret")]
    OtherCluster(String),
    #[error("the client sent plain HTTP, but this port accepts only TLS from other nodes")]
    PlainHttp,
    #[error("the client is not a node; its TLS handshake failed: {0}")]
    NotANode(rustls::Error),
}

/// The time of the last log line for each cause.
#[derive(Debug, Default)]
pub(crate) struct StrangerLog(Mutex<HashMap<Discriminant<Stranger>, u64>>);

impl StrangerLog {
    /// Logs `stranger`, unless its cause was logged a short time ago.
    pub(crate) fn note(&self, stranger: &Stranger, from: SocketAddr, now_ms: u64) {
        if self.is_due(stranger, now_ms) {
            tracing::warn!(%from, "refused a connection to the peer port: {stranger}");
        }
    }

    fn is_due(&self, stranger: &Stranger, now_ms: u64) -> bool {
        let (mut logged, cause) = (self.0.lock(), discriminant(stranger));
        let is_due = logged.get(&cause).is_none_or(|logged_ms| now_ms >= logged_ms + LOG_INTERVAL_MS);
        if is_due {
            logged.insert(cause, now_ms);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_logged_once_a_minute() {
        let log = StrangerLog::default();
        let other = |id: &str| Stranger::OtherCluster(id.to_owned());
        assert!(log.is_due(&other("a"), 0));
        assert!(log.is_due(&Stranger::PlainHttp, 1), "one cause does not hide another");
        assert!(!log.is_due(&other("b"), LOG_INTERVAL_MS - 1), "a new id is not a new cause");
        assert!(log.is_due(&other("b"), LOG_INTERVAL_MS));
    }
}
