//! Calls of modern clients at legacy upstreams that ask something.
//!
//! Such an upstream asks in the middle of a call, and waits. A modern client gets the input requests as the
//! result of its request, and sends it again with the responses. Meanwhile the call is suspended here.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::mcp::{
    Caller, INPUT_REQUIRED, Id, Message, Method, Outbound, Outbox, RawJson, RawObject, Request,
    RequestStates, Responder, Response, ServerRequests, code, parse, raw,
};
use crate::upstream::failure::Failure;

use super::to_legacy::outcome;

/// Time for further input requests after the first one: they go to the client together.
const GATHERING: Duration = Duration::from_millis(20);
/// Time for an upstream to end a call whose client did not come back.
const ENDING: Duration = Duration::from_secs(1);

type Outcome = Result<RawJson, Failure>;

/// The suspended calls of one upstream.
pub(in crate::upstream) struct SuspendedCalls {
    states: RequestStates,
    /// Time for a client to send its responses.
    input_timeout: Duration,
    calls: Mutex<HashMap<String, SuspendedCall>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A call that can ask its client.
struct SuspendedCall {
    work: Pin<Box<dyn Future<Output = Outcome> + Send>>,
    messages: Outbox,
    server_requests: Arc<ServerRequests>,
    /// Input requests without a response, by their id.
    open: BTreeMap<String, Request>,
    /// The client must send the same request again.
    asked_by: crate::auth::Principal,
    method: Method,
    params: Value,
    /// Ends it if the client does not come back.
    expiry: Option<AbortOnDropHandle<()>>,
    _cancel: DropGuard,
}

impl SuspendedCalls {
    pub(in crate::upstream) fn new(
        states: RequestStates,
        input_timeout: Duration,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Arc<SuspendedCalls> {
        Arc::new(SuspendedCalls { states, input_timeout, calls: Mutex::default(), tasks, stop })
    }

    /// The state in `request` that names a suspended call.
    pub(in crate::upstream) fn state_in(&self, request: &Request) -> Option<String> {
        let state = request.params.text("requestState")?;
        self.states.node_of(&state).is_some().then(|| state.into_owned())
    }

    /// Serves a request by `work`, which gets a responder that can ask. Returns its result, or the input
    /// requests.
    pub(crate) async fn serve<F: Future<Output = Outcome> + Send + 'static>(
        self: &Arc<SuspendedCalls>,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        work: impl FnOnce(Responder) -> F,
    ) -> Outcome {
        if caller.capabilities.for_input_requests().is_empty() {
            return outcome(request, caller, work(responder.clone()).await);
        }
        let (server_requests, cancelled) = (Arc::new(ServerRequests::new("q")), CancellationToken::new());
        let (inner, messages) = Responder::new(Some(server_requests.clone()), cancelled.clone());
        let call = SuspendedCall {
            work: Box::pin(work(inner)),
            messages,
            server_requests,
            open: BTreeMap::new(),
            asked_by: caller.principal.clone(),
            method: request.method.clone(),
            params: repeated(&request.params),
            expiry: None,
            _cancel: cancelled.drop_guard(),
        };
        outcome(request, caller, self.go_on(call, responder).await)
    }

    /// Goes on with the call of `state`, with the responses in `request`.
    ///
    /// # Errors
    /// -32602 if no call waits under `state`, or if its request was a different one; errors of the call.
    pub(in crate::upstream) async fn resume(
        self: &Arc<SuspendedCalls>,
        state: &str,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
    ) -> Outcome {
        let params = repeated(&request.params);
        let found = {
            let mut calls = self.calls.lock();
            let is_same = calls.get(state).is_some_and(|call| {
                (&call.asked_by, &call.method, &call.params) == (&caller.principal, &request.method, &params)
            });
            if is_same { calls.remove(state) } else { None }
        };
        let mut call = found.ok_or_else(|| Failure::Refused(RequestStates::refusal()))?;
        call.expiry = None;
        let responses = request.params.object("inputResponses").unwrap_or_default();
        for (id, response) in responses.iter() {
            if call.open.remove(id).is_some() {
                call.respond(id, Ok(response.to_owned()));
            }
        }
        outcome(request, caller, self.go_on(call, responder).await)
    }

    /// Runs a call to its end, or until the client has to respond.
    async fn go_on(self: &Arc<SuspendedCalls>, mut call: SuspendedCall, responder: &Responder) -> Outcome {
        if let Some(outcome) = call.run(responder).await? {
            return outcome;
        }
        let input_requests = call.open.iter().map(|(id, input_request)| {
            let mut members = json!({ "method": input_request.method.as_str() });
            if !input_request.params.is_empty() {
                members["params"] = json!(input_request.params);
            }
            (id.clone(), members)
        });
        let input_requests: serde_json::Map<String, Value> = input_requests.collect();
        let state = self.states.mint();
        let result = raw(
            &json!({ "resultType": INPUT_REQUIRED, "inputRequests": input_requests, "requestState": state }),
        );
        let (suspended, input_timeout, stop, name) =
            (Arc::downgrade(self), self.input_timeout, self.stop.clone(), state.clone());
        // Locked, so that it is there when the time is over.
        let mut calls = self.calls.lock();
        let expiring = self.tasks.spawn(async move {
            let _ = stop.run_until_cancelled(tokio::time::sleep(input_timeout)).await;
            give_up(&suspended, &name).await;
        });
        call.expiry = Some(AbortOnDropHandle::new(expiring));
        calls.insert(state, call);
        Ok(result)
    }
}

/// Ends a call whose client did not come back.
async fn give_up(suspended: &Weak<SuspendedCalls>, state: &str) {
    let call = suspended.upgrade().and_then(|suspended| suspended.calls.lock().remove(state));
    let Some(mut call) = call else { return };
    // Otherwise this task would end itself.
    let _ = call.expiry.take().map(AbortOnDropHandle::detach);
    for (id, input_request) in std::mem::take(&mut call.open) {
        let response = match input_request.method {
            Method::CreateElicitation => Ok(raw(&json!({ "action": "cancel" }))),
            _ => Err(raw(&json!({ "code": code::INTERNAL, "message": "the client gave no response" }))),
        };
        call.respond(&id, response);
    }
    let SuspendedCall { work, mut messages, .. } = call;
    let unheard = async { while messages.recv().await.is_some() {} };
    let _ = tokio::time::timeout(ENDING, async { tokio::join!(work, unheard) }).await;
}

impl SuspendedCall {
    fn respond(&self, id: &str, outcome: Result<RawJson, RawJson>) {
        // The upstream may have withdrawn its input request.
        let _ = self.server_requests.deliver(Response { id: Some(Id::from_text(id)), outcome });
    }

    /// Runs until it has ended, or until input requests wait for the client (`None`).
    async fn run(&mut self, responder: &Responder) -> Result<Option<Outcome>, Failure> {
        let mut gathered = Instant::now() + GATHERING;
        loop {
            self.open.retain(|id, _| self.server_requests.is_open(&Id::from_text(id)));
            let awaits_input = !self.open.is_empty();
            tokio::select! {
                biased;
                Some(message) = self.messages.recv() => {
                    if self.take(message, responder).await? && !awaits_input {
                        gathered = Instant::now() + GATHERING;
                    }
                }
                outcome = &mut self.work => {
                    while let Some(message) = self.messages.try_recv() {
                        self.take(message, responder).await?;
                    }
                    return Ok(Some(outcome));
                }
                () = tokio::time::sleep_until(gathered), if awaits_input => return Ok(None),
            }
        }
    }

    /// Passes a message on to the client. Returns whether it is an input request, which is kept.
    async fn take(&mut self, message: Outbound, responder: &Responder) -> Result<bool, Failure> {
        let Outbound::Message(message) = message else { return Ok(false) };
        match parse(message) {
            Ok(Message::Request(mut input_request)) => {
                // Only the older era has it.
                input_request.params.remove("elicitationId");
                let id: Option<String> = serde_json::from_str(input_request.id.as_json()).ok();
                self.open.extend(id.map(|id| (id, input_request)));
                Ok(true)
            }
            Ok(Message::Notification(notification)) => {
                if notification.method != Method::ElicitationComplete {
                    responder.notify(notification.method.as_str(), &notification.params.to_raw()).await?;
                }
                Ok(false)
            }
            _ => Ok(false),
        }
    }
}

/// The params that a client repeats when it responds.
fn repeated(params: &RawObject) -> Value {
    let repeated =
        params.iter().filter(|(name, _)| !["_meta", "inputResponses", "requestState"].contains(name));
    let read = |value: &RawJson| serde_json::from_str(value.get()).unwrap_or_default();
    Value::Object(repeated.map(|(name, value)| (name.to_owned(), read(value))).collect())
}
