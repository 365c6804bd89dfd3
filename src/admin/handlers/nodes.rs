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
    tracing::info!(
        node = request.node,
        draining = request.draining,
        done = done.is_ok(),
        from,
        "operator changed draining"
    );
    done.map_err(|error| refusal(&admin.source, &error))?;
    Ok(Json(Drained { draining: request.draining, node: request.node }))
}

/// `POST /cluster/transfer {"to":N|null}`.
pub(crate) async fn transfer(
    State(admin): State<Arc<Admin>>,
    AdminRequest(request, from): AdminRequest<Transfer>,
) -> AdminReply<Transferred> {
    let done = admin.source.replica.transfer_leader(request.to).await;
    tracing::info!(to = request.to, done = done.is_ok(), from, "operator moved the leadership");
    Ok(Json(Transferred { leader: done.map_err(|error| refusal(&admin.source, &error))? }))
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
    tracing::info!(
        node = request.node,
        dead = request.dead,
        now = request.now,
        done = done.is_ok(),
        from,
        "operator removed a node"
    );
    done.map_err(|error| refusal(&admin.source, &error))?;
    Ok(Json(Removed { node: request.node, removed: true }))
}
