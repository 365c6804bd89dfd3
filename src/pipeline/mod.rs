//! The path of one message: protocol era, session, provider, and response.
//!
//! A transport cuts bytes into messages, passes them to [`Pipeline::receive`], and writes what comes back.
//! This module knows nothing of HTTP except the status of an error.

mod batch;
mod bounds;
mod call;
mod capabilities;
mod changes;
mod context;
mod delivery;
mod forward;
mod handshake;
mod headers;
mod input_requests;
mod legacy;
mod listen;
mod lists;
mod modern;
mod record;
mod response;
mod revision;
mod subscription_guard;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use context::RequestContext;
pub use delivery::{Events, StreamEvent};
pub use listen::LISTENERS_MAX;
pub use response::{EncodedResponse, Rejected};

use call::{PendingCall, StreamItem};
use revision::{Revision, VersionHeader, detect_revision, parse_revision};

use crate::admission::drain::{Arrival, DrainState};
use crate::admission::{ClientRates, SharedBudget};
use crate::config::ServiceConfig;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, Id, Message, Method, RawJson, RawObject, Request, RpcError, parse};
use crate::monitor::Recorder;
use crate::relay::Relay;
use crate::router::Router;
use crate::session::{Session, Sessions, Shortage, mint};
use crate::telemetry::Traces;
use crate::util::clock;

/// Parts of a pipeline.
pub struct PipelineOptions {
    /// Route to all providers.
    pub router: Arc<Router>,
    /// Counters of messages and calls.
    pub recorder: Arc<Recorder>,
    /// `serverInfo`, raw: at least name and version.
    pub server_info: RawJson,
    /// The home that session ids name.
    pub node_id: u64,
    /// Sections of the configuration that bound requests and sessions.
    pub config: Arc<ServiceConfig>,
    /// Open `subscriptions/listen` streams; [`LISTENERS_MAX`] but in tests.
    pub listeners_max: usize,
    /// Whether new clients are admitted.
    pub drain: DrainState,
    /// Cancelled to drain: listening streams end with a result, own tasks stop.
    pub stop: CancellationToken,
    /// The cluster's budget of messages.
    pub budget: SharedBudget,
    /// Spans of requests.
    pub traces: Traces,
    /// Route to the calls that wait on other nodes; `None` without a cluster.
    pub relay: Option<Relay>,
}

/// Serves messages of both eras.
pub struct Pipeline {
    router: Arc<Router>,
    node_id: u64,
    recorder: Arc<Recorder>,
    server_info: RawJson,
    discovered: lists::Discovered,
    config: Arc<ServiceConfig>,
    drain: DrainState,
    stop: CancellationToken,
    sessions: Sessions,
    listeners: Arc<Semaphore>,
    rates: Option<Arc<ClientRates>>,
    budget: SharedBudget,
    traces: Traces,
    relay: Option<Relay>,
}

/// Backoff before a client that sends too fast gets its refusal. It slows down clients that repeat at once.
const TOO_FAST_DELAY: Duration = Duration::from_millis(100);

/// Reply to what a client sent.
pub enum Reply {
    /// No response: it was a notification or a response.
    Nothing,
    /// A response that is ready.
    Response(EncodedResponse),
    /// The parts of a response with a list, whose bytes all clients share.
    List([Bytes; 3]),
    /// This, and from now on there is a session.
    Opened(EncodedResponse, Arc<Session>),
    /// The responses to several requests that came together, in their order.
    Batch(Vec<Bytes>),
    /// The messages of a call.
    Events(Events),
    /// No response, and the call with this id is to be dropped, see [`Events::id`].
    Cancelled(Id),
}

impl Pipeline {
    /// Starts to serve; its tasks end with `options.stop`.
    #[must_use]
    pub fn start(options: PipelineOptions) -> Arc<Pipeline> {
        let pipeline = Arc::new(Pipeline {
            node_id: options.node_id,
            sessions: Sessions::new(options.node_id, options.config.clone()),
            listeners: Arc::new(Semaphore::new(options.listeners_max)),
            rates: ClientRates::new(&options.config).map(Arc::new),
            router: options.router,
            recorder: options.recorder,
            server_info: options.server_info,
            discovered: lists::Discovered::default(),
            config: options.config,
            drain: options.drain,
            stop: options.stop,
            budget: options.budget,
            traces: options.traces,
            relay: options.relay,
        });
        changes::follow(&pipeline);
        let cleaned = pipeline.clone();
        tokio::spawn(async move {
            if let Some(rates) = &cleaned.rates {
                cleaned.stop.run_until_cancelled(rates.clean()).await;
            }
        });
        pipeline
    }

    /// Serves what a client sent: one message, or several in revisions that allow it.
    pub async fn receive(self: &Arc<Self>, frame: Bytes, from: &RequestContext) -> Reply {
        let reply = match self.read_batch(&frame, from) {
            Ok(Some(messages)) => return Box::pin(self.serve_batch(messages, from)).await,
            Ok(None) => self.receive_one(frame, from).await,
            Err(rejected) => Err(rejected),
        };
        match reply {
            Ok(reply) => reply,
            Err(rejected) => Reply::Response(self.refuse(&rejected).await),
        }
    }

    async fn receive_one(self: &Arc<Self>, frame: Bytes, from: &RequestContext) -> Result<Reply, Rejected> {
        let mut message = parse(frame)?;
        let version =
            from.version().map_err(|error| Rejected { id: message.request_id().cloned(), error })?;
        let revision = detect_revision(&message, version)?;
        if let Message::Request(request) = &mut message {
            if revision.era() == Era::Modern {
                self.check_form(request, from).map_err(|error| Rejected::of(&request.id, error))?;
            }
            self.lists_whole(revision.era(), &request.method).await;
        }
        self.accept(message, revision, from)
    }

    /// Headers that repeat parts of a modern request must match it, and a stream needs a client that takes
    /// one.
    fn check_form(&self, request: &mut Request, from: &RequestContext) -> Result<(), RpcError> {
        if let Some(sent) = &from.headers {
            headers::check(sent, request, |tool| self.router.routes().header_params(Era::Modern, tool))?;
            request.param_headers = headers::params(sent);
        }
        if request.method == Method::Listen && !from.takes_stream {
            let text = "the response is a stream: Accept must list text/event-stream";
            return Err(RpcError::invalid_request(text).with_status(406));
        }
        Ok(())
    }

    /// The response to a message that is not served, which is counted.
    pub async fn refuse(&self, rejected: &Rejected) -> EncodedResponse {
        self.recorder.refused(rejected.reason());
        if [Refusal::TooFast, Refusal::ClusterBudget].iter().any(|one| rejected.error.code == one.code()) {
            tokio::time::sleep(TOO_FAST_DELAY).await;
        }
        rejected.outcome()
    }

    /// Begins to serve one message.
    fn accept(
        self: &Arc<Self>,
        mut message: Message,
        revision: Revision,
        from: &RequestContext,
    ) -> Result<Reply, Rejected> {
        self.recorder.message_in();
        let span = self.begin_span(&mut message, revision, from);
        // In a session, clients close their connection after any other status than 200.
        let is_in_session = revision.era() == Era::Legacy && from.session_id.is_some();
        let reply = self.serve(message, revision, from).map_err(|mut rejected| {
            // 404 means that the session does not exist.
            if is_in_session && rejected.error.status != 404 {
                rejected.error.status = 200;
            }
            rejected
        });
        let error_code = match &reply {
            Err(rejected) => Some(rejected.error.code),
            Ok(Reply::Response(outcome) | Reply::Opened(outcome, _)) => outcome.error_code,
            Ok(
                Reply::Nothing | Reply::List(_) | Reply::Batch(_) | Reply::Events(_) | Reply::Cancelled(_),
            ) => None,
        };
        if let (Some(span), Some(code)) = (span, error_code) {
            span.fail(code.to_string());
        }
        reply
    }

    fn serve(
        self: &Arc<Self>,
        message: Message,
        revision: Revision,
        from: &RequestContext,
    ) -> Result<Reply, Rejected> {
        if let Some(rates) = &self.rates
            && let Err(too_fast) = rates.check(&from.principal, from.address, &message)
        {
            return self.slow_down(&message, Refusal::TooFast, too_fast.key, too_fast.retry_after_ms);
        }
        if !is_free(&message)
            && let Err(retry_after_ms) = self.budget.take()
        {
            return self.slow_down(&message, Refusal::ClusterBudget, "budget cluster", retry_after_ms);
        }
        self.let_in(&message, revision.era(), from.arrival)?;
        match (message, revision.era()) {
            (Message::Request(request), Era::Modern) => self.serve_modern(request, revision, from),
            (Message::Request(request), Era::Legacy) if request.method == Method::Initialize => {
                self.initialize(&request, from)
            }
            // It may come before the session.
            (Message::Request(request), Era::Legacy)
                if request.method == Method::Ping && from.headers.is_none() && from.session_id.is_none() =>
            {
                Ok(Reply::Response(EncodedResponse::result(&request.id, &RawObject::new().to_raw())))
            }
            (Message::Request(request), Era::Legacy) => {
                let session = self.session(from).map_err(|error| Rejected::of(&request.id, error))?;
                self.serve_legacy(request, session, from.slot.clone())
            }
            (Message::Notification(notification), era) => {
                // By HTTP, modern clients close the stream instead.
                let cancelled = notification.cancelled().filter(|_| from.headers.is_none());
                if era == Era::Legacy && (cancelled.is_none() || from.session_id.is_some()) {
                    self.on_notification(&notification, &self.session(from)?);
                }
                Ok(cancelled.map_or(Reply::Nothing, Reply::Cancelled))
            }
            (Message::Response(response), _) => {
                self.session(from)?.server_requests().deliver(response);
                Ok(Reply::Nothing)
            }
        }
    }

    /// Refuses a message because `limit` is used up. Notifications have no response, so they are dropped.
    fn slow_down(
        &self,
        message: &Message,
        refusal: Refusal,
        limit: &str,
        retry_after_ms: u64,
    ) -> Result<Reply, Rejected> {
        let Message::Request(request) = message else {
            self.recorder.refused(refusal.name());
            return Ok(Reply::Nothing);
        };
        let mut error = RpcError::from(refusal).with_data(&json!({ "retryAfterMs": retry_after_ms }));
        error.message = format!("{} ({limit})", error.message);
        Err(Rejected::of(&request.id, error))
    }

    /// Names are limited in length. While an operator drains the node, it opens no sessions and serves
    /// clients without a session only on existing connections. Clients may ask for tasks that they created
    /// here from any connection.
    fn let_in(&self, message: &Message, era: Era, arrival: Arrival) -> Result<(), Rejected> {
        let Message::Request(request) = message else { return Ok(()) };
        bounds::check_names(request).map_err(|error| Rejected::of(&request.id, error))?;
        let is_new = match era {
            Era::Legacy => self.drain.is_draining() && request.method == Method::Initialize,
            Era::Modern => self.drain.came_while_draining(arrival) && !request.method.is_about_task(),
        };
        if is_new { Err(Rejected::of(&request.id, RpcError::from(Refusal::Draining))) } else { Ok(()) }
    }

    /// Limits on the rates of single clients, if they are on.
    #[must_use]
    pub fn rates(&self) -> Option<Arc<ClientRates>> {
        self.rates.clone()
    }

    /// A new id that names this node.
    #[must_use]
    pub fn mint_id(&self) -> Arc<str> {
        mint(self.node_id)
    }

    /// Whether requests can be traced now.
    #[must_use]
    pub fn is_tracing(&self) -> bool {
        self.traces.are_made()
    }

    /// The sessions of this node.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Ends `session` for everyone.
    fn end(&self, session: &Arc<Session>) {
        if self.sessions.end(session) {
            self.recorder.sessions_ended(1);
            self.router.routes().session_ended(session.id());
        }
    }

    /// Ends the session that is first in line; false if there is none.
    fn evict_session(&self, shortage: Shortage) -> bool {
        let idle = self.sessions.next_to_evict(shortage, clock::monotonic_ms());
        idle.inspect(|session| {
            self.recorder.session_evicted();
            self.end(session);
        })
        .is_some()
    }

    /// Whether a running call may wait for this message: the response to a server request, a cancellation, or
    /// a request about a task.
    #[must_use]
    pub fn is_awaited(message: &Bytes) -> bool {
        match parse(message.clone()) {
            Ok(Message::Response(_)) => true,
            Ok(Message::Notification(notification)) => notification.method == Method::Cancelled,
            Ok(Message::Request(request)) => request.method.is_about_task(),
            Err(_) => false,
        }
    }

    /// Cancelled when this node drains.
    #[must_use]
    pub fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    /// Counts the response to a request that began at `started_us`, with the code of its error if it is one.
    fn count_response(&self, method: &Method, started_us: u64, error_code: Option<i64>) {
        let micros = clock::monotonic_us().saturating_sub(started_us);
        self.recorder.responded(method, micros, error_code);
    }

    /// Counters of messages and calls.
    #[must_use]
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }
}

/// Whether the message does not count against the cluster's budget: it keeps a connection alive, or responds
/// to the node.
fn is_free(message: &Message) -> bool {
    match message {
        Message::Request(request) => request.method == Method::Ping,
        Message::Notification(_) => false,
        Message::Response(_) => true,
    }
}
