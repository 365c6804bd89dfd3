//! Operator actions: drain, hand over, remove. Any node takes them and passes them to the leader.
//! The order that sets the limit is in `quota_order`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::routes::Admin;
use super::socket::ByOwner;
use super::status::StatusSource;
use crate::api::{
    Complaint, Drain, Drained, LimitsReport, Reload, Remove, Removed, Transfer, Transferred, Unblock,
};
use crate::client_address::ClientAddress;
use erlmcp_raft::AdminError;

/// An order is a few numbers.
const ORDER_BYTES_MAX: usize = 4096;

/// Time for the body of an order.
const ORDER_TIME: Duration = Duration::from_secs(5);

/// Address that sent the order, as the listener found it.
pub(super) type Sender = Option<Extension<ClientAddress>>;

/// `POST /cluster/drain {"node":N,"draining":true}`.
pub(super) async fn drain(
    State(admin): State<Arc<Admin>>,
    sender: Sender,
    Order(order): Order<Drain>,
) -> Response {
    let done = admin.source.replica.set_draining(order.node, order.draining).await;
    tracing::info!(
        node = order.node,
        draining = order.draining,
        done = done.is_ok(),
        from = address(sender),
        "operator changed draining"
    );
    answer(&admin.source, done.map(|()| Drained { draining: order.draining, node: order.node }))
}

/// `POST /cluster/transfer {"to":N|null}`.
pub(super) async fn transfer(
    State(admin): State<Arc<Admin>>,
    sender: Sender,
    Order(order): Order<Transfer>,
) -> Response {
    let done = admin.source.replica.transfer_leader(order.to).await;
    tracing::info!(
        to = order.to,
        done = done.is_ok(),
        from = address(sender),
        "operator moved the leadership"
    );
    answer(&admin.source, done.map(|leader| Transferred { leader }))
}

/// `POST /cluster/remove {"node":N,"dead":bool,"now":bool}`.
pub(super) async fn remove(
    State(admin): State<Arc<Admin>>,
    sender: Sender,
    Order(order): Order<Remove>,
) -> Response {
    if order.now && !order.dead {
        let why = "\"now\" needs \"dead\" as well";
        return refuse(StatusCode::BAD_REQUEST, why);
    }
    let done = admin.source.replica.remove(order.node, order.dead, order.now).await;
    tracing::info!(
        node = order.node,
        dead = order.dead,
        now = order.now,
        done = done.is_ok(),
        from = address(sender),
        "operator removed a node"
    );
    answer(&admin.source, done.map(|()| Removed { node: order.node, removed: true }))
}

/// `POST /cluster/reload {"dry_run":bool}`: this node reads its configuration again.
pub(super) async fn reload(
    State(admin): State<Arc<Admin>>,
    sender: Sender,
    Order(Reload { dry_run }): Order<Reload>,
) -> Response {
    let done = (admin.reload)(dry_run);
    if !dry_run {
        tracing::info!(done = done.is_ok(), from = address(sender), "operator reloaded the configuration");
    }
    match done {
        Ok(changes) => Json(changes).into_response(),
        Err(why) => refuse(StatusCode::CONFLICT, &format!("nothing was changed: {why}")),
    }
}

/// `GET /cluster/limits`: addresses that this node has refused or blocked for their rates.
pub(super) async fn limits(State(admin): State<Arc<Admin>>) -> Json<LimitsReport> {
    Json(admin.rates.as_ref().map(|rates| rates.report()).unwrap_or_default())
}

/// `POST /cluster/limits {"unblock":ADDRESS}`.
pub(super) async fn unblock(
    State(admin): State<Arc<Admin>>,
    sender: Sender,
    Order(Unblock { unblock }): Order<Unblock>,
) -> Response {
    let Ok(blocked) = unblock.parse() else {
        return refuse(StatusCode::BAD_REQUEST, &format!("{unblock:?} is not an IP address"));
    };
    let done = admin.rates.as_ref().is_some_and(|rates| rates.unblock(blocked));
    tracing::info!(%blocked, done, from = address(sender), "operator unblocked an address");
    if done {
        Json(Unblock { unblock }).into_response()
    } else {
        refuse(StatusCode::CONFLICT, &format!("{blocked} is not blocked on this node"))
    }
}

/// `GET /cluster/upstreams`: with the causes of failures, which may hold output of programs.
pub(super) async fn upstreams(
    State(admin): State<Arc<Admin>>,
    owner: Option<Extension<ByOwner>>,
    headers: HeaderMap,
) -> Response {
    match check_token(&admin, &headers, owner.is_some()) {
        Ok(()) => {
            let nodes = admin.source.nodes();
            let all = admin.source.upstreams.health().into_iter().map(|one| nodes.complete(one));
            Json(all.collect::<Vec<_>>()).into_response()
        }
        Err(refused) => *refused,
    }
}

/// # Errors
/// The refusal of a request without the admin token, unless it came through the operator's socket.
fn check_token(admin: &Admin, headers: &HeaderMap, is_owner: bool) -> Result<(), Box<Response>> {
    if is_owner || admin.token.admits(headers) {
        return Ok(());
    }
    let why = "admin token required: Authorization: Bearer <token>";
    let mut refused = refuse(StatusCode::UNAUTHORIZED, why);
    refused.headers_mut().insert("www-authenticate", HeaderValue::from_static("Bearer"));
    Err(Box::new(refused))
}

/// For the log, so that an order can be traced to its sender.
pub(super) fn address(sender: Sender) -> Option<impl tracing::Value> {
    sender.map(|Extension(client)| tracing::field::display(client.0))
}

/// The parsed order, if the token is right. The token is checked before the body is read, and the body has a
/// time limit, so clients without the token cannot make the node wait.
pub(super) struct Order<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<Arc<Admin>> for Order<T> {
    type Rejection = Response;

    async fn from_request(request: Request, admin: &Arc<Admin>) -> Result<Order<T>, Response> {
        let is_owner = request.extensions().get::<ByOwner>().is_some();
        check_token(admin, request.headers(), is_owner).map_err(|refused| *refused)?;
        let body = axum::body::to_bytes(request.into_body(), ORDER_BYTES_MAX);
        let body = match tokio::time::timeout(ORDER_TIME, body).await {
            Ok(Ok(body)) => body,
            Ok(Err(_)) => {
                let why = format!("the request body is incomplete or longer than {ORDER_BYTES_MAX} bytes");
                return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, &why));
            }
            Err(_) => {
                let why = format!("the request body did not arrive within {} s", ORDER_TIME.as_secs());
                return Err(refuse(StatusCode::REQUEST_TIMEOUT, &why));
            }
        };
        let order = serde_json::from_slice(&body);
        order.map(Order).map_err(|error| refuse(StatusCode::BAD_REQUEST, &format!("body: {error}")))
    }
}

pub(super) fn answer<T: Serialize>(source: &StatusSource, done: Result<T, AdminError>) -> Response {
    match done {
        Ok(value) => Json(value).into_response(),
        Err(error @ (AdminError::Refused { .. } | AdminError::NotAVoter { .. })) => {
            refuse(StatusCode::CONFLICT, &error.to_string())
        }
        Err(error) => unavailable(source, &error.to_string()),
    }
}

/// The cluster did not do it; with the known problems, which may be the cause.
pub(super) fn unavailable(source: &StatusSource, why: &str) -> Response {
    let problems = source.problems(&source.replica.status());
    let causes =
        if problems.is_empty() { String::new() } else { format!(". Problems: {}", problems.join("; ")) };
    refuse(StatusCode::SERVICE_UNAVAILABLE, &format!("{why}{causes}"))
}

pub(super) fn refuse(status: StatusCode, why: &str) -> Response {
    (status, Json(Complaint::new(why))).into_response()
}
