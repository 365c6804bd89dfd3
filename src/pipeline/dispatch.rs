//! The phase `dispatch`: the node responds itself, or begins a call to a provider and bounds its time.

use std::sync::Arc;
use std::time::Duration;

use super::authorize::Permitted;
use super::context::Inbound;
use super::parse::Parsed;
use super::revision::Revision;
use super::{EncodedResponse, Pipeline, Rejected, Reply, capabilities};
use crate::admission::Slot;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Caller, Message, Method, RawJson, RawObject, Request, Responder, RpcError};
use crate::session::Session;
use crate::util::timer::Deadline;

impl Pipeline {
    /// Begins to serve a message, in its `session` if it has one.
    ///
    /// # Errors
    /// It does not fit its session or its era.
    pub(super) fn dispatch(
        self: &Arc<Self>,
        parsed: Parsed,
        session: Option<Arc<Session>>,
        permitted: Permitted,
        from: &Inbound<'_>,
    ) -> Result<Reply, Rejected> {
        match (parsed.message, parsed.revision, session) {
            (Message::Request(request), Revision::Modern(version), _) => {
                self.serve_modern(request, version, permitted, from)
            }
            (Message::Request(request), _, Some(session)) => {
                self.serve_legacy(request, session, permitted, from.slot())
            }
            (Message::Request(request), _, None) if request.method == Method::Initialize => {
                self.initialize(&request, permitted.catalog(), from.context)
            }
            // A ping before the session.
            (Message::Request(request), _, None) => {
                Ok(Reply::Response(EncodedResponse::result(&request.id, &RawObject::new().to_raw())))
            }
            (Message::Notification(notification), _, session) => {
                session
                    .as_ref()
                    .inspect(|session| super::legacy::on_notification(&notification, session, &permitted));
                session
                    .zip(notification.cancelled())
                    .inspect(|(session, id)| self.cancel_elsewhere(session, id, from));
                // By HTTP, modern clients close the stream instead.
                let cancelled = notification.cancelled().filter(|_| !from.context.has_headers());
                Ok(cancelled.map_or(Reply::Nothing, Reply::Cancelled))
            }
            (Message::Response(response), _, session) => {
                if let Some(session) = session {
                    session.server_requests().deliver(response);
                }
                Ok(Reply::Nothing)
            }
        }
    }

    /// Lets the target serve, but responds at the deadline whatever it does.
    pub(super) async fn serve_in_time(
        &self,
        permitted: &Permitted,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
    ) -> Result<RawJson, RpcError> {
        tokio::select! {
            biased;
            served = permitted.serve(request, caller, responder) => {
                served.inspect_err(|error| self.count_refusal(error))
            }
            (timeout_ms, key) = self.deadline(responder) => {
                request.meta.span.iter().for_each(|span| span.fail("timeout".to_owned()));
                let data = serde_json::json!({ "timeoutMs": timeout_ms, "mayHaveRun": true });
                let text = format!("{} got no response within {timeout_ms} ms ({key})", request.method);
                Err(RpcError::internal(text).with_data(&data))
            }
            () = self.drained() => {
                let cut = cut(permitted, request);
                let data = serde_json::json!({ "mayHaveRun": true });
                Err(RpcError::internal(format!("the node is stopping and {cut}")).with_data(&data))
            }
        }
    }

    /// Error for a call whose connection is about to be closed, because this node may not keep it.
    pub(super) fn cut_off(permitted: &Permitted, request: &Request) -> RpcError {
        let cut = cut(permitted, request);
        let text = format!(
            "this node has lost contact with the cluster and closes this connection, and {cut}; connect to \
             another node"
        );
        let refusal = Refusal::NoShare;
        let data = serde_json::json!({ "retryAfterMs": 1_000, "mayHaveRun": true });
        RpcError::new(refusal.code(), text).with_status(refusal.status()).with_data(&data)
    }

    /// A refusal of the node counts by its reason.
    fn count_refusal(&self, error: &RpcError) {
        if let Some(refusal) = Refusal::of(error) {
            self.recorder.refused(refusal.name());
        }
    }

    /// Returns when a draining node can wait no longer.
    pub(super) async fn drained(&self) {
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
}

/// Message for a client whose call was interrupted.
fn cut(permitted: &Permitted, request: &Request) -> String {
    let may_be_repeated = capabilities::may_be_repeated(permitted);
    let outcome = if may_be_repeated { "it is safe to repeat" } else { "its outcome is unknown" };
    format!("{} has not ended; {outcome}", request.method)
}

/// Resolves when the connection of a request is about to be closed, as its node may not keep it.
pub(super) async fn lost(slot: Option<&Slot>) {
    match slot {
        Some(slot) => slot.lost().await,
        None => std::future::pending().await,
    }
}
