//! Legacy requests and notifications. The session holds what modern requests repeat each time.

use std::sync::Arc;

use tracing::Instrument as _;

use super::authorize::Permitted;
use super::dispatch::lost;
use super::locate::{just_left, no_session};
use super::record::log_span;
use super::{EncodedResponse, PendingCall, Pipeline, Rejected, Reply, capabilities};
use crate::admission::Slot;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Era, LogLevel, Method, Notification, RawJson, RawObject, Request, Responder, Routing, RpcError,
    SessionPort, code,
};
use crate::session::{NotBegun, RunningRequest, Session};

impl Pipeline {
    pub(super) fn serve_legacy(
        self: &Arc<Self>,
        request: Request,
        session: Arc<Session>,
        permitted: Permitted,
        slot: Option<Arc<Slot>>,
    ) -> Result<Reply, Rejected> {
        let method = &request.method;
        if let Some(span) = &request.meta.span {
            span.set("mcp.protocol.version", session.params().version.as_str());
        }
        // It needs no place among the requests in flight.
        if *method == Method::Ping {
            return Ok(Reply::Response(EncodedResponse::result(&request.id, &RawObject::new().to_raw())));
        }
        if let Routing::List(kind) = method.routing()
            && capabilities::offered(permitted.catalog(), Era::Legacy, method)
        {
            return Ok(self.list(&permitted, Era::Legacy, kind, &request));
        }
        if let Some(reader) = session.replay_response(&request.id, || request.fingerprint()) {
            return Ok(Reply::Events(Pipeline::replay_response(reader)));
        }
        let running = session.begin(&request.id).map_err(|not| {
            let error = match not {
                NotBegun::Ended => match self.sessions.open_id(session.id(), &session.params().principal) {
                    Some(_) => just_left(),
                    None => no_session(),
                },
                NotBegun::SameId => {
                    RpcError::invalid_request(format!("a request with id {} is already running", request.id))
                }
                NotBegun::Refused(refusal) => RpcError::from(refusal),
            };
            Rejected::of(&request.id, error)
        })?;
        let cancelled = running.cancelled().clone();
        let (responder, frames) = Responder::new(Some(session.server_requests().clone()), cancelled.clone());
        let log_level = session.log_level().or(Some(LogLevel::Debug));
        let (logged, request) = (log_span(&request), Arc::new(request));
        let work =
            self.clone().work_legacy(permitted, request.clone(), session.clone(), running, responder, slot);
        let work = Box::pin(work.instrument(logged));
        Ok(Reply::Events(
            self.events(PendingCall::new(work, frames, log_level, cancelled), Some((session, request))),
        ))
    }

    async fn work_legacy(
        self: Arc<Self>,
        permitted: Permitted,
        request: Arc<Request>,
        session: Arc<Session>,
        running: RunningRequest,
        responder: Responder,
        slot: Option<Arc<Slot>>,
    ) -> EncodedResponse {
        let _running = self.recorder.call_begun();
        let caller = caller_of(&session);
        // The end comes first, so that nothing is started at an upstream for a session that has ended.
        let served = tokio::select! {
            biased;
            () = running.cancelled().cancelled() => Err(RpcError::new(code::CANCELLED, "request cancelled")),
            served = self.serve_in_session(&permitted, &request, &session, &caller, &responder) => served,
            () = lost(slot.as_deref()) => Err(Pipeline::cut_off(&permitted, &request)),
        };
        let outcome = match served {
            Ok(result) => EncodedResponse::result(&request.id, &result),
            // A legacy client takes a status other than 200 for a failure of the transport, 404 even for the
            // end of its session.
            Err(error) => EncodedResponse { status: 200, ..EncodedResponse::failure(&request, &error) },
        };
        drop(running);
        outcome
    }

    async fn serve_in_session(
        &self,
        permitted: &Permitted,
        request: &Request,
        session: &Arc<Session>,
        caller: &Caller,
        responder: &Responder,
    ) -> Result<RawJson, RpcError> {
        let empty = || RawObject::new().to_raw();
        let method = &request.method;
        if !capabilities::offered(permitted.catalog(), Era::Legacy, method) {
            return Err(RpcError::method_not_found(Era::Legacy, method));
        }
        let uri = request.params.text("uri");
        match (method, uri) {
            (Method::SetLevel, _) => {
                let level = request.params.read::<LogLevel>("level").ok().flatten();
                let level = level.ok_or_else(|| {
                    RpcError::invalid_params(
                        "level is missing or is not a log level \
                        of RFC 5424",
                    )
                })?;
                session.set_log_level(level);
                let _ = self.serve_in_time(permitted, request, caller, responder).await;
                Ok(empty())
            }
            (Method::ResourcesSubscribe, Some(uri)) => {
                self.room_for_subscription(session)
                    .inspect_err(|refusal| self.recorder.refused(refusal.name()))?;
                // Check our own limit first, so that the upstream gets no subscription that must be undone.
                let Some(is_new) = self.sessions.subscribe(session, &uri) else {
                    return Err(RpcError::invalid_params("this session has too many subscriptions"));
                };
                let result = self.serve_in_time(permitted, request, caller, responder).await;
                match responder.take_held() {
                    Some(held) if result.is_ok() => session.hold(&uri, held),
                    _ if result.is_err() && is_new => self.sessions.unsubscribe(session, &uri),
                    _ => {}
                }
                result
            }
            (Method::ResourcesUnsubscribe, Some(uri)) => {
                self.sessions.unsubscribe(session, &uri);
                Ok(empty())
            }
            _ => self.serve_in_time(permitted, request, caller, responder).await,
        }
    }

    /// Subscriptions cannot be evicted from a session that is in use, so one client may use half the memory.
    pub(super) fn room_for_subscription(&self, session: &Session) -> Result<(), Refusal> {
        if session.has_half_of_memory() {
            return Err(Refusal::SubscriptionsFull);
        }
        let has_room = self.sessions.has_room(0) || self.free_session_bytes(0, session.client());
        has_room.then_some(()).ok_or(Refusal::SessionBytesFull)
    }
}

/// Acts on a notification in `session`.
pub(super) fn on_notification(notification: &Notification, session: &Arc<Session>, permitted: &Permitted) {
    match notification.method {
        Method::Cancelled => notification.cancelled().iter().for_each(|id| session.cancel(id)),
        Method::RootsChanged | Method::Progress => permitted.notify(notification, &caller_of(session)),
        // Notifications that clients must not send are not forwarded.
        _ => {}
    }
}

pub(super) fn caller_of(session: &Arc<Session>) -> Caller {
    let params = session.params();
    Caller {
        version: params.version,
        principal: params.principal.clone(),
        address: params.address,
        capabilities: params.capabilities.clone(),
        client_info: params.client_info.clone(),
        log_level: session.log_level(),
        session: Some(session.clone()),
    }
}
