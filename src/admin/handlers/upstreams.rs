//! `/cluster/upstreams`, `/cluster/tools` and `/cluster/reload`: the upstreams of this node, and the reload
//! that changes them.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};

use super::request::{AdminRefusal, AdminReply, AdminRequest, check_token};
use crate::admin::context::Admin;
use crate::admin::reload::ReloadMode;
use crate::api::{Reload, Reloaded, Tool, Upstream};

/// `GET /cluster/upstreams`: with the causes of failures, which may hold output of programs.
pub(crate) async fn show(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> AdminReply<Vec<Upstream>> {
    check_token(&admin, &headers)?;
    let nodes = admin.source.nodes();
    Ok(Json(admin.source.upstreams.health().into_iter().map(|one| nodes.complete(one)).collect()))
}

/// `GET /cluster/tools`: also the tools that are hidden from clients.
pub(crate) async fn tools(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> AdminReply<Vec<Tool>> {
    check_token(&admin, &headers)?;
    Ok(Json(admin.source.upstreams.tools()))
}

/// `POST /cluster/reload {"dry_run":bool}`: this node reads its configuration again.
pub(crate) async fn reload(
    State(admin): State<Arc<Admin>>,
    AdminRequest(Reload { dry_run }, from): AdminRequest<Reload>,
) -> AdminReply<Reloaded> {
    let refuse = |reason| AdminRefusal(StatusCode::CONFLICT, format!("nothing was changed: {reason}"));
    let mode = if dry_run { ReloadMode::DryRun } else { ReloadMode::Apply };
    let done = admin.reload.reload(mode).await.map(Json).map_err(refuse);
    if dry_run { done } else { from.log("reload the configuration", done) }
}
