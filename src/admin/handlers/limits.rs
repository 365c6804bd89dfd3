//! `/cluster/limits`: the addresses that this node has refused or blocked for their rates.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};

use super::request::{AdminRefusal, AdminReply, AdminRequest, check_token};
use crate::admin::context::Admin;
use crate::api::{LimitsReport, Unblock};

/// `GET /cluster/limits`: addresses that this node has refused or blocked for their rates.
pub(crate) async fn show(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> AdminReply<LimitsReport> {
    check_token(&admin, &headers)?;
    Ok(Json(admin.rates.get().map(|rates| rates.report()).unwrap_or_default()))
}

/// `POST /cluster/limits {"unblock":ADDRESS}`.
pub(crate) async fn unblock(
    State(admin): State<Arc<Admin>>,
    AdminRequest(Unblock { unblock }, from): AdminRequest<Unblock>,
) -> AdminReply<Unblock> {
    let Ok(blocked) = unblock.parse() else {
        return Err(AdminRefusal(StatusCode::BAD_REQUEST, format!("{unblock:?} is not an IP address")));
    };
    let done = match admin.rates.get().is_some_and(|rates| rates.unblock(blocked)) {
        true => Ok(Json(Unblock { unblock })),
        false => Err(AdminRefusal(StatusCode::CONFLICT, format!("{blocked} is not blocked on this node"))),
    };
    from.log(&format!("unblock {blocked}"), done)
}
