//! `requestState` of calls that wait on a node for responses of their client.
//!
//! It begins with the cluster and the node, so that any node knows where the call waits. A random id follows,
//! so other clients cannot guess it. It ends with an HMAC, so any node can refuse a made-up one. The node of
//! the call keeps the request and checks that the next one repeats it.

use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use erlmcp_peer::random;
use ring::hmac;

use super::RpcError;

/// No state of a node is longer, so no HMAC is computed over more.
const STATE_BYTES_MAX: usize = 128;

/// Makes the `requestState` of this node, and recognises those of its cluster.
#[derive(Clone, Debug)]
pub struct RequestStates {
    cluster: Arc<str>,
    node: u64,
    key: hmac::Key,
}

impl RequestStates {
    /// States of `node`; `secret` is one that only the nodes of its cluster have.
    #[must_use]
    pub fn new(secret: &[u8], node: u64) -> RequestStates {
        let digest = ring::digest::digest(&ring::digest::SHA256, secret);
        let cluster = data_encoding::HEXLOWER.encode(&digest.as_ref()[..8]);
        RequestStates { cluster: cluster.into(), node, key: hmac::Key::new(hmac::HMAC_SHA256, secret) }
    }

    /// A new one.
    #[must_use]
    pub fn mint(&self) -> String {
        let signed = format!("{}.{}.{}", self.cluster, self.node, random::hex::<20>());
        let tag = BASE64URL_NOPAD.encode(hmac::sign(&self.key, signed.as_bytes()).as_ref());
        format!("{signed}.{tag}")
    }

    /// The node on which the call of `state` waits; `None` unless a node of this cluster has made `state`.
    #[must_use]
    pub fn node_of(&self, state: &str) -> Option<u64> {
        let (signed, tag) = state.rsplit_once('.').filter(|_| state.len() <= STATE_BYTES_MAX)?;
        let (node, _) = signed.strip_prefix(&*self.cluster)?.strip_prefix('.')?.split_once('.')?;
        let tag = BASE64URL_NOPAD.decode(tag.as_bytes()).ok()?;
        hmac::verify(&self.key, signed.as_bytes(), &tag).ok()?;
        node.parse().ok()
    }

    /// Whether `state` begins like one of this cluster, but none of its nodes has made it.
    #[must_use]
    pub fn is_forged(&self, state: &str) -> bool {
        state.starts_with(&*self.cluster) && self.node_of(state).is_none()
    }

    /// The response to a request whose state names no call that waits for it, whatever the reason.
    #[must_use]
    pub fn refusal() -> RpcError {
        RpcError::invalid_params("requestState is not valid or has expired")
    }

    /// The node that makes them.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.node
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_of_the_cluster_knows_where_a_call_waits_and_others_do_not() {
        let (one, two) = (RequestStates::new(b"secret", 1), RequestStates::new(b"secret", 2));
        let state = two.mint();
        assert_eq!((one.node_of(&state), two.node_of(&state)), (Some(2), Some(2)));
        assert_ne!(state, two.mint());
        assert_eq!(RequestStates::new(b"other", 1).node_of(&state), None);
        for other in ["", ".", "state", &state[1..], &state[..17]] {
            assert_eq!(one.node_of(other), None, "{other}");
        }
    }

    #[test]
    fn a_state_with_any_change_after_its_prefix_is_forged_and_names_no_node() {
        let states = RequestStates::new(b"secret", u64::MAX);
        let state = states.mint();
        assert!(!states.is_forged(&state) && !states.is_forged("of an upstream"));
        for at in 16..state.len() {
            let other = if &state[at..=at] == "0" { "1" } else { "0" };
            for forged in [[&state[..at], other, &state[at + 1..]].concat(), state[..at].to_owned()] {
                assert!(states.is_forged(&forged) && states.node_of(&forged).is_none(), "{forged}");
            }
        }
    }
}
