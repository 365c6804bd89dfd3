//! The path of every message: admit, parse, locate, resolve, authorize, dispatch, record.
//!
//! A transport cuts bytes into messages, passes them to [`Pipeline::receive`], and writes what comes back.
//! `Pipeline::run` has the phases in their order; each has its own file. This module knows nothing of HTTP
//! except the status of an error.

mod admit;
mod authenticate;
mod authorize;
mod batch;
mod bounds;
mod call;
mod capabilities;
mod changes;
mod context;
mod copying;
mod delivery;
mod dispatch;
mod forward;
mod forwarded;
mod handshake;
mod headers;
mod input_requests;
mod legacy;
mod listen;
mod lists;
mod locate;
mod modern;
mod output;
mod parse;
mod peek;
mod record;
mod resolve;
mod response;
mod revision;
mod snapshot;
mod subscription_guard;
mod takeover;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use context::{Connection, Header, RequestContext, Transport};
pub use copying::COPIES_BYTES_MAX;
pub use delivery::{Events, StreamEvent};
pub use forward::Homes;
pub use forwarded::{Action, Claim, Entry, Forwarded, Part, PeerRequest, SessionRequest};
pub use locate::Home;
pub use output::{OutputQueue, until_written};
pub use response::{EncodedResponse, Rejected};
pub use snapshot::{Snapshot, Snapshots};

use admit::Admission;
use call::{PendingCall, StreamItem};
use context::{FromEntry, Inbound};
use parse::parse;
use record::Record;
use takeover::Moves;

use crate::access::Rights;
use crate::admission::drain::DrainState;
use crate::admission::{CurrentRates, SharedBudget};
use crate::auth::{Client, ClientKey, Principal};
use crate::config::ServiceConfig;
use crate::mcp::{Id, RawJson, SessionPort as _};
use crate::memory::ClientMemory;
use crate::monitor::Recorder;
use crate::router::{Router, Routes};
use crate::session::{Placement, Session, SessionIds, Sessions, Shortage};
use crate::telemetry::Traces;
use crate::telemetry::metrics::Metric;
use crate::util::clock;

/// Components of a pipeline.
pub struct PipelineOptions {
    /// Changes of the lists, and events of all providers.
    pub router: Arc<Router>,
    /// Routes and rates for each message.
    pub snapshots: Snapshots,
    /// Counters of messages and calls.
    pub recorder: Arc<Recorder>,
    /// `serverInfo`, raw: at least name and version.
    pub server_info: RawJson,
    /// Ids of sessions, which name this node.
    pub session_ids: SessionIds,
    /// Sections of the configuration that bound requests and sessions.
    pub config: Arc<ServiceConfig>,
    /// Whether new clients are admitted.
    pub drain: DrainState,
    /// Cancelled to drain: listening streams end with a result, own tasks stop.
    pub stop: CancellationToken,
    /// The cluster's budget of messages.
    pub budget: SharedBudget,
    /// Spans of requests.
    pub traces: Traces,
    /// The other nodes; `None` without a cluster.
    pub homes: Option<Homes>,
}

/// Serves messages of both eras.
pub struct Pipeline {
    router: Arc<Router>,
    recorder: Arc<Recorder>,
    server_info: RawJson,
    discovered: lists::Discovered,
    config: Arc<ServiceConfig>,
    drain: DrainState,
    stop: CancellationToken,
    sessions: Sessions,
    placement: watch::Sender<Arc<Placement>>,
    moves: Moves,
    memory: ClientMemory,
    snapshots: Snapshots,
    budget: SharedBudget,
    traces: Traces,
    homes: Option<Homes>,
}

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
    /// A batch, or the request with this id, which waits for upstreams to start or for another node. Never on
    /// Streamable HTTP, where it delays no other message.
    Later(Option<Id>, BoxFuture<'static, Reply>),
    /// The reply to a message above a limit, which comes after a delay. Never on Streamable HTTP either.
    Delayed(BoxFuture<'static, Reply>),
}

impl Pipeline {
    /// Starts to serve; its tasks end with `options.stop`.
    #[must_use]
    pub fn start(options: PipelineOptions) -> Arc<Pipeline> {
        let pipeline = Arc::new(Pipeline {
            placement: watch::Sender::new(Arc::new(Placement {
                node: options.session_ids.node(),
                places: Vec::new(),
            })),
            sessions: Sessions::new(
                options.session_ids,
                options.config.clone(),
                options.recorder.metrics().clone(),
            ),
            moves: Moves::default(),
            memory: ClientMemory::new(&options.config),
            snapshots: options.snapshots,
            router: options.router,
            recorder: options.recorder,
            server_info: options.server_info,
            discovered: lists::Discovered::default(),
            config: options.config,
            drain: options.drain,
            stop: options.stop,
            budget: options.budget,
            traces: options.traces,
            homes: options.homes,
        });
        changes::follow(&pipeline);
        tokio::spawn(pipeline.stop.clone().run_until_cancelled_owned(pipeline.clone().keep_copies()));
        pipeline
    }

    /// Serves what a client sent: one message, or several in revisions that allow it.
    pub async fn receive(
        self: &Arc<Self>,
        frame: Bytes,
        context: &RequestContext,
        connection: Connection<'_>,
    ) -> Reply {
        let from = Inbound { context, connection, snapshot: self.snapshot(), entry: None, index: 0 };
        self.serve(frame, &from, context.has_headers()).await
    }

    /// Serves what an entry node has forwarded, which may be this one. The reply is neither `Later` nor `Delayed`.
    /// Also returns the number of refusals for a rate. `None`: the request has not run, because another node
    /// serves its session.
    pub async fn serve_forwarded(
        self: &Arc<Self>,
        Forwarded { context, action, claim }: &Forwarded<'_>,
        body: Bytes,
    ) -> Option<(Reply, u32)> {
        let owned = match claim {
            Some(claim) => self.own(context, *claim).await?,
            None => Ok(()),
        };
        let served = match (action, owned) {
            (Action::Message(_), Err(error)) => return Some((forward::for_each_request(&body, &error), 0)),
            (Action::Message(says), Ok(())) => {
                let entry = Arc::new(FromEntry { says: *says, violations: AtomicU32::new(0) });
                let (connection, snapshot) = (Connection::default(), self.snapshot());
                let from = Inbound { context, connection, snapshot, entry: Some(entry.clone()), index: 0 };
                return Some((self.serve(body, &from, true).await, entry.violations.load(Ordering::Relaxed)));
            }
            (Action::OpenStream(_), Err(_)) => Ok(Reply::Events(Events::retry(delivery::SSE_RETRY_MS))),
            (Action::OpenStream(after), Ok(())) => {
                self.open_stream(context, after.as_deref()).map(Reply::Events)
            }
            (Action::EndSession, _) => self.delete_session(context).await.map(|()| Reply::Nothing),
            (Action::Cancel, _) => {
                let (session, id) = (self.session(context).ok(), forward::read_id(&body));
                session.zip(id).inspect(|(session, id)| session.cancel(id));
                Ok(Reply::Nothing)
            }
            // The transport has these streams.
            (Action::PostBesideSse | Action::FailBesideSse, _) => Err(locate::no_session().into()),
        };
        Some(self.reply_to_entry(&context.client, served).await)
    }

    /// The same result for a forwarded request that is no message.
    pub async fn reply_to_entry(&self, client: &Client, served: Result<Reply, Rejected>) -> (Reply, u32) {
        let reply = match served {
            Ok(reply) => reply,
            Err(rejected) => Reply::Response(self.refuse(client, rejected).await),
        };
        // These count against the rate here. A client that is blocked for that is soon blocked at its entry too.
        let is_blocked = self.rates().get().is_some_and(|rates| rates.is_blocked(client));
        (reply, is_blocked.into())
    }

    /// Serves a message or a batch. If it `may_wait`, no other message waits behind it.
    async fn serve(self: &Arc<Self>, frame: Bytes, from: &Inbound<'_>, may_wait: bool) -> Reply {
        let reply = match self.home_of_batch(&frame, from) {
            Some(home) => self.forward_batch(home, frame, from),
            None => match self.read_batch(&frame, from.context) {
                Ok(None) if let Some(later) = self.defer(&frame, from) => later,
                Ok(None) => self.run(frame, from).await,
                Ok(Some(members)) => {
                    drop(frame);
                    Reply::Later(None, self.begin_batch(members, from))
                }
                Err(rejected) => Reply::Response(self.refused(&from.context.client, rejected)),
            },
        };
        match admit::slowed(reply) {
            Reply::Delayed(reply) | Reply::Later(_, reply) if may_wait => reply.await,
            reply => reply,
        }
    }

    /// The phases. Every message passes them: of any era and transport, alone, in a batch or forwarded.
    async fn run(self: &Arc<Self>, mut frame: Bytes, from: &Inbound<'_>) -> Reply {
        let mut record = Record::begin(&self.recorder, from.entry.is_some());
        let outcome = async {
            let admission = admit::count(from);
            let mut parsed = parse(frame.clone(), from.context)
                .map_err(|invalid| admission.of_invalid(invalid, from.rates(), &from.context.client))?;
            let home = self.home_of(&parsed, from);
            record.parsed(&mut parsed, from.context, home.is_none().then_some(&self.traces));
            self.admit(admission, &parsed, home, from)?;
            self.charge(&mut parsed, &mut frame, from)?;
            if let Some(home) = home {
                record.leave_to_home();
                return Ok(self.forward_message(
                    home,
                    (frame, parsed),
                    Entry::default().counted(0, admission),
                    from,
                ));
            }
            drop(frame);
            let session = self.locate(&parsed, from)?;
            let resolved = self.resolve(&parsed, from).await?;
            record.resolved(&resolved);
            let permitted = self.authorize(&parsed, resolved, from)?;
            self.dispatch(parsed, session, permitted, from)
        }
        .await;
        record.end(outcome)
    }

    /// The response to a message of `client` that cannot enter the phases. It counts as an invalid message.
    pub async fn refuse(&self, client: &Client, rejected: Rejected) -> EncodedResponse {
        let response = self.refused(client, rejected);
        if admit::is_used_up(response.error_code) { admit::delayed(response).await } else { response }
    }

    /// The same on a connection that stays open, which does not wait for the delay of a refusal.
    #[must_use]
    pub fn refuse_on_connection(&self, client: &Client, rejected: Rejected) -> Reply {
        admit::slowed(Reply::Response(self.refused(client, rejected)))
    }

    fn refused(&self, client: &Client, rejected: Rejected) -> EncodedResponse {
        let snapshot = self.snapshot();
        let rates = snapshot.rates.as_deref();
        let rejected = Admission::count(rates, client).of_invalid(rejected, rates, client);
        Record::begin(&self.recorder, false).refused(rejected)
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshots.borrow().clone()
    }

    /// What `principal` may use now, for work that belongs to no message.
    fn rights(&self, principal: &Principal) -> Rights {
        self.snapshots.borrow().access.rights(principal)
    }

    /// The newest routes, for work that belongs to no message.
    fn routes(&self) -> Arc<Routes> {
        self.snapshots.borrow().routes.clone()
    }

    /// Limits on the rates of single clients, as they are now and after each reload.
    #[must_use]
    pub fn rates(&self) -> CurrentRates {
        snapshot::current_rates(self.snapshots.clone())
    }

    /// Tells whether an upstream gets the header of clients with a given name, which is in lower case.
    pub fn forwards_header(&self) -> impl Fn(&str) -> bool {
        let routes = self.routes();
        move |name| routes.forwards_header(name)
    }

    /// The sessions of this node.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The memory that this node holds for clients outside of sessions.
    #[must_use]
    pub fn memory(&self) -> &ClientMemory {
        &self.memory
    }

    /// Frees everything that `session` has on this node and, unless it has moved, at upstreams.
    fn end(&self, session: &Arc<Session>) {
        let routes = self.routes();
        if !session.has_moved() {
            routes.end_inherited(&**session);
        }
        if self.sessions.end(session) {
            self.recorder.sessions_ended(1);
            routes.session_ended(session.id());
        }
    }

    /// The same, but its state stays as a copy, for its next request.
    fn shelve(&self, session: &Arc<Session>) {
        session.copy().into_iter().for_each(|copy| _ = self.sessions.copies().put(copy));
        self.end(session);
    }

    /// Ends the session that is first in line, for a new one of `client` if given; false if there is none.
    fn evict_session(&self, shortage: Shortage, client: Option<ClientKey>) -> bool {
        let idle = self.sessions.next_to_evict(shortage, client, clock::monotonic_ms());
        idle.inspect(|session| {
            self.recorder.session_evicted();
            let total = self.recorder.metrics().total(Metric::SessionsEvicted);
            // Any client can cause them.
            if total.is_power_of_two() {
                let key =
                    if shortage == Shortage::Bytes { "session.bytes_max" } else { "session.per_node_max" };
                tracing::warn!(key, total, "evicted a session of the client that uses most");
            }
            self.shelve(session);
        })
        .is_some()
    }

    /// Frees memory of sessions for `bytes` of `client`: stored events first. False if nothing can go.
    fn free_session_bytes(&self, bytes: usize, client: ClientKey) -> bool {
        self.sessions.drop_delivered();
        self.sessions.largest().into_iter().for_each(|largest| self.sessions.drop_unread(largest));
        self.sessions.has_room(bytes) || self.evict_session(Shortage::Bytes, Some(client))
    }

    /// Cancelled when this node drains.
    #[must_use]
    pub fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    /// Counters of messages and calls.
    #[must_use]
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }
}
