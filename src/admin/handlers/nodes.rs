//! Admin requests about members: drain, leadership transfer and removal. Any node takes them, and forwards them
//! to the leader.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::request::{AdminRefusal, AdminReply, Order, refusal};
use crate::admin::context::Admin;
use crate::api::{Drain, Drained, Remove, Removed, Transfer, Transferred};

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
