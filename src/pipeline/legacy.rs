//! Legacy requests and notifications. The session holds what modern requests repeat each time.

use std::sync::Arc;
use std::time::Duration;

use tracing::Instrument as _;

use super::record::{end_span, log_span};
use super::{EncodedResponse, PendingCall, Pipeline, Rejected, Reply, RequestContext, capabilities};
use crate::admission::Slot;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Era, LogLevel, Method, Notification, RawJson, RawObject, Request, Responder, Routing, RpcError,
    SessionPort, code,
};
use crate::session::{NotBegun, RunningRequest, Session, Shortage};
use crate::util::clock;
use crate::util::timer::Deadline;

impl Pipeline {
    /// The live session that the sender names.
    ///
    /// # Errors
    /// 400 without a session id; 404 if the session does not exist (any more) or belongs to another client.
    pub(super) fn session(&self, from: &RequestContext) -> Result<Arc<Session>, RpcError> {
        let Some(id) = &from.session_id else {
            let text = match &from.headers {
                Some(_) => "Mcp-Session-Id is missing; send initialize first",
                None => "this connection has no session; send initialize first",
            };
            return Err(RpcError::invalid_request(text));
        };
        self.sessions.find(id, &from.principal, clock::monotonic_ms()).ok_or_else(no_session)
    }

    pub(super) fn serve_legacy(
        self: &Arc<Self>,
        request: Request,
        session: Arc<Session>,
        slot: Option<Arc<Slot>>,
    ) -> Result<Reply, Rejected> {
        let method = &request.method;
        if let Some(span) = &request.meta.span {
            span.set("mcp.protocol.version", session.params().version.as_str());
        }
        let is_offered =
            || capabilities::offered(&self.router.routes().catalog(Era::Legacy), Era::Legacy, method);
        if let Routing::List(kind) = method.routing()
            && is_offered()
        {
            return Ok(self.list(Era::Legacy, kind, &request));
        }
        if let Some(reader) = session.replay_response(&request.id, || request.fingerprint()) {
            return Ok(Reply::Events(Pipeline::replay_response(reader)));
        }
        let running = session.begin(&request.id).map_err(|not| {
            let error = match not {
                NotBegun::Ended => no_session(),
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
        let work = self.clone().work_legacy(request.clone(), session.clone(), running, responder, slot);
        let work = Box::pin(work.instrument(logged));
        Ok(Reply::Events(
            self.events(PendingCall::new(work, frames, log_level, cancelled), Some((session, request))),
        ))
    }

    async fn work_legacy(
        self: Arc<Self>,
        request: Arc<Request>,
        session: Arc<Session>,
        running: RunningRequest,
        responder: Responder,
        slot: Option<Arc<Slot>>,
    ) -> EncodedResponse {
        let started_us = clock::monotonic_us();
        let _running = self.recorder.call_begun();
        let caller = caller_of(&session);
        // The end comes first, so that nothing is started at an upstream for a session that has ended.
        let served = tokio::select! {
            biased;
            () = running.cancelled().cancelled() => Err(RpcError::new(code::CANCELLED, "request cancelled")),
            served = self.serve_in_session(&request, &session, &caller, &responder) => served,
            () = lost(slot.as_deref()) => Err(self.cut_off(&request, &caller)),
        };
        end_span(&request, &served);
        let outcome = match served {
            Ok(result) => EncodedResponse::result(&request.id, &result),
            // A legacy client takes a status other than 200 for a failure of the transport, 404 even for the
            // end of its session.
            Err(error) => EncodedResponse { status: 200, ..EncodedResponse::error(&request.id, &error) },
        };
        self.count_response(&request.method, started_us, outcome.error_code);
        drop(running);
        outcome
    }

    async fn serve_in_session(
        &self,
        request: &Request,
        session: &Arc<Session>,
        caller: &Caller,
        responder: &Responder,
    ) -> Result<RawJson, RpcError> {
        let empty = || RawObject::new().to_raw();
        let method = &request.method;
        if *method == Method::Ping {
            return Ok(empty());
        }
        if !capabilities::offered(&self.router.routes().catalog(Era::Legacy), Era::Legacy, method) {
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
                let _ = self.serve_in_time(request, caller, responder).await;
                Ok(empty())
            }
            (Method::ResourcesSubscribe, Some(uri)) => {
                if !self.sessions.has_room() && !self.evict_session(Shortage::Bytes) {
                    self.recorder.refused(Refusal::SessionBytesFull.name());
                    return Err(RpcError::from(Refusal::SessionBytesFull));
                }
                // Check our own limit first, so that the upstream gets no subscription that must be undone.
                let Some(is_new) = self.sessions.subscribe(session, &uri) else {
                    return Err(RpcError::invalid_params("this session has too many subscriptions"));
                };
                let result = self.serve_in_time(request, caller, responder).await;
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
            _ => self.serve_in_time(request, caller, responder).await,
        }
    }

    /// Lets the router serve, but responds at the deadline whatever it does.
    pub(super) async fn serve_in_time(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
    ) -> Result<RawJson, RpcError> {
        tokio::select! {
            biased;
            served = self.router.routes().serve(request, caller, responder) => {
                served.inspect_err(|error| self.count_refusal(error))
            }
            (timeout_ms, key) = self.deadline(responder) => {
                request.meta.span.iter().for_each(|span| span.fail("timeout".to_owned()));
                let data = serde_json::json!({ "timeoutMs": timeout_ms });
                let text = format!("{} got no response within {timeout_ms} ms ({key})", request.method);
                Err(RpcError::internal(text).with_data(&data))
            }
            () = self.drained() => {
                let cut = self.cut(request, caller);
                Err(RpcError::internal(format!("the node is stopping and {cut}")))
            }
        }
    }

    /// Error for a call whose connection is about to be closed, because this node may not keep it.
    pub(super) fn cut_off(&self, request: &Request, caller: &Caller) -> RpcError {
        let cut = self.cut(request, caller);
        let text = format!(
            "this node has lost contact with the cluster and closes this connection, and {cut}; connect to \
             another node"
        );
        let refusal = Refusal::NoShare;
        let data = serde_json::json!({ "retryAfterMs": 1_000 });
        RpcError::new(refusal.code(), text).with_status(refusal.status()).with_data(&data)
    }

    /// A refusal of the node counts by its reason; an upstream's own error never has its status.
    fn count_refusal(&self, error: &RpcError) {
        let refusal = Refusal::by_code(error.code).filter(|refusal| refusal.status() == error.status);
        if let Some(refusal) = refusal {
            self.recorder.refused(refusal.name());
        }
    }

    /// Message for a client whose call was interrupted.
    fn cut(&self, request: &Request, caller: &Caller) -> String {
        let catalog = self.router.routes().catalog(caller.era());
        let may_be_repeated = capabilities::may_be_repeated(&catalog, request);
        let outcome = if may_be_repeated { "it is safe to repeat" } else { "its outcome is unknown" };
        format!("{} has not ended; {outcome}", request.method)
    }

    /// Returns when a draining node can wait no longer.
    async fn drained(&self) {
        self.stop.cancelled().await;
        // Less than the transport waits, so that the response gets out.
        Deadline::after(Duration::from_millis(self.config.drain.timeout_ms / 5 * 4)).await;
    }

    /// Resolves when a request has taken too long: without a response, and without progress since it was last
    /// looked at. The time that the client takes to respond to server requests does not count, within its own
    /// bound. Returns the time in milliseconds, and its key.
    async fn deadline(&self, responder: &Responder) -> (u64, &'static str) {
        let request = Duration::from_millis(self.config.http.request_timeout_ms);
        let quiet = async {
            let mut seen = 0;
            loop {
                Deadline::after(request).await;
                if responder.progress() == seen {
                    return;
                }
                seen = responder.progress();
            }
        };
        let longest = Duration::from_millis(self.config.http.request_max_ms).max(request);
        let is_quiet = tokio::select! {
            biased;
            () = quiet => true,
            () = Deadline::after(longest) => false,
        };
        let asked = async {
            while responder.awaits_input() {
                responder.input_received().await;
                Deadline::after(request).await;
            }
        };
        let responses = Duration::from_secs(self.config.session.elicitation_timeout_s);
        let _ = Box::pin(tokio::time::timeout(responses, asked)).await;
        match is_quiet {
            true => (self.config.http.request_timeout_ms, "http.request_timeout_ms"),
            false => (self.config.http.request_max_ms, "http.request_max_ms"),
        }
    }

    pub(super) fn on_notification(&self, notification: &Notification, session: &Arc<Session>) {
        match notification.method {
            Method::Initialized => {}
            Method::Cancelled => notification.cancelled().iter().for_each(|id| session.cancel(id)),
            Method::RootsChanged | Method::Progress => {
                self.router.routes().notify(notification, &caller_of(session))
            }
            // Notifications that clients must not send are not forwarded.
            _ => {}
        }
    }
}

/// Resolves when the connection of a request is about to be closed, as its node may not keep it.
pub(super) async fn lost(slot: Option<&Slot>) {
    match slot {
        Some(slot) => slot.lost().await,
        None => std::future::pending().await,
    }
}

fn no_session() -> RpcError {
    RpcError::new(code::SESSION_NOT_FOUND, "session not found; send initialize again").with_status(404)
}

pub(super) fn caller_of(session: &Arc<Session>) -> Caller {
    let params = session.params();
    Caller {
        version: params.version,
        principal: params.principal.clone(),
        address: session.address(),
        capabilities: params.capabilities.clone(),
        client_info: params.client_info.clone(),
        log_level: session.log_level(),
        session: Some(session.clone()),
    }
}
