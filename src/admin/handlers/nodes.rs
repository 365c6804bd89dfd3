//! Admin requests about members: drain, leadership transfer and removal. Any node takes them, and forwards
//! them to the leader.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::request::{AdminRefusal, AdminReply, AdminRequest, refusal};
use crate::admin::context::Admin;
use crate::api::{Drain, Drained, Remove, Removed, Transfer, Transferred};

/// `POST /cluster/drain {"node":N,"draining":true}`.
pub(crate) async fn drain(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<Drain>,
) -> AdminReply<Drained> {
    let done = admin.source.replica.set_draining(request.node, request.draining).await;
    let action = format!("{} node {}", if request.draining { "drain" } else { "undrain" }, request.node);
    from.log(&action, done.map_err(|error| refusal(&admin.source, &error)))?;
    Ok(Json(Drained { draining: request.draining, node: request.node }))
}

/// `POST /cluster/transfer {"to":N|null}`.
pub(crate) async fn transfer(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<Transfer>,
) -> AdminReply<Transferred> {
    let done = admin.source.replica.transfer_leader(request.to).await;
    let to = request.to.map_or("another node".to_owned(), |node| format!("node {node}"));
    let done = done.map_err(|error| refusal(&admin.source, &error));
    Ok(Json(Transferred { leader: from.log(&format!("transfer the leadership to {to}"), done)? }))
}

/// `POST /cluster/remove {"node":N,"dead":bool,"now":bool}`.
pub(crate) async fn remove(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<Remove>,
) -> AdminReply<Removed> {
    if request.now && !request.dead {
        return Err(AdminRefusal(StatusCode::BAD_REQUEST, "\"now\" needs \"dead\" as well".to_owned()));
    }
    let done = admin.source.replica.remove(request.node, request.dead, request.now).await;
    let flags = match (request.dead, request.now) {
        (true, true) => " (--dead --now)",
        (true, false) => " (--dead)",
        (false, _) => "",
    };
    let action = format!("remove node {}{flags}", request.node);
    from.log(&action, done.map_err(|error| refusal(&admin.source, &error)))?;
    Ok(Json(Removed { node: request.node, removed: true }))
}
