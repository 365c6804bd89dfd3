//! The ways on which requests reach the admin routes, and what each may read without the admin token.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::context::Admin;
use super::handlers::request::{AdminRefusal, check_token};
use crate::auth::client_address::ClientAddress;

/// Where a request came in, if not on the port for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entrance {
    /// `admin.listen`.
    OperatorPort,
    /// `admin.sock`.
    Socket,
}

impl Entrance {
    /// `routes`, as they are served here.
    pub fn mark(self, routes: Router) -> Router {
        routes.layer(Extension(self))
    }
}

/// Lets a request for `/cluster/...` or `/metrics` pass, or refuses it. Actions check the token themselves.
pub(super) async fn guard(State(admin): State<Arc<Admin>>, request: Request, next: Next) -> Response {
    let entrance = request.extensions().get::<Entrance>().copied();
    // No page can reach the socket.
    if entrance != Some(Entrance::Socket)
        && let Err(foreign) = admin.host_check.check(request.uri(), request.headers())
    {
        admin.host_check.log_once(&foreign);
        return AdminRefusal(StatusCode::FORBIDDEN, foreign.to_string()).into_response();
    }
    let is_local = request.extensions().get::<ClientAddress>().is_some_and(|from| from.0.is_loopback());
    let is_free = match entrance {
        Some(Entrance::Socket) => false,
        _ if !admin.source.is_access_required => true,
        Some(Entrance::OperatorPort) => is_local || request.uri().path() == "/metrics",
        None => false,
    };
    if !is_free && let Err(refusal) = check_token(&admin, request.headers()) {
        return refusal.into_response();
    }
    next.run(request).await
}
