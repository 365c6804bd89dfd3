//! The phase `locate`: the node that serves a message, and its session there.

use std::sync::Arc;

use super::batch::is_array;
use super::context::Inbound;
use super::parse::Parsed;
use super::{Pipeline, Rejected, RequestContext, listen};
use crate::mcp::{Era, Message, Method, Request, Routing, RpcError, code};
use crate::session::Session;
use crate::util::clock;

impl Pipeline {
    /// The other node that must serve `parsed`, because its session, suspended call or task is there. Only
    /// ids that a node of this cluster has made name one. A message is forwarded once at most.
    pub(super) fn home_of(&self, parsed: &Parsed, from: &Inbound<'_>) -> Option<u64> {
        let homes = self.homes.as_ref().filter(|_| from.entry.is_none())?;
        match (parsed.era(), parsed.request()) {
            (Era::Legacy, Some(Request { method: Method::Initialize, .. })) | (Era::Modern, None) => None,
            (Era::Legacy, _) => self.home_of_session(from.context.session_id.as_deref()?),
            (Era::Modern, Some(request)) => {
                let of_task =
                    |id: &str| from.snapshot.routes.home_of_task(&from.context.client.principal, id);
                let home = match request.method.routing() {
                    Routing::Task => of_task(&request.params.text("taskId")?),
                    _ if request.method == Method::Listen => {
                        listen::task_ids(request).find_map(|id| of_task(&id))
                    }
                    _ if !request.method.reaches_provider() => None,
                    _ => homes.states.node_of(&request.params.text("requestState")?),
                };
                home.filter(|home| *home != homes.states.node())
            }
        }
    }

    /// The same for a batch, which is forwarded whole: its messages keep their order, and only the home knows
    /// whether the revision of its session has batches.
    pub(super) fn home_of_batch(&self, frame: &[u8], from: &Inbound<'_>) -> Option<u64> {
        let id = from.context.session_id.as_deref().filter(|_| from.entry.is_none() && is_array(frame))?;
        self.home_of_session(id)
    }

    /// The other node that has the session `id`, or the stream of HTTP with SSE.
    #[must_use]
    pub fn home_of_session(&self, id: &str) -> Option<u64> {
        self.homes.as_ref().and_then(|_| self.sessions.ids().other_home(id))
    }

    /// The session of a message that this node serves, if it belongs to one.
    ///
    /// # Errors
    /// Those of [`Pipeline::session`].
    pub(super) fn locate(
        &self,
        parsed: &Parsed,
        from: &Inbound<'_>,
    ) -> Result<Option<Arc<Session>>, Rejected> {
        if parsed.era() == Era::Modern {
            return Ok(None);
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
        session.map_err(|error| parsed.reject(error))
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
