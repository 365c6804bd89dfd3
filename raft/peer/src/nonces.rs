//! Nonces seen, so that no request counts twice. Consensus and relayed requests of clients each have a budget
//! of their own.
//!
//! However much is relayed for clients, heartbeats, votes, commands and metrics are never refused for it.

use crate::auth_error::{AuthError, WINDOW_MS};
use std::collections::HashSet;

/// Paths of consensus begin with this.
pub const CONSENSUS: &str = "/peer/v2/raft/";

/// Path of the requests that a node relays for its clients.
pub const RELAYED: &str = "/peer/v1/calls";

/// Number of nonces that one generation of one budget holds (16 bytes each). Beyond it, requests are refused
/// rather than left unchecked. Heartbeats, votes and entries of 64 members use a tenth of it.
const NONCES_MAX: usize = 500_000;

/// The nonces of one node.
#[derive(Default)]
pub(crate) struct NonceBook {
    consensus: Nonces,
    relayed: Nonces,
    others: Nonces,
}

impl NonceBook {
    /// Notes the nonce of a request for `path`.
    pub(crate) fn admit(&mut self, path: &str, nonce: [u8; 16], now_ms: u64) -> Result<(), AuthError> {
        let budget = if path.starts_with(CONSENSUS) {
            &mut self.consensus
        } else if path == RELAYED {
            &mut self.relayed
        } else {
            &mut self.others
        };
        budget.admit(nonce, now_ms)
    }
}

/// Two generations of twice the window each, so that none is forgotten while its request would still be young
/// enough.
#[derive(Default)]
struct Nonces {
    current: HashSet<[u8; 16]>,
    previous: HashSet<[u8; 16]>,
    since_ms: u64,
}

impl Nonces {
    fn admit(&mut self, nonce: [u8; 16], now_ms: u64) -> Result<(), AuthError> {
        if now_ms.saturating_sub(self.since_ms) >= 2 * WINDOW_MS {
            self.previous = std::mem::take(&mut self.current);
            self.since_ms = now_ms;
        }
        if self.previous.contains(&nonce) || self.current.contains(&nonce) {
            return Err(AuthError::Replayed);
        }
        if self.current.len() >= NONCES_MAX {
            return Err(AuthError::Busy);
        }
        self.current.insert(nonce);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonce_is_remembered_for_as_long_as_its_request_is_young() {
        let mut nonces = Nonces::default();
        assert_eq!(nonces.admit([1; 16], 59_999), Ok(()));
        assert_eq!(nonces.admit([2; 16], 60_000), Ok(()));
        assert_eq!(nonces.admit([1; 16], 119_998), Err(AuthError::Replayed));
        assert_eq!(nonces.admit([3; 16], 120_000), Ok(()));
        assert_eq!(nonces.admit([2; 16], 120_001), Err(AuthError::Replayed));
        assert_eq!(nonces.admit([1; 16], 120_001), Ok(()));
    }

    #[test]
    fn the_requests_of_the_cluster_are_accepted_during_a_flood_of_relayed_ones() {
        let mut book = NonceBook::default();
        for n in 0..NONCES_MAX as u128 {
            assert_eq!(book.admit(RELAYED, n.to_be_bytes(), 0), Ok(()));
        }
        assert_eq!(book.admit(RELAYED, [255; 16], 0), Err(AuthError::Busy));
        for path in [CONSENSUS, "/peer/v2/other"] {
            assert_eq!(book.admit(path, [255; 16], 0), Ok(()), "{path}");
        }
    }

    #[test]
    fn a_heartbeat_is_accepted_during_a_flood_of_other_requests() {
        let mut book = NonceBook::default();
        for n in 0..NONCES_MAX as u128 {
            assert_eq!(book.admit("/peer/v2/other", n.to_be_bytes(), 0), Ok(()));
        }
        assert_eq!(book.admit("/peer/v2/other", [255; 16], 0), Err(AuthError::Busy));
        for path in ["append", "vote", "pre-vote"].map(|name| format!("{CONSENSUS}{name}")) {
            let nonce = [u8::try_from(path.len()).unwrap(); 16];
            assert_eq!(book.admit(&path, nonce, 0), Ok(()), "{path}");
            assert_eq!(book.admit(&path, nonce, 0), Err(AuthError::Replayed), "{path}");
        }
    }
}
