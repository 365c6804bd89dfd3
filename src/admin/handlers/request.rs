//! What all admin requests share: the token check, the bounded body, the write to the ledger, and refusals.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use erlmcp_ledger::{Command, Ledger};
use erlmcp_raft::{AdminError, ReplicaHandle};
use serde::de::DeserializeOwned;
use tracing::field::display;

use crate::admin::context::Admin;
use crate::admin::state::NodeState;
use crate::api::ErrorBody;
use crate::auth::client_address::ClientAddress;

/// The longest wait for each command, and then for this node to apply it: three of them are within the time
/// that the command line waits for an action.
const STEP_TIME: Duration = Duration::from_secs(5);

/// Most admin requests are a few numbers.
const BODY_BYTES: usize = 4096;

/// Time for the body of an admin request.
const BODY_TIME: Duration = Duration::from_secs(5);

/// The response to an operator.
pub(crate) type AdminReply<T> = Result<Json<T>, AdminRefusal>;

/// Status and reason of a request that was not carried out.
pub(crate) struct AdminRefusal(pub(crate) StatusCode, pub(crate) String);

impl IntoResponse for AdminRefusal {
    fn into_response(self) -> Response {
        let challenge = (self.0 == StatusCode::UNAUTHORIZED).then_some([("www-authenticate", "Bearer")]);
        (self.0, challenge, Json(ErrorBody::new(&self.1))).into_response()
    }
}

/// # Errors
/// The refusal of a request without the admin token.
pub(crate) fn check_token(admin: &Admin, headers: &HeaderMap) -> Result<(), AdminRefusal> {
    if admin.token.admits(headers) {
        return Ok(());
    }
    let reason = "admin token required: Authorization: Bearer <token>";
    Err(AdminRefusal(StatusCode::UNAUTHORIZED, reason.to_owned()))
}

/// The parsed request, if the token is right. The token is checked before the body is read, and the body has
/// a time limit, so clients without the token cannot make the node wait.
pub(crate) struct AdminRequest<T, const BODY_BYTES_MAX: usize = BODY_BYTES>(pub(crate) T, pub(crate) Sender);

/// The address from which an admin request came; `None` for the operator's socket.
pub(crate) struct Sender(Option<IpAddr>);

impl Sender {
    /// Logs whether `action`, such as "remove node 2", was carried out, and returns `outcome`.
    pub(super) fn log<T>(self, action: &str, outcome: Result<T, AdminRefusal>) -> Result<T, AdminRefusal> {
        let from = self.0.map(display);
        match &outcome {
            Ok(_) => tracing::info!(from, "admin request completed: {action}"),
            Err(AdminRefusal(_, reason)) => tracing::warn!(from, "could not {action}: {reason}"),
        }
        outcome
    }
}

impl<T: DeserializeOwned, const BODY_BYTES_MAX: usize> FromRequest<Arc<Admin>>
    for AdminRequest<T, BODY_BYTES_MAX>
{
    type Rejection = AdminRefusal;

    async fn from_request(request: Request, admin: &Arc<Admin>) -> Result<Self, AdminRefusal> {
        check_token(admin, request.headers())?;
        let from = Sender(request.extensions().get::<ClientAddress>().map(|client| client.0));
        let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX);
        let body = match tokio::time::timeout(BODY_TIME, body).await {
            Ok(Ok(body)) => body,
            Ok(Err(_)) => {
                let reason = format!("the request body is incomplete or longer than {BODY_BYTES_MAX} bytes");
                return Err(AdminRefusal(StatusCode::PAYLOAD_TOO_LARGE, reason));
            }
            Err(_) => {
                let reason = format!("the request body did not arrive within {} s", BODY_TIME.as_secs());
                return Err(AdminRefusal(StatusCode::REQUEST_TIMEOUT, reason));
            }
        };
        let admin_request =
            serde_json::from_slice(&body).map(|admin_request| AdminRequest(admin_request, from));
        admin_request.map_err(|error| AdminRefusal(StatusCode::BAD_REQUEST, format!("body: {error}")))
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
pub(crate) fn unavailable(source: &NodeState, reason: &str) -> AdminRefusal {
    let problems = source.problems(&source.replica.status());
    let causes =
        if problems.is_empty() { String::new() } else { format!(". Problems: {}", problems.join("; ")) };
    AdminRefusal(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}{causes}"))
}

/// The ledger once this node has applied the entry `index`. `command` shows it later.
///
/// # Errors
/// The response for an operator if that takes too long.
pub(crate) async fn wait_applied(
    source: &NodeState,
    index: u64,
    command: &str,
) -> Result<Arc<Ledger>, AdminRefusal> {
    let mut views = source.replica.views();
    let applied = views.wait_for(|view| view.applied >= index);
    match tokio::time::timeout(STEP_TIME, applied).await {
        Ok(Ok(view)) => Ok(view.ledger.clone()),
        Ok(Err(_)) | Err(_) => {
            let reason = format!(
                "the change was made (log entry {index}), but this node has not applied it within {} ms; \
                 check with: erlmcp-node {command}",
                STEP_TIME.as_millis()
            );
            Err(unavailable(source, &reason))
        }
    }
}

/// The ledger once the clients of this node are served under the keys and roles of the entry `index`.
///
/// # Errors
/// Those of [`wait_applied`].
pub(crate) async fn wait_in_effect(
    admin: &Admin,
    index: u64,
    command: &str,
) -> Result<Arc<Ledger>, AdminRefusal> {
    let ledger = wait_applied(&admin.source, index, command).await?;
    let mut snapshots = admin.snapshots.clone();
    // The change is made, whatever happens here.
    let _ = tokio::time::timeout(STEP_TIME, snapshots.wait_for(|now| now.access.applied() >= index)).await;
    Ok(ledger)
}

/// Puts one command to the ledger and returns its log index.
pub(crate) async fn put(replica: &ReplicaHandle, command: Command) -> Result<u64, AdminError> {
    let written = replica.propose_within(command, STEP_TIME).await?;
    written.receipt.into_result()?;
    Ok(written.index)
}
