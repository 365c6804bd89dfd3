//! Calls of modern clients at legacy upstreams that ask something.
//!
//! Such an upstream asks in the middle of a call, and waits. A modern client gets the input requests as the
//! result of its request, and sends it again with the responses. Meanwhile the call is suspended here:
//! it goes on in a task, with its time limits, and all that it holds is charged to its client.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::auth::Principal;
use crate::mcp::{
    Caller, INPUT_REQUIRED, Id, JsonDigest, Message, Method, Outbound, Outbox, RawJson, RawObject, Request,
    RequestStates, Responder, Response, ServerRequests, is_notification, parse_from_upstream, raw,
};
use crate::memory::{Charge, Eviction};
use crate::upstream::client::unanswered;
use crate::upstream::failure::Failure;

use super::to_legacy::outcome;

/// Time for further input requests after the first one: they go to the client together.
const GATHERING: Duration = Duration::from_millis(20);
/// Time for an upstream to end a call whose client did not come back.
const ENDING: Duration = Duration::from_secs(1);
/// Bytes of notifications that wait for the client; further ones are dropped.
const NOTIFICATIONS_BYTES_MAX: usize = 64 * 1024;
/// Bytes that a suspended call takes beside its request and the messages of its upstream.
const SUSPENDED_BYTES: usize = 8 * 1024;

type Outcome = Result<RawJson, Failure>;

/// The suspended calls of one upstream.
pub(in crate::upstream) struct SuspendedCalls {
    states: RequestStates,
    /// Time for a client to send its responses.
    input_timeout: Duration,
    calls: Mutex<HashMap<String, Claim>>,
    /// Calls that were suspended, and whose clients have no result yet.
    unfinished: TaskTracker,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// The request that a client must send again: its sender, its method and its params.
type Repeated = (Principal, Method, JsonDigest);

/// The request for a suspended call, and the channel through which its task is asked for it.
type Claim = (Repeated, oneshot::Sender<oneshot::Sender<SuspendedCall>>);

/// A call that can ask its client.
struct SuspendedCall {
    work: Pin<Box<dyn Future<Output = Outcome> + Send>>,
    messages: Outbox,
    server_requests: Arc<ServerRequests>,
    /// Input requests without a response, by their id.
    open: BTreeMap<String, Request>,
    /// Messages that arrived while it was suspended, and its outcome if it ended then.
    kept: Vec<Outbound>,
    outcome: Option<Outcome>,
    /// That of its request.
    charge: Option<Arc<Charge>>,
    unfinished: Option<TaskTrackerToken>,
    _cancel: DropGuard,
}

impl SuspendedCalls {
    pub(in crate::upstream) fn new(
        states: RequestStates,
        input_timeout: Duration,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Arc<SuspendedCalls> {
        Arc::new(SuspendedCalls {
            states,
            input_timeout,
            calls: Mutex::default(),
            unfinished: TaskTracker::new(),
            tasks,
            stop,
        })
    }

    /// Resolves when no call is suspended, and those that were have ended.
    pub(in crate::upstream) async fn all_ended(&self) {
        self.unfinished.close();
        self.unfinished.wait().await;
    }

    /// Gives up the calls of principals that `exists` denies.
    pub(in crate::upstream) fn retain(&self, exists: &dyn Fn(&Principal) -> bool) {
        self.calls.lock().retain(|_, ((principal, ..), _)| exists(principal));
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
            kept: Vec::new(),
            outcome: None,
            charge: request.meta.charge.clone(),
            unfinished: None,
            _cancel: cancelled.drop_guard(),
        };
        outcome(request, caller, self.go_on(call, || repeated(request, caller), responder).await)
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
        let (repeated, (reply, handed_over)) = (repeated(request, caller), oneshot::channel());
        if let Entry::Occupied(claim) = self.calls.lock().entry(state.to_owned())
            && claim.get().0 == repeated
        {
            let _ = claim.remove().1.send(reply);
        } else {
            drop(reply);
        }
        let mut call = handed_over.await.map_err(|_| Failure::Refused(RequestStates::refusal()))?;
        let responses = request.params.object("inputResponses").unwrap_or_default();
        for (id, response) in responses.iter() {
            if call.open.remove(id).is_some() {
                call.respond(id, Ok(response.to_owned()));
            }
        }
        outcome(request, caller, self.go_on(call, || repeated, responder).await)
    }

    /// Runs a call to its end, or until the client has to respond.
    async fn go_on(
        self: &Arc<SuspendedCalls>,
        mut call: SuspendedCall,
        repeated: impl FnOnce() -> Repeated,
        responder: &Responder,
    ) -> Outcome {
        if let Some(outcome) = call.run(responder).await? {
            return outcome;
        }
        let mut input_requests = RawObject::new();
        for (id, input_request) in &call.open {
            let mut members = RawObject::one("method", input_request.method.as_str());
            if !input_request.params.is_empty() {
                members.set("params", input_request.params.to_raw());
            }
            input_requests.set(id, members.to_raw());
        }
        let (state, mut result) = (self.states.mint(), RawObject::one("resultType", INPUT_REQUIRED));
        result.set("inputRequests", input_requests.to_raw());
        result.set("requestState", raw(&state));
        let (result, (claim, claimed)) = (result.to_raw(), oneshot::channel());
        call.unfinished.get_or_insert_with(|| self.unfinished.token());
        self.calls.lock().insert(state.clone(), (repeated(), claim));
        self.tasks.spawn(self.clone().suspend(state, call, result.get().len(), claimed));
        Ok(result)
    }

    /// Runs `call`, whose input requests have `bytes` bytes, until its client comes back or it is given up.
    async fn suspend(
        self: Arc<SuspendedCalls>,
        state: String,
        mut call: SuspendedCall,
        bytes: usize,
        claimed: oneshot::Receiver<oneshot::Sender<SuspendedCall>>,
    ) {
        tokio::select! {
            biased;
            claim = claimed => if let Ok(reply) = claim {
                return drop(reply.send(call));
            },
            () = call.run_alone(bytes) => {}
            () = tokio::time::sleep(self.input_timeout) => {}
            () = self.stop.cancelled() => {}
        }
        self.calls.lock().remove(&state);
        call.give_up().await;
    }
}

impl SuspendedCall {
    /// Runs without its client, and keeps its messages. Returns if their memory is needed.
    async fn run_alone(&mut self, asked_bytes: usize) {
        let (eviction, mut bytes, mut notified) =
            (Arc::<Eviction>::default(), SUSPENDED_BYTES + asked_bytes, 0);
        let loan = self.charge.as_ref().and_then(|it| it.lend_beside(bytes, Arc::downgrade(&eviction) as _));
        loop {
            bytes += tokio::select! {
                biased;
                () = poll_fn(|cx| eviction.poll(cx)) => return,
                Some(message) = self.messages.recv() => {
                    let Outbound::Message(text) = &message else { continue };
                    let size = text.len();
                    if is_notification(text) {
                        notified += size;
                        if notified > NOTIFICATIONS_BYTES_MAX {
                            continue;
                        }
                    }
                    self.kept.push(message);
                    size
                }
                outcome = &mut self.work, if self.outcome.is_none() => size_of_outcome(self.outcome.insert(outcome)),
            };
            loan.iter().for_each(|loan| loan.grow_to(bytes));
        }
    }

    /// Ends a call whose client did not come back.
    async fn give_up(mut self) {
        for (id, input_request) in std::mem::take(&mut self.open) {
            self.respond(&id, unanswered(&input_request.method));
        }
        let SuspendedCall { work, mut messages, outcome: None, .. } = self else { return };
        let _ = tokio::time::timeout(ENDING, async {
            tokio::join!(work, async { while messages.recv().await.is_some() {} })
        })
        .await;
    }

    fn respond(&self, id: &str, outcome: Result<RawJson, RawJson>) {
        // The upstream may have withdrawn its input request.
        let _ = self.server_requests.deliver(Response { id: Some(Id::from_text(id)), outcome });
    }

    /// Runs until it has ended, or until input requests wait for the client (`None`).
    async fn run(&mut self, responder: &Responder) -> Result<Option<Outcome>, Failure> {
        for message in std::mem::take(&mut self.kept) {
            self.take(message, responder).await?;
        }
        if let Some(outcome) = self.outcome.take() {
            return Ok(Some(outcome));
        }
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
        match parse_from_upstream(message) {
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

fn size_of_outcome(outcome: &Outcome) -> usize {
    match outcome {
        Ok(result) => result.get().len(),
        Err(Failure::Refused(error)) => {
            2 * error.message.len() + error.data.as_ref().map_or(0, |data| data.get().len())
        }
        Err(_) => 0,
    }
}

/// What a client repeats when it responds.
fn repeated(request: &Request, caller: &Caller) -> Repeated {
    let params =
        request.params.iter().filter(|(name, _)| !["_meta", "inputResponses", "requestState"].contains(name));
    (caller.principal.clone(), request.method.clone(), JsonDigest::of_members(params))
}
