//! Calls that wait on this node while their clients respond at another one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use erlmcp_peer::{ClusterSecret, PeerRoutes, to_body};
use erlmcp_raft::ReplicaHandle;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::admission::Forwards;
use crate::config::{Http, ServiceConfig};
use crate::mcp::RequestStates;
use crate::pipeline::Pipeline;
use crate::relay::{self, Relay};

/// Bytes of a request beside those that the client has sent.
const REST_BYTES: usize = 4096;
/// Most bytes that one byte of a header takes in JSON.
const ESCAPED_BYTES: usize = 6;

/// The calls that wait on this node; a clone is the same.
#[derive(Clone)]
pub(crate) struct WaitingCalls {
    /// Names them.
    pub(crate) states: RequestStates,
    pipeline: Arc<OnceLock<Arc<Pipeline>>>,
}

impl WaitingCalls {
    /// None yet, on the node with this id.
    pub(crate) fn new(secret: &ClusterSecret, node_id: u64) -> WaitingCalls {
        let states = RequestStates::new(&secret.derive("waiting calls"), node_id);
        WaitingCalls { states, pipeline: Arc::default() }
    }

    /// The route to those on other nodes.
    pub(crate) fn relay(&self, replica: ReplicaHandle, config: &ServiceConfig) -> Relay {
        let (client, longest) = (replica.client.clone(), Duration::from_millis(config.http.request_max_ms));
        let locate = Box::new(move |node| replica.target(node));
        Relay::new(self.states.clone(), client, locate, Forwards::new(config), longest)
    }

    /// `routes` with the one on which responses to them arrive. They are served on the runtime of this call,
    /// away from the threads of Raft.
    pub(crate) fn routes(&self, routes: PeerRoutes, http: &Http) -> PeerRoutes {
        let (state, bytes_max) = (
            (self.pipeline.clone(), Handle::current()),
            http.body_bytes_max + ESCAPED_BYTES * http.header_bytes_max + REST_BYTES,
        );
        routes.post(relay::PATH, bytes_max, &state, |(pipeline, data), request| async move {
            // Without a response the call is lost.
            let Some(pipeline) = pipeline.get().cloned() else { return Ok(to_body(&None::<()>)) };
            // Given up if the other node gives up.
            let serving = AbortOnDropHandle::new(data.spawn(pipeline.receive_forwarded(request.read()?)));
            Ok(to_body(&serving.await.ok().flatten()))
        })
    }

    /// Lets `pipeline` serve them.
    pub(crate) fn serve(&self, pipeline: Arc<Pipeline>) {
        let _ = self.pipeline.set(pipeline);
    }
}
