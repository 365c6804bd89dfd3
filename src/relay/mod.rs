//! Requests that only another node can serve, because the call that they continue waits there.

use std::time::Duration;

use erlmcp_peer::{PeerChannel, PeerClient, PeerError, Target, to_body};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admission::Forwards;
use crate::auth::ClientKey;
use crate::mcp::{Request, RequestStates, RpcError};

/// Path of these requests at the peer port.
pub const PATH: &str = erlmcp_peer::RELAYED;

/// Finds the address of a member by its id.
pub type Locate = Box<dyn Fn(u64) -> Option<Target> + Send + Sync>;

/// The route to the nodes on which calls wait.
pub struct Relay {
    states: RequestStates,
    client: PeerClient,
    locate: Locate,
    forwards: Forwards,
    /// The longest time for a response.
    longest: Duration,
}

impl Relay {
    /// From the node that makes `states`.
    #[must_use]
    pub fn new(
        states: RequestStates,
        client: PeerClient,
        locate: Locate,
        forwards: Forwards,
        longest: Duration,
    ) -> Relay {
        Relay { states, client, locate, forwards, longest }
    }

    /// The other node on which the call of `request` waits, if it is one. A forged state names none.
    #[must_use]
    pub fn target(&self, request: &Request) -> Option<u64> {
        let node = self.states.node_of(&request.params.text("requestState")?)?;
        (node != self.states.node()).then_some(node)
    }

    /// Sends `request` of `client` to `node`.
    ///
    /// # Errors
    /// -32602 if the node is lost, and the call with it; -32603 if it refuses or cannot be understood; a
    /// refusal if `client` is at a limit, after which the call still waits.
    pub async fn send<T: DeserializeOwned>(
        &self,
        node: u64,
        client: ClientKey,
        request: &(impl Serialize + Sync),
    ) -> Result<T, RpcError> {
        let target = (self.locate)(node).ok_or_else(RequestStates::refusal)?;
        let _in_flight = self.forwards.admit(client)?;
        let body = to_body(request);
        let send = || self.client.post(&target, PeerChannel::Relay, PATH, body.clone(), self.longest);
        let mut sent = send().await;
        if matches!(sent, Err(PeerError::Lost { .. })) {
            // The connection may have been older than the process there. No state is served twice.
            sent = send().await;
        }
        let broken = |reason: String| RpcError::internal(format!("node {node} has this call: {reason}"));
        let response = sent.map_err(|error| match error {
            PeerError::Unreachable { .. } | PeerError::Lost { .. } => RequestStates::refusal(),
            error => broken(error.to_string()),
        })?;
        serde_json::from_slice(&response).map_err(|error| broken(error.to_string()))
    }
}
