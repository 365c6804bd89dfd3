//! The routes: health, the cluster, operator actions.

use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use serde::Serialize;

use super::cluster_metrics::Nodes;
use super::context::Admin;
use super::entrance;
use super::handlers::{access, budget, keys, limits, nodes, quota, upstreams};
use super::health::NotReady;
use super::state::NodeState;
use crate::api::{Members, Status};
use crate::telemetry::metrics::{Format, Group};

const OF_MEMBERS: &[Group] = &[Group::Cluster, Group::Store, Group::Process];
const OF_LATENCY: &[Group] = &[Group::Latency, Group::Upstreams, Group::Tools];

/// Paths with their handlers.
pub type AdminRoutes = Router;

impl Admin {
    /// The routes, to be merged with those for clients.
    pub fn routes(self) -> Router {
        let admin = Arc::new(self);
        let cluster = Router::new()
            .route("/cluster/status", get(status))
            .route("/cluster/members", page(|_, nodes| Members { members: nodes.members() }, OF_MEMBERS))
            .route("/cluster/connections", page(NodeState::connections, &[Group::Connections]))
            .route("/cluster/throughput", page(|state, _| state.throughput(), &[Group::Messages]))
            .route("/cluster/latency", page(|state, _| state.latency(), OF_LATENCY))
            .route("/metrics", get(metrics))
            .route("/cluster/quota", get(quota::show).post(quota::set))
            .route("/cluster/budget", get(budget::show).post(budget::set))
            .route("/cluster/limits", get(limits::show).post(limits::unblock))
            .route("/cluster/keys", get(keys::list).post(keys::add))
            .route("/cluster/keys/remove", post(keys::remove))
            .route("/cluster/access", get(access::show).post(access::apply))
            .route("/cluster/access/explain", post(access::explain))
            .route("/cluster/upstreams", get(upstreams::show))
            .route("/cluster/tools", get(upstreams::tools))
            .route("/cluster/reload", post(upstreams::reload))
            .route("/cluster/drain", post(nodes::drain))
            .route("/cluster/transfer", post(nodes::transfer))
            .route("/cluster/remove", post(nodes::remove))
            .layer(from_fn_with_state(admin.clone(), entrance::guard));
        // Health checks come from any orchestrator, with any host name.
        Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
            .route("/health", get(ready))
            .merge(cluster)
            .with_state(admin)
    }
}

async fn status(State(admin): State<Arc<Admin>>) -> Json<Status> {
    Json(admin.source.status())
}

/// Responds with what `here` makes, and with the metrics in `groups` of all nodes.
fn page<T: Serialize + 'static>(
    here: fn(&NodeState, &Nodes) -> T,
    groups: &'static [Group],
) -> MethodRouter<Arc<Admin>> {
    get(move |State(admin): State<Arc<Admin>>| async move {
        let nodes = admin.source.nodes();
        nodes.beside(here(&admin.source, &nodes), groups)
    })
}

/// Metrics of this node for Prometheus, which adds nodes itself.
async fn metrics(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> Response {
    let accepted =
        headers.get(header::ACCEPT).and_then(|accepted| accepted.to_str().ok()).unwrap_or_default();
    let is_open = accepted.contains("application/openmetrics-text");
    let format = if is_open { Format::OpenMetrics } else { Format::Prometheus };
    let text = format.write(admin.source.measured(&admin.source.replica.status()));
    ([(header::CONTENT_TYPE, format.content_type())], text).into_response()
}

/// 200 if new clients may come, with the upstreams that are still starting; otherwise 503 with every reason.
/// With `?drain=404` the status is 404 while the node drains or stops: the load balancer then keeps the
/// sessions of the node and sends no new clients.
async fn ready(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    let reasons = admin.source.not_ready_because();
    if reasons.is_empty() {
        let starting = admin.source.upstreams.untried();
        let starting = starting.iter().map(|name| format!("- upstream {name} is still starting\n"));
        return (StatusCode::OK, format!("ready\n{}", starting.collect::<String>())).into_response();
    }
    let lines: String = reasons.iter().map(|reason| format!("- {reason}\n")).collect();
    let tells_drain = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "drain=404"));
    let status = match reasons.iter().any(NotReady::is_leaving) {
        true if tells_drain => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("not ready\n{lines}")).into_response()
}
