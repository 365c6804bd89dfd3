//! Requests at an upstream, from the first byte out to the response: those of clients, and our own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use http::StatusCode;

use super::forwarder::{APPLYING, Forwarder, Inbound};
use super::inbox::{Inbox, inbox};
use super::numbers::{batch, number, retokened, with_trace, with_trace_of_headers};
use super::pending_request::{PendingRequest, Stage};
use super::request_table::{Outcome, RequestOwner};
use super::{McpClient, error_of, handshake};
use crate::mcp::{
    Caller, Era, Id, Message, Method, Notification, RawJson, RawObject, Request, Responder, Response,
    encode_call, raw,
};
use crate::memory::Charge;
use crate::telemetry::metrics::OTHER;
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;
use crate::upstream::transport::{Incoming, IncomingStream};
use crate::util::timer::Deadline;

/// Longest wait for progress after the response, if the upstream reports it on another stream.
const LAST_PROGRESS: Duration = Duration::from_millis(10);
/// Longest wait for the end of an event stream after the response.
const STREAM_END: Duration = Duration::from_millis(100);
/// Longest time for which first calls wait for the responses to what the upstream asked before.
const INTRODUCTION_MAX: Duration = Duration::from_secs(3);

impl McpClient {
    /// Serves one request of a client, which holds `permit` until the upstream is done with it. Names, ids
    /// and tokens of others cannot be touched by its response.
    ///
    /// # Errors
    /// The upstream's own error, or the reason why there is no response.
    pub(in crate::upstream) async fn call(
        self: &Arc<Self>,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        permit: RequestPermit,
    ) -> Result<RawJson, Failure> {
        let traced = self.traced(request);
        let request = traced.as_deref().unwrap_or(request);
        let outcome = self.carry(request, caller, responder, permit).await;
        if let (Some(span), Err(failure)) =
            (traced.as_ref().and_then(|traced| traced.meta.span.as_ref()), &outcome)
        {
            span.fail(match failure {
                Failure::Refused(error) => error.code.to_string(),
                Failure::Late(_) => "timeout".to_owned(),
                _ => OTHER.to_owned(),
            });
        }
        self.note_outcome(&outcome);
        if let Err(failure) = &outcome {
            Box::pin(self.check_session(caller.era(), failure)).await;
        }
        outcome
    }

    /// A copy of a traced request with the span of this call, and with its index in the trace for the
    /// upstream.
    fn traced(&self, request: &Request) -> Option<Box<Request>> {
        let is_process = self.state.options.upstream.command.is_some();
        let params = is_process.then(|| with_trace_of_headers(request)).flatten();
        let copy = params.map(|params| Box::new(Request { params, ..request.clone() }));
        let Some(span) = request.meta.span.as_ref().and_then(|span| span.begin_call(request.span_name()))
        else {
            return copy;
        };
        span.set("mcp.method.name", request.method.as_str().to_owned());
        span.set("erlmcp.upstream", self.state.name().to_owned());
        span.set("network.transport", if is_process { "pipe" } else { "tcp" });
        let mut traced = copy.unwrap_or_else(|| Box::new(request.clone()));
        traced.params = with_trace(&traced.params, span.headers());
        traced.meta.span = Some(span);
        Some(traced)
    }

    async fn carry(
        self: &Arc<Self>,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        permit: RequestPermit,
    ) -> Outcome {
        let (era, owner) = (caller.era(), RequestOwner::of(caller));
        let silence = Duration::from_millis(self.state.options.upstream.timeout_ms);
        let (sender, mut inbox) = self.is_spoken_of(era).then(|| inbox(request)).unzip();
        if self.requests().turns.has_open() && !caller.capabilities.for_input_requests().is_empty() {
            Box::pin(self.requests().turns.make_way(request, &owner, &self.state)).await;
        }
        let mut pending = self.begin(era, owner.clone(), sender, Some(permit))?;
        pending.is_cancelled = true;
        let message = encoded(pending.id, request);
        let mut replies = self.send_introduced(message, request, era);
        let mut forwarder = Forwarder::new(request, caller, responder, self);
        if self.requests().turns.has_open() {
            self.requests().turns.inputs_of(&owner).into_iter().for_each(|input| forwarder.wait_for(input));
        }
        let outcome = loop {
            let (is_asked, shared) =
                (responder.awaits_input(), forwarder.awaits_input() || responder.awaits_input());
            let reply = tokio::select! {
                biased;
                inbound = next_of(&mut inbox) => {
                    forwarder.take(inbound).await?;
                    continue;
                }
                outcome = pending.responded() => break outcome,
                reply = replies.next() => reply,
                () = forwarder.drive(), if shared => continue,
                () = responder.input_received(), if is_asked => continue,
                () = Deadline::after(silence), if !shared => return Err(Failure::Late(silence)),
            };
            match pending.take(reply)? {
                Incoming::Message(bytes) => {
                    let mut response = None;
                    for bytes in batch(bytes) {
                        match self.take_own(&bytes, request, &owner, &mut pending) {
                            Own::Response(outcome) => response = Some(outcome),
                            Own::ForClient(inbound) => forwarder.take(inbound).await?,
                            Own::Nothing => {}
                        }
                    }
                    if let Some(outcome) = response {
                        break outcome;
                    }
                }
                Incoming::Pause { retry_ms, is_asked: true } => responder.hang_up(retry_ms).await?,
                Incoming::Sent | Incoming::Pause { .. } | Incoming::TooLong(_) => {}
            }
        };
        while let Some(inbound) = inbox.as_mut().and_then(Inbox::ready) {
            forwarder.take(inbound).await?;
        }
        if let Some(inbox) = &mut inbox
            && request.meta.progress_token.is_some()
            && self.state.tells_progress_apart.load(Ordering::Relaxed)
        {
            // The last progress may still be on its way on another stream.
            while let Ok(inbound) = tokio::time::timeout(LAST_PROGRESS, inbox.next()).await {
                forwarder.take(inbound).await?;
            }
        }
        forwarder.finish().await;
        if self.transport.has_own_streams() {
            finish(replies);
        }
        outcome
    }

    /// Sends a request. The first ones in a session wait until the upstream knows the client: many servers
    /// ask for its roots at their start, and without them refuse a call, or allow more than the client does.
    fn send_introduced(self: &Arc<Self>, message: Bytes, request: &Request, era: Era) -> IncomingStream {
        if self.introduced.initialized() {
            return self.transport.request(message, request, era);
        }
        let (client, request) = (self.clone(), request.clone());
        let sent = async move {
            client.introduced.get_or_init(|| client.introduce()).await;
            client.transport.request(message, &request, era)
        };
        Box::pin(sent.flatten_stream())
    }

    /// Waits in bounded time until the upstream has the responses to what it asked before the first call.
    async fn introduce(self: &Arc<Self>) {
        let responded = async {
            // Server requests that it asked before it read this arrive before its response.
            let _ = self.check().await;
            let early = std::mem::take(&mut *self.early.lock());
            early.into_iter().for_each(|server_request| self.take_request(server_request));
            self.server_requests.close();
            self.server_requests.wait().await;
        };
        if tokio::time::timeout(INTRODUCTION_MAX, responded).await.is_err() {
            // The client may have responded just now.
            tokio::time::sleep(APPLYING).await;
        }
    }

    /// Puts a request of our own and waits at most `within` for its result.
    ///
    /// # Errors
    /// The upstream's own error, or the reason why there is no response.
    pub(in crate::upstream) async fn ask(
        self: &Arc<Self>,
        era: Era,
        method: Method,
        params: RawObject,
        within: Duration,
    ) -> Result<RawJson, Failure> {
        let asked = self.ask_on(era, method, params, false);
        let outcome = tokio::time::timeout(within, asked).await.unwrap_or(Err(Failure::Late(within)));
        if let Err(failure) = &outcome {
            self.check_session(era, failure).await;
        }
        outcome
    }

    /// Holds a `subscriptions/listen` open until the upstream ends it; true if it refuses to have one.
    /// Dropped, it is cancelled.
    pub(in crate::upstream) async fn listen(self: &Arc<Self>, params: RawObject) -> bool {
        match self.ask_on(Era::Modern, Method::Listen, params, true).await {
            Ok(_) => false,
            Err(Failure::Status(refusal)) => {
                refusal.status.is_client_error() && refusal.status != StatusCode::TOO_MANY_REQUESTS
            }
            Err(failure) => matches!(failure, Failure::Refused(_)),
        }
    }

    async fn ask_on(
        self: &Arc<Self>,
        era: Era,
        method: Method,
        params: RawObject,
        is_cancelled: bool,
    ) -> Outcome {
        // Sent for clients, so messages about it are theirs. On a connection of one client, all messages are.
        let is_shared = self.sink.caller().is_none() || self.all_requests.get().is_some();
        let is_theirs = is_shared
            && matches!(method, Method::ResourcesSubscribe | Method::ResourcesUnsubscribe | Method::SetLevel);
        let owner = if is_theirs { RequestOwner::Clients } else { RequestOwner::Node };
        let request = handshake::own_request(era, method, params);
        let mut pending = self.begin(era, owner, None, None)?;
        pending.is_cancelled = is_cancelled;
        let mut replies = self.transport.request(encoded(pending.id, &request), &request, era);
        loop {
            let reply = tokio::select! {
                outcome = pending.responded() => return outcome,
                reply = replies.next() => reply,
            };
            let Incoming::Message(bytes) = pending.take(reply)? else { continue };
            for bytes in batch(bytes) {
                match self.read(&bytes) {
                    Ok(Message::Response(response)) if is_response(&response, pending.id) => {
                        return response.outcome.map_err(|error| Failure::Refused(error_of(&error)));
                    }
                    Ok(message) => self.take_message(message),
                    Err((_, error)) => pending.skip(format!("cannot read its response: {}", error.message)),
                }
            }
        }
    }

    /// Takes a message on the own stream of `request`.
    fn take_own(
        self: &Arc<Self>,
        bytes: &Bytes,
        request: &Request,
        owner: &RequestOwner,
        pending: &mut PendingRequest,
    ) -> Own {
        match self.read(bytes) {
            Ok(Message::Response(response)) if is_response(&response, pending.id) => {
                let outcome = response.outcome.map_err(|error| Failure::Refused(error_of(&error)));
                pending.responded_on_stream(&outcome, owner);
                Own::Response(outcome)
            }
            Ok(Message::Request(_)) if pending.era == Era::Modern => {
                self.state.invalid("a request in the modern era");
                Own::Nothing
            }
            Ok(Message::Request(server_request)) if server_request.method != Method::Ping => {
                self.requests().elicitations.asked(&server_request, owner);
                Own::ForClient(Inbound::Request(Box::new(server_request), self.server_requests.token()))
            }
            Ok(Message::Notification(notification)) => {
                self.take_own_notification(notification, request, pending)
            }
            Ok(message) => {
                self.take_message(message);
                Own::Nothing
            }
            Err((id, error)) => {
                let reason = format!("cannot read its response: {}", error.message);
                if id.and_then(|id| number(&id)) != Some(pending.id) {
                    // The response may still arrive.
                    pending.skip(reason);
                    return Own::Nothing;
                }
                self.state.invalid(&reason);
                pending.stage = Stage::Absent;
                Own::Response(Err(Failure::invalid(reason)))
            }
        }
    }

    fn take_own_notification(
        &self,
        notification: Notification,
        request: &Request,
        pending: &PendingRequest,
    ) -> Own {
        let Notification { method, mut params, charge } = notification;
        if method.is_list_change() || method == Method::ResourceUpdated {
            self.sink.on_notification(Notification { method, params, charge });
            return Own::Nothing;
        }
        if method == Method::Cancelled {
            let id = params.get("requestId").and_then(Id::from_raw);
            return id.map_or(Own::Nothing, |id| Own::ForClient(Inbound::RequestCancelled(id)));
        }
        if method == Method::Progress {
            let token = params.get("progressToken").and_then(Id::from_raw);
            match &request.meta.progress_token {
                Some(own) if token.and_then(|token| number(&token)) == Some(pending.id) => {
                    params.set("progressToken", own.clone());
                }
                _ => {
                    self.state.counts.dropped.add(1);
                    return Own::Nothing;
                }
            }
        }
        Own::ForClient(Inbound::Notification { method, params })
    }
}

/// Reads a stream to its end, which follows the response, so that its connection can be reused.
fn finish(mut replies: IncomingStream) {
    if replies.next().now_or_never().is_none() {
        let rest = async move { while let Some(Ok(Incoming::Message(_))) = replies.next().await {} };
        // Bounded by time.
        tokio::spawn(tokio::time::timeout(STREAM_END, rest));
    }
}

/// Meaning of a message on a request's own stream.
enum Own {
    Response(Outcome),
    ForClient(Inbound),
    Nothing,
}

/// `request` under our id, with our token instead of the client's.
fn encoded(id: u64, request: &Request) -> Bytes {
    let retokened = request.meta.progress_token.as_ref().map(|_| retokened(&request.params, raw(&id)));
    let message =
        encode_call(&Id::from_number(id), &request.method, retokened.as_ref().unwrap_or(&request.params));
    charged(request.meta.charge.as_deref(), message)
}

/// The copy of a client's message for an upstream, which may wait there longer than the client does.
pub(super) fn charged(charge: Option<&Charge>, copy: Bytes) -> Bytes {
    match charge {
        Some(charge) => charge.of_copy(copy),
        None => copy,
    }
}

/// Whether this is the response to our request `id`, on its own stream.
fn is_response(response: &Response, id: u64) -> bool {
    match &response.id {
        Some(responded) => number(responded) == Some(id),
        // An error about a message with an unreadable id: this stream has only one request.
        None => response.outcome.is_err(),
    }
}

async fn next_of(inbox: &mut Option<Inbox>) -> Inbound {
    match inbox {
        Some(inbox) => inbox.next().await,
        None => std::future::pending().await,
    }
}
