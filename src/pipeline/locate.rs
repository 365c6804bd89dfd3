//! The phase `locate`: the node that serves a message, and its session there.

use std::sync::Arc;

use super::batch::is_array;
use super::context::Inbound;
use super::parse::Parsed;
use super::{Pipeline, Rejected, RequestContext, listen};
use crate::mcp::{Era, Message, Method, Request, Routing, RpcError, code};
use crate::session::{Origin, Session, WireEventId};
use crate::util::clock;

/// The node that serves a request which this node cannot serve at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// The owner of its session. That may change while the request waits, and it may be this node.
    Owner,
    /// This node, which runs the call of a session to which the request belongs.
    Call(u64),
    /// This node, which has its suspended call, its task or its stream of HTTP with SSE.
    Node(u64),
    /// Any other node, because this one stops.
    Successor,
}

impl Pipeline {
    /// Where `parsed` is served, unless that is here and now. Only ids that a node of this cluster has made name a
    /// node. A message is forwarded once at most.
    pub(super) fn home_of(&self, parsed: &Parsed, from: &Inbound<'_>) -> Option<Home> {
        match (parsed.era(), &parsed.message) {
            _ if from.entry.is_some() => None,
            (Era::Legacy, Message::Request(Request { method: Method::Initialize, .. })) => None,
            (Era::Legacy, Message::Response(response))
                if let Some(origin) = response.id.as_ref().and_then(Origin::of_server_request) =>
            {
                self.home_of_call(origin, from.context)
            }
            (Era::Legacy, _) => self.home_of_session(from.context),
            (Era::Modern, Message::Request(request)) => match self.node_of(request, from) {
                Some(node) => (node != self.sessions.ids().node()).then_some(Home::Node(node)),
                // A stream that this node forwards would end with it, like one that it serves.
                None if !self.stop.is_cancelled() || request.method == Method::Listen => None,
                None => (from.context.has_headers() && self.has_successor()).then_some(Home::Successor),
            },
            (Era::Modern, _) => None,
        }
    }

    /// The node that has the suspended call or the task of a modern `request`.
    fn node_of(&self, request: &Request, from: &Inbound<'_>) -> Option<u64> {
        let homes = self.homes.as_ref()?;
        let of_task = |id: &str| from.snapshot.routes.home_of_task(&from.context.client.principal, id);
        match request.method.routing() {
            Routing::Task => of_task(&request.params.text("taskId")?),
            _ if request.method == Method::Listen => listen::task_ids(request).find_map(|id| of_task(&id)),
            _ if !request.method.reaches_provider() => None,
            _ => homes.states.node_of(&request.params.text("requestState")?),
        }
    }

    /// The same for a batch, which is forwarded whole: its messages keep their order, and only the owner knows
    /// whether the revision of its session has batches.
    pub(super) fn home_of_batch(&self, frame: &[u8], from: &Inbound<'_>) -> Option<Home> {
        (from.entry.is_none() && is_array(frame)).then(|| self.home_of_session(from.context))?
    }

    /// The same for a GET with this `Last-Event-ID`.
    #[must_use]
    pub fn home_of_stream(&self, from: &RequestContext, last_event_id: Option<&str>) -> Option<Home> {
        match last_event_id.and_then(|text| text.parse::<WireEventId>().ok()) {
            Some(WireEventId { origin, request: Some(_), .. }) => self.home_of_call(origin, from),
            _ => self.home_of_session(from),
        }
    }

    /// The same for any other request that names a session.
    #[must_use]
    pub fn home_of_session(&self, from: &RequestContext) -> Option<Home> {
        let id = from.session_id.as_deref().filter(|_| from.has_headers())?;
        let is_here = self.sessions.is_current(id, clock::monotonic_ms()) && !self.is_handing_over();
        (!is_here && self.names_session(from)).then_some(Home::Owner)
    }

    fn home_of_call(&self, origin: Origin, from: &RequestContext) -> Option<Home> {
        (origin.node != self.sessions.ids().node() && self.names_session(from))
            .then_some(Home::Call(origin.node))
    }

    /// Whether the sender names a session that any node can rebuild.
    pub(super) fn names_session(&self, from: &RequestContext) -> bool {
        let id = from.session_id.as_deref();
        id.is_some_and(|id| self.sessions.open_id(id, &from.client.principal).is_some())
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
        match (session, &parsed.message) {
            // The call that asked was lost with an earlier life of the session.
            (Err(_), Message::Response(_)) if self.names_session(from.context) => Ok(None),
            (session, _) => session.map_err(|error| parsed.reject(error)),
        }
    }

    /// The live session that the sender names.
    ///
    /// # Errors
    /// 400 without a session id; 404 if the session does not exist (any more) or belongs to another client.
    /// Otherwise [`just_left`].
    pub(super) fn session(&self, from: &RequestContext) -> Result<Arc<Session>, RpcError> {
        let Some(id) = &from.session_id else {
            let text = match from.has_headers() {
                true => "Mcp-Session-Id is missing; send initialize first",
                false => "this connection has no session; send initialize first",
            };
            return Err(RpcError::invalid_request(text));
        };
        self.sessions
            .find(id, &from.client.principal, clock::monotonic_ms())
            .ok_or_else(|| self.not_here(from))
    }

    /// The error for a request whose session is not on this node (any more).
    pub(super) fn not_here(&self, from: &RequestContext) -> RpcError {
        if self.names_session(from) { just_left() } else { no_session() }
    }
}

/// The error for a request whose session was evicted, or has moved, between two of its phases. It must not be
/// 404, after which clients give the session up.
pub(super) fn just_left() -> RpcError {
    let error =
        RpcError::internal("the session has just left this node; the request has not run, send it again");
    error.with_data(&serde_json::json!({ "mayHaveRun": false })).with_status(200)
}

pub(super) fn no_session() -> RpcError {
    RpcError::new(code::SESSION_NOT_FOUND, "session not found; send initialize again").with_status(404)
}
