//! Connects the pipeline with the peer port: requests that this node forwards, and those that it serves for
//! other nodes.

use std::sync::Arc;
use std::time::Duration;

use erlmcp_peer::{ClusterSecret, PeerClient, PeerRoutes, StreamPool, StreamService};
use erlmcp_raft::ReplicaHandle;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio_util::task::TaskTracker;

use crate::config::Sections;
use crate::mcp::RequestStates;
use crate::pipeline::{COPIES_BYTES_MAX, Homes};
use crate::session::SessionIds;
use crate::transport::HttpService;

/// Bytes of a request beside those that the client has sent.
const REST_BYTES: usize = 4096;
/// Most bytes that one byte of a header takes in JSON.
const ESCAPED_BYTES: usize = 6;

/// This node as a home; a clone is the same.
#[derive(Clone)]
pub(crate) struct Forwarding {
    /// Name its suspended calls.
    pub(crate) states: RequestStates,
    /// Name its sessions.
    pub(crate) session_ids: SessionIds,
    service: Arc<SetOnce<Arc<HttpService>>>,
    serving: TaskTracker,
}

impl Forwarding {
    /// For the node with this id. Requests wait for [`Forwarding::serve`].
    pub(crate) fn new(secret: &ClusterSecret, node_id: u64) -> Forwarding {
        Forwarding {
            states: RequestStates::new(&secret.derive("waiting calls"), node_id),
            session_ids: SessionIds::new(&secret.derive("session ids"), node_id),
            service: Arc::default(),
            serving: TaskTracker::new(),
        }
    }

    /// The connections on which this node forwards.
    pub(crate) fn pool(client: &PeerClient, config: &Sections) -> StreamPool {
        StreamPool::new(
            client,
            config.peer.pool_connections,
            Duration::from_millis(config.peer.ping_timeout_ms),
        )
    }

    /// The other members, over `pool`.
    pub(crate) fn homes(&self, replica: ReplicaHandle, pool: StreamPool) -> Homes {
        Homes { states: self.states.clone(), pool, target: Box::new(move |node| replica.target(node)) }
    }

    /// `routes` with the requests of other nodes, which are served on the runtime of this call.
    pub(crate) fn routes(&self, routes: PeerRoutes, config: &Sections) -> PeerRoutes {
        let (service, serving) = (self.service.clone(), self.serving.clone());
        routes.streams(StreamService {
            runtime: Handle::current(),
            ping_time: Duration::from_millis(config.peer.ping_timeout_ms),
            bytes_max: COPIES_BYTES_MAX
                .max(config.http.body_bytes_max + ESCAPED_BYTES * config.http.header_bytes_max + REST_BYTES),
            serve: Arc::new(move |request, writer| {
                let (service, serving) = (service.clone(), serving.token());
                Box::pin(async move {
                    service.wait().await.serve_forwarded(request, writer).await;
                    drop(serving);
                })
            }),
        })
    }

    /// Lets `service` serve them.
    pub(crate) fn serve(&self, service: Arc<HttpService>) {
        let _ = self.service.set(service);
    }

    /// Resolves when no request of another node is being served.
    pub(crate) async fn served(&self) {
        self.serving.close();
        self.serving.wait().await;
    }
}
