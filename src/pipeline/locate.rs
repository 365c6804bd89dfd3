//! The phase `locate`: the node that serves a message, and its session there.

use std::sync::Arc;

use super::context::Inbound;
use super::parse::Parsed;
use super::{Pipeline, Rejected, RequestContext};
use crate::mcp::{Era, Message, Method, RpcError, code};
use crate::session::Session;
use crate::util::clock;

/// Where a message is served.
pub(super) enum Location {
    /// On this node, and in this session if it belongs to one.
    Here(Option<Arc<Session>>),
    /// On the node with this id, where the call waits that it continues.
    Remote(u64),
}

impl Pipeline {
    /// Finds the state that `parsed` needs.
    ///
    /// # Errors
    /// Those of [`Pipeline::session`].
    pub(super) fn locate(&self, parsed: &Parsed, from: &Inbound<'_>) -> Result<Location, Rejected> {
        if parsed.era() == Era::Modern {
            let relay = self.relay.as_ref().filter(|_| !from.is_forwarded);
            let call = parsed.request().filter(|request| request.method.reaches_provider());
            let node = relay.zip(call).and_then(|(relay, request)| relay.target(request));
            return Ok(node.map_or(Location::Here(None), Location::Remote));
        }
        // On a connection that stays open, a ping may precede the session, and a modern call needs none.
        let is_before_session = !from.context.has_headers() && from.context.session_id.is_none();
        let needs_none = match &parsed.message {
            Message::Request(request) => {
                request.method == Method::Initialize || is_before_session && request.method == Method::Ping
            }
            Message::Notification(notification) => is_before_session && notification.cancelled().is_some(),
            Message::Response(_) => false,
        };
        let session = (!needs_none).then(|| self.session(from.context)).transpose();
        session.map(Location::Here).map_err(|error| parsed.reject(error))
    }

    /// The live session that the sender names.
    ///
    /// # Errors
    /// 400 without a session id; 404 if the session does not exist (any more) or belongs to another client.
    pub(super) fn session(&self, from: &RequestContext) -> Result<Arc<Session>, RpcError> {
        let Some(id) = &from.session_id else {
            let text = match from.has_headers() {
                true => "Mcp-Session-Id is missing; send initialize first",
                false => "this connection has no session; send initialize first",
            };
            return Err(RpcError::invalid_request(text));
        };
        self.sessions.find(id, &from.client.principal, clock::monotonic_ms()).ok_or_else(no_session)
    }
}

pub(super) fn no_session() -> RpcError {
    RpcError::new(code::SESSION_NOT_FOUND, "session not found; send initialize again").with_status(404)
}
