//! Operator actions: drain, hand over, remove. Any node takes them and passes them to the leader.
//! The order that sets the limit is in `quota_order`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use erlmcp_raft::AdminError;
use serde::de::DeserializeOwned;
use tracing::field::{DisplayValue, display};

use crate::admin::routes::Admin;
use crate::admin::socket::ByOwner;
use crate::admin::state::NodeState;
use crate::api::{
    Complaint, Drain, Drained, LimitsReport, Reload, Reloaded, Remove, Removed, Transfer, Transferred,
    Unblock, Upstream,
};
use crate::auth::client_address::ClientAddress;

/// An order is a few numbers.
const ORDER_BYTES_MAX: usize = 4096;

/// Time for the body of an order.
const ORDER_TIME: Duration = Duration::from_secs(5);

/// The answer to an operator.
pub(crate) type AdminReply<T> = Result<Json<T>, AdminRefusal>;

/// Status and reason of a request that was not carried out.
pub(crate) struct AdminRefusal(pub(crate) StatusCode, pub(crate) String);

impl IntoResponse for AdminRefusal {
    fn into_response(self) -> Response {
        let challenge = (self.0 == StatusCode::UNAUTHORIZED).then_some([("www-authenticate", "Bearer")]);
        (self.0, challenge, Json(Complaint::new(&self.1))).into_response()
    }
}

/// `POST /cluster/drain {"node":N,"draining":true}`.
pub(crate) async fn drain(
    State(admin): State<Arc<Admin>>,
    Order(order, from): Order<Drain>,
) -> AdminReply<Drained> {
    let done = admin.source.replica.set_draining(order.node, order.draining).await;
    tracing::info!(
        node = order.node,
        draining = order.draining,
        done = done.is_ok(),
        from,
        "operator changed draining"
    );
    done.map_err(|error| refusal(&admin.source, &error))?;
    Ok(Json(Drained { draining: order.draining, node: order.node }))
}

/// `POST /cluster/transfer {"to":N|null}`.
pub(crate) async fn transfer(
    State(admin): State<Arc<Admin>>,
    Order(order, from): Order<Transfer>,
) -> AdminReply<Transferred> {
    let done = admin.source.replica.transfer_leader(order.to).await;
    tracing::info!(to = order.to, done = done.is_ok(), from, "operator moved the leadership");
    Ok(Json(Transferred { leader: done.map_err(|error| refusal(&admin.source, &error))? }))
}

/// `POST /cluster/remove {"node":N,"dead":bool,"now":bool}`.
pub(crate) async fn remove(
    State(admin): State<Arc<Admin>>,
    Order(order, from): Order<Remove>,
) -> AdminReply<Removed> {
    if order.now && !order.dead {
        return Err(AdminRefusal(StatusCode::BAD_REQUEST, "\"now\" needs \"dead\" as well".to_owned()));
    }
    let done = admin.source.replica.remove(order.node, order.dead, order.now).await;
    tracing::info!(
        node = order.node,
        dead = order.dead,
        now = order.now,
        done = done.is_ok(),
        from,
        "operator removed a node"
    );
    done.map_err(|error| refusal(&admin.source, &error))?;
    Ok(Json(Removed { node: order.node, removed: true }))
}

/// `POST /cluster/reload {"dry_run":bool}`: this node reads its configuration again.
pub(crate) async fn reload(
    State(admin): State<Arc<Admin>>,
    Order(Reload { dry_run }, from): Order<Reload>,
) -> AdminReply<Reloaded> {
    let done = (admin.reload)(dry_run);
    if !dry_run {
        tracing::info!(done = done.is_ok(), from, "operator reloaded the configuration");
    }
    done.map(Json).map_err(|why| AdminRefusal(StatusCode::CONFLICT, format!("nothing was changed: {why}")))
}

/// `GET /cluster/limits`: addresses that this node has refused or blocked for their rates.
pub(crate) async fn limits(State(admin): State<Arc<Admin>>) -> Json<LimitsReport> {
    Json(admin.rates.as_ref().map(|rates| rates.report()).unwrap_or_default())
}

/// `POST /cluster/limits {"unblock":ADDRESS}`.
pub(crate) async fn unblock(
    State(admin): State<Arc<Admin>>,
    Order(Unblock { unblock }, from): Order<Unblock>,
) -> AdminReply<Unblock> {
    let Ok(blocked) = unblock.parse() else {
        return Err(AdminRefusal(StatusCode::BAD_REQUEST, format!("{unblock:?} is not an IP address")));
    };
    let done = admin.rates.as_ref().is_some_and(|rates| rates.unblock(blocked));
    tracing::info!(%blocked, done, from, "operator unblocked an address");
    if done {
        Ok(Json(Unblock { unblock }))
    } else {
        Err(AdminRefusal(StatusCode::CONFLICT, format!("{blocked} is not blocked on this node")))
    }
}

/// `GET /cluster/upstreams`: with the causes of failures, which may hold output of programs.
pub(crate) async fn upstreams(
    State(admin): State<Arc<Admin>>,
    owner: Option<Extension<ByOwner>>,
    headers: HeaderMap,
) -> AdminReply<Vec<Upstream>> {
    check_token(&admin, &headers, owner.is_some())?;
    let nodes = admin.source.nodes();
    Ok(Json(admin.source.upstreams.health().into_iter().map(|one| nodes.complete(one)).collect()))
}

/// # Errors
/// The refusal of a request without the admin token, unless it came through the operator's socket.
fn check_token(admin: &Admin, headers: &HeaderMap, is_owner: bool) -> Result<(), AdminRefusal> {
    if is_owner || admin.token.admits(headers) {
        return Ok(());
    }
    let why = "admin token required: Authorization: Bearer <token>";
    Err(AdminRefusal(StatusCode::UNAUTHORIZED, why.to_owned()))
}

/// The parsed order, if the token is right. The token is checked before the body is read, and the body has a
/// time limit, so clients without the token cannot make the node wait.
/// The second field is the sender's address, for the log.
pub(crate) struct Order<T>(pub(crate) T, pub(crate) Option<DisplayValue<IpAddr>>);

impl<T: DeserializeOwned> FromRequest<Arc<Admin>> for Order<T> {
    type Rejection = AdminRefusal;

    async fn from_request(request: Request, admin: &Arc<Admin>) -> Result<Order<T>, AdminRefusal> {
        let is_owner = request.extensions().get::<ByOwner>().is_some();
        check_token(admin, request.headers(), is_owner)?;
        let from = request.extensions().get::<ClientAddress>().map(|client| display(client.0));
        let body = axum::body::to_bytes(request.into_body(), ORDER_BYTES_MAX);
        let body = match tokio::time::timeout(ORDER_TIME, body).await {
            Ok(Ok(body)) => body,
            Ok(Err(_)) => {
                let why = format!("the request body is incomplete or longer than {ORDER_BYTES_MAX} bytes");
                return Err(AdminRefusal(StatusCode::PAYLOAD_TOO_LARGE, why));
            }
            Err(_) => {
                let why = format!("the request body did not arrive within {} s", ORDER_TIME.as_secs());
                return Err(AdminRefusal(StatusCode::REQUEST_TIMEOUT, why));
            }
        };
        let order = serde_json::from_slice(&body).map(|order| Order(order, from));
        order.map_err(|error| AdminRefusal(StatusCode::BAD_REQUEST, format!("body: {error}")))
    }
}

/// Status 409 if the cluster refused, 503 if it could not decide.
pub(crate) fn refusal(source: &NodeState, error: &AdminError) -> AdminRefusal {
    match error {
        AdminError::Refused { .. } | AdminError::NotAVoter { .. } => {
            AdminRefusal(StatusCode::CONFLICT, error.to_string())
        }
        _ => unavailable(source, &error.to_string()),
    }
}

/// The cluster did not do it; with the known problems, which may be the cause.
pub(crate) fn unavailable(source: &NodeState, why: &str) -> AdminRefusal {
    let problems = source.problems(&source.replica.status());
    let causes =
        if problems.is_empty() { String::new() } else { format!(". Problems: {}", problems.join("; ")) };
    AdminRefusal(StatusCode::SERVICE_UNAVAILABLE, format!("{why}{causes}"))
}
