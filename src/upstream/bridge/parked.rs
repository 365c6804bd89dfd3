//! Calls of modern clients at legacy upstreams that ask something.
//!
//! Such an upstream asks in the middle of a call, and waits. A modern client gets the questions as the result
//! of its request, and sends it again with the answers. Meanwhile the call is parked here.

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

/// Time for further questions after the first one: they go to the client together.
const GATHERING: Duration = Duration::from_millis(20);
/// Time for an upstream to end a call whose client did not come back.
const ENDING: Duration = Duration::from_secs(1);

type Outcome = Result<RawJson, Failure>;

/// The parked calls of one upstream.
pub(in crate::upstream) struct ParkedCalls {
    states: RequestStates,
    /// Time for a client to send its answers.
    kept: Duration,
    calls: Mutex<HashMap<String, AskingCall>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A call that can ask its client.
struct AskingCall {
    work: Pin<Box<dyn Future<Output = Outcome> + Send>>,
    messages: Outbox,
    asks: Arc<ServerRequests>,
    /// Questions without an answer, by their id.
    open: BTreeMap<String, Request>,
    /// The client must send the same request again.
    asked_by: Arc<str>,
    method: Method,
    params: Value,
    /// Ends it if the client does not come back.
    expiry: Option<AbortOnDropHandle<()>>,
    _cancel: DropGuard,
}

impl ParkedCalls {
    pub(in crate::upstream) fn new(
        states: RequestStates,
        kept: Duration,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Arc<ParkedCalls> {
        Arc::new(ParkedCalls { states, kept, calls: Mutex::default(), tasks, stop })
    }

    /// The state in `request` that names a parked call.
    pub(in crate::upstream) fn state_in(&self, request: &Request) -> Option<String> {
        let state = request.params.text("requestState")?;
        self.states.node_of(&state).is_some().then(|| state.into_owned())
    }

    /// Serves a request by `work`, which gets a responder that can ask. Returns its result, or the questions.
    pub(crate) async fn serve<F: Future<Output = Outcome> + Send + 'static>(
        self: &Arc<ParkedCalls>,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        work: impl FnOnce(Responder) -> F,
    ) -> Outcome {
        if caller.capabilities.for_questions().is_empty() {
            return outcome(request, caller, work(responder.clone()).await);
        }
        let (asks, cancelled) = (Arc::new(ServerRequests::new("q")), CancellationToken::new());
        let (inner, messages) = Responder::new(Some(asks.clone()), cancelled.clone());
        let call = AskingCall {
            work: Box::pin(work(inner)),
            messages,
            asks,
            open: BTreeMap::new(),
            asked_by: caller.principal.clone(),
            method: request.method.clone(),
            params: repeated(&request.params),
            expiry: None,
            _cancel: cancelled.drop_guard(),
        };
        outcome(request, caller, self.go_on(call, responder).await)
    }

    /// Goes on with the call of `state`, with the answers in `request`.
    ///
    /// # Errors
    /// -32602 if no call waits under `state`, or if its request was a different one; errors of the call.
    pub(in crate::upstream) async fn resume(
        self: &Arc<ParkedCalls>,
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
        let answers = request.params.object("inputResponses").unwrap_or_default();
        for (id, answer) in answers.iter() {
            if call.open.remove(id).is_some() {
                call.answer(id, Ok(answer.to_owned()));
            }
        }
        outcome(request, caller, self.go_on(call, responder).await)
    }

    /// Runs a call to its end, or until the client has to answer.
    async fn go_on(self: &Arc<ParkedCalls>, mut call: AskingCall, responder: &Responder) -> Outcome {
        if let Some(outcome) = call.run(responder).await? {
            return outcome;
        }
        let questions = call.open.iter().map(|(id, question)| {
            let mut members = json!({ "method": question.method.as_str() });
            if !question.params.is_empty() {
                members["params"] = json!(question.params);
            }
            (id.clone(), members)
        });
        let questions: serde_json::Map<String, Value> = questions.collect();
        let state = self.states.mint();
        let result =
            raw(&json!({ "resultType": INPUT_REQUIRED, "inputRequests": questions, "requestState": state }));
        let (parked, kept, stop, name) = (Arc::downgrade(self), self.kept, self.stop.clone(), state.clone());
        // Locked, so that it is there when the time is over.
        let mut calls = self.calls.lock();
        let expiring = self.tasks.spawn(async move {
            let _ = stop.run_until_cancelled(tokio::time::sleep(kept)).await;
            give_up(&parked, &name).await;
        });
        call.expiry = Some(AbortOnDropHandle::new(expiring));
        calls.insert(state, call);
        Ok(result)
    }
}

/// Ends a call whose client did not come back.
async fn give_up(parked: &Weak<ParkedCalls>, state: &str) {
    let call = parked.upgrade().and_then(|parked| parked.calls.lock().remove(state));
    let Some(mut call) = call else { return };
    // Otherwise this task would end itself.
    let _ = call.expiry.take().map(AbortOnDropHandle::detach);
    for (id, question) in std::mem::take(&mut call.open) {
        let answer = match question.method {
            Method::CreateElicitation => Ok(raw(&json!({ "action": "cancel" }))),
            _ => Err(raw(&json!({ "code": code::INTERNAL, "message": "the client gave no answer" }))),
        };
        call.answer(&id, answer);
    }
    let AskingCall { work, mut messages, .. } = call;
    let unheard = async { while messages.recv().await.is_some() {} };
    let _ = tokio::time::timeout(ENDING, async { tokio::join!(work, unheard) }).await;
}

impl AskingCall {
    fn answer(&self, id: &str, outcome: Result<RawJson, RawJson>) {
        // The upstream may have withdrawn its question.
        let _ = self.asks.answer(Response { id: Some(Id::from_text(id)), outcome });
    }

    /// Runs until it has ended, or until questions wait for the client (`None`).
    async fn run(&mut self, responder: &Responder) -> Result<Option<Outcome>, Failure> {
        let mut gathered = Instant::now() + GATHERING;
        loop {
            self.open.retain(|id, _| self.asks.is_open(&Id::from_text(id)));
            let is_asking = !self.open.is_empty();
            tokio::select! {
                biased;
                Some(message) = self.messages.recv() => {
                    if self.take(message, responder).await? && !is_asking {
                        gathered = Instant::now() + GATHERING;
                    }
                }
                outcome = &mut self.work => {
                    while let Some(message) = self.messages.try_recv() {
                        self.take(message, responder).await?;
                    }
                    return Ok(Some(outcome));
                }
                () = tokio::time::sleep_until(gathered), if is_asking => return Ok(None),
            }
        }
    }

    /// Passes a message on to the client. Returns whether it is a question, which is kept.
    async fn take(&mut self, message: Outbound, responder: &Responder) -> Result<bool, Failure> {
        let Outbound::Message(message) = message else { return Ok(false) };
        match parse(message) {
            Ok(Message::Request(mut question)) => {
                // Only the older era has it.
                question.params.remove("elicitationId");
                let id: Option<String> = serde_json::from_str(question.id.as_json()).ok();
                self.open.extend(id.map(|id| (id, question)));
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

/// The params that a client repeats when it answers.
fn repeated(params: &RawObject) -> Value {
    let kept = params.iter().filter(|(name, _)| !["_meta", "inputResponses", "requestState"].contains(name));
    let read = |value: &RawJson| serde_json::from_str(value.get()).unwrap_or_default();
    Value::Object(kept.map(|(name, value)| (name.to_owned(), read(value))).collect())
}
