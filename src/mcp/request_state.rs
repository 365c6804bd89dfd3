//! `requestState` of calls that wait on a node for responses of their client.
//!
//! It begins with the cluster and the node, so that any node knows where the call waits. The rest is random,
//! so other clients cannot guess it. The node keeps the request and checks that the next one repeats it.

use std::sync::Arc;

use erlmcp_peer::random;

use super::RpcError;

/// Makes the `requestState` of this node, and recognises those of its cluster.
#[derive(Clone, Debug)]
pub struct RequestStates {
    cluster: Arc<str>,
    node: u64,
}

impl RequestStates {
    /// States of `node`; `secret` is one that only the nodes of its cluster have.
    #[must_use]
    pub fn new(secret: &[u8], node: u64) -> RequestStates {
        let digest = ring::digest::digest(&ring::digest::SHA256, secret);
        let cluster = data_encoding::HEXLOWER.encode(&digest.as_ref()[..8]);
        RequestStates { cluster: cluster.into(), node }
    }

    /// A new one.
    #[must_use]
    pub fn mint(&self) -> String {
        format!("{}.{}.{}", self.cluster, self.node, random::hex::<20>())
    }

    /// The node on which the call of `state` waits; `None` if it is not a state of this cluster.
    #[must_use]
    pub fn node_of(&self, state: &str) -> Option<u64> {
        let (node, _) = state.strip_prefix(&*self.cluster)?.strip_prefix('.')?.split_once('.')?;
        node.parse().ok()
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
}
