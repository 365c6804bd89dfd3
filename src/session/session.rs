//! One session: its client, subscriptions, running requests and streams.
//!
//! Nothing here waits for the client.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use erlmcp_peer::random;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::account::Account;
use super::copies::Copies;
use super::copy::{CopiedState, Counter, SessionCopy};
use super::event_id::Origin;
use super::id::holds_description;
use super::level::{LevelCounts, passes};
use super::log::{After, EventId, LoggedEvent};
use super::reader::{Reader, StreamGone};
use super::streams::{OWN, Streams};
use crate::auth::{Client, ClientKey, Principal};
use crate::config::ServiceConfig;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    ClientCapabilities, Held, Id, LogLevel, RawJson, ServerRequests, SessionPort, UpstreamSession, Version,
};

/// Most subscriptions of one session: enough for a person or an agent, and too few to fill the node's index.
const SUBSCRIPTIONS_MAX: usize = 1_000;
/// Bytes that one subscription takes beside its URI: entries in the session, the table and the upstream.
const SUBSCRIPTION_BYTES: usize = 768;
/// Copies of its URI: in the table, at the upstream, and in the request that lists all URIs there.
const URI_COPIES: usize = 3;
/// A session whose client sent nothing after `initialize` ends after this time, in milliseconds: many clients
/// only check the server.
const UNUSED_MS: u64 = 60_000;
/// A finished stream without a reader is dropped after this time, in milliseconds: a client that needs the
/// rest reconnects sooner.
const REPLAY_KEEP_MS: u64 = 300_000;
/// A session that has moved stays for this time after its last call, in milliseconds, so that a request which
/// has just found it can begin.
const MOVED_KEEP_MS: u64 = 1_000;
/// The same if a result is unread: longer than the pause before a client resumes its stream.
const MOVED_UNREAD_KEEP_MS: u64 = 10_000;
/// The epoch of a session that another node serves.
pub(super) const MOVED: u32 = 0;

/// Description that a client gave of itself when it opened the session.
#[derive(Clone)]
pub struct SessionParams {
    /// Owner of the session: only the same principal may use it.
    pub principal: Principal,
    /// The revision agreed on.
    pub version: Version,
    /// Server requests that the client takes.
    pub capabilities: Arc<ClientCapabilities>,
    /// `clientInfo`, raw.
    pub client_info: Option<RawJson>,
    /// Bytes of both, as received.
    pub described_bytes: usize,
    /// The client that opened it.
    pub address: IpAddr,
    /// Time of `initialize`, in milliseconds since 1970. `None` if the session ends with its connection, and so
    /// never moves.
    pub created_unix_ms: Option<u64>,
}

/// What all sessions of a node share.
pub(super) struct Shared {
    pub(super) node: u64,
    pub(super) config: Arc<ServiceConfig>,
    pub(super) tasks: TaskTracker,
    pub(super) levels: LevelCounts,
    pub(super) copies: Copies,
}

/// Position of a session among those of its client.
pub(super) struct QueuePosition {
    /// Last use as recorded in the queue; changed only together with the queue.
    pub(super) queued_ms: AtomicU64,
    pub(super) number: u64,
}

/// One legacy session.
pub struct Session {
    id: Arc<str>,
    params: SessionParams,
    server_requests: Arc<ServerRequests>,
    ended: CancellationToken,
    used_ms: AtomicU64,
    /// Its client sent a message after `initialize`.
    is_used: AtomicBool,
    state: Mutex<State>,
    pub(super) changed: Notify,
    /// The node's epoch when it last knew that this is the newest state, or [`MOVED`].
    pub(super) epoch: AtomicU32,
    life: u32,
    shared: Arc<Shared>,
    account: Account,
    pub(super) position: QueuePosition,
}

struct State {
    log_level: Option<LogLevel>,
    /// By URI, what the provider keeps for the subscription.
    subscriptions: BTreeMap<Arc<str>, Option<Held>>,
    running: HashMap<Id, CancellationToken>,
    streams: Streams,
    /// `None` while its id says all about it.
    history: Option<Box<History>>,
}

/// What a session needs to be copied, and to move.
#[derive(Default)]
struct History {
    /// That of its last change.
    counter: Counter,
    /// The turn of this node's changes.
    turn: u64,
    upstreams: BTreeMap<String, UpstreamSession>,
    /// As in [`CopiedState`].
    has_gap: bool,
    /// Former owners that still had running calls.
    calls_at: Vec<u64>,
}

impl State {
    /// Whether a client reads from the session or waits for a response.
    fn is_busy(&self) -> bool {
        self.streams.is_read() || !self.running.is_empty()
    }
}

/// Bytes that the node holds for one subscription to `uri`.
#[must_use]
pub fn subscription_bytes(uri: &str) -> usize {
    URI_COPIES * uri.len() + SUBSCRIPTION_BYTES
}

impl Session {
    pub(super) fn new(
        id: Arc<str>,
        params: SessionParams,
        shared: Arc<Shared>,
        account: Account,
        (now_ms, number, epoch): (u64, u64, u32),
    ) -> Session {
        let life = u32::from_be_bytes(random::bytes());
        let server_requests = ServerRequests::new(&format!("{}-", Origin { node: shared.node, life }));
        let state = State {
            log_level: None,
            subscriptions: BTreeMap::new(),
            running: HashMap::new(),
            streams: Streams::new(shared.config.replay_bytes_max, account.clone()),
            history: None,
        };
        account.charge(params.described_bytes);
        Session {
            id,
            params,
            server_requests: Arc::new(server_requests),
            ended: CancellationToken::new(),
            used_ms: AtomicU64::new(now_ms),
            is_used: AtomicBool::new(false),
            state: Mutex::new(state),
            changed: Notify::new(),
            epoch: AtomicU32::new(epoch),
            life,
            shared,
            account,
            position: QueuePosition { queued_ms: AtomicU64::new(now_ms), number },
        }
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// Opener of the session, and the description it gave.
    #[must_use]
    pub fn params(&self) -> &SessionParams {
        &self.params
    }

    /// Begins the ids of its events and of its server requests.
    #[must_use]
    pub fn origin(&self) -> Origin {
        Origin { node: self.shared.node, life: self.life }
    }

    /// The server requests to its client that are open.
    #[must_use]
    pub fn server_requests(&self) -> &Arc<ServerRequests> {
        &self.server_requests
    }

    /// Notes that its client was here.
    pub fn touch(&self, now_ms: u64) {
        self.used_ms.fetch_max(now_ms, Ordering::Relaxed);
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Sets the least severe log message wanted.
    pub fn set_log_level(&self, level: LogLevel) {
        let mut state = self.state.lock();
        if !self.ended.is_cancelled() {
            self.shared.levels.change(state.log_level.replace(level), Some(level));
            self.count_change(&mut state);
        }
    }

    /// Starts a request; it runs until the returned guard is dropped.
    ///
    /// # Errors
    /// [`NotBegun`]: the id runs already, or too many requests do.
    pub fn begin(self: &Arc<Self>, id: &Id) -> Result<RunningRequest, NotBegun> {
        let mut state = self.state.lock();
        // It may have ended since it was found.
        if self.ended.is_cancelled() {
            return Err(NotBegun::Ended);
        }
        if state.running.contains_key(id) {
            return Err(NotBegun::SameId);
        }
        if state.running.len() >= self.shared.config.limits.requests_in_flight as usize {
            return Err(NotBegun::Refused(Refusal::RequestsFull));
        }
        let cancelled = self.ended.child_token();
        state.running.insert(id.clone(), cancelled.clone());
        Ok(RunningRequest { session: self.clone(), id: id.clone(), cancelled })
    }

    /// Whether the request `id` runs and is not cancelled.
    #[must_use]
    pub fn is_running(&self, id: &Id) -> bool {
        self.state.lock().running.get(id).is_some_and(|cancelled| !cancelled.is_cancelled())
    }

    /// Cancels the request `id` if it runs.
    pub fn cancel(&self, id: &Id) {
        if let Some(cancelled) = self.state.lock().running.get(id) {
            cancelled.cancel();
        }
    }

    /// Runs `work` until it ends or the session does.
    pub fn spawn(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        self.shared.tasks.spawn(self.ended.clone().run_until_cancelled_owned(work));
    }

    /// Opens the stream of one request with its reader.
    #[must_use]
    pub fn open_stream(self: &Arc<Self>, request: Id) -> Reader {
        let (stream, number) = self.state.lock().streams.open(request);
        Reader::new(self.clone(), stream, number, 0)
    }

    /// Opens a stream for the response to `request`, whose connection broke. [`Session::replay_response`]
    /// finds it by `hash`, that of the request's content.
    #[must_use]
    pub fn keep_response(&self, request: Id, hash: u64) -> u64 {
        let mut state = self.state.lock();
        let (stream, reader) = state.streams.open(request);
        state.streams.detach(stream, reader);
        state.streams.note_broken(stream, hash);
        stream
    }

    /// The response to a request that was sent before, on a connection that broke. So it does not run twice.
    #[must_use]
    pub fn replay_response(self: &Arc<Self>, request: &Id, hash: impl Fn() -> u64) -> Option<Reader> {
        let mut state = self.state.lock();
        let stream = state.streams.broken(request, hash)?;
        let (number, start) = state.streams.attach(stream, Some(0))?;
        drop(state);
        Some(Reader::new(self.clone(), stream, number, start))
    }

    /// Reads the session's own stream, or the stream of the event `after`, starting behind that event.
    ///
    /// # Errors
    /// [`StreamGone`] if that stream no longer exists.
    pub fn read(self: &Arc<Self>, after: Option<EventId>) -> Result<Reader, StreamGone> {
        let stream = after.map_or(OWN, |id| id.stream);
        let attached = self.state.lock().streams.attach(stream, after.map(|id| id.number));
        self.changed.notify_waiters();
        let (number, start) = attached.ok_or(StreamGone)?;
        Ok(Reader::new(self.clone(), stream, number, start))
    }

    /// The URIs to which it subscribes.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<Arc<str>> {
        self.state.lock().subscriptions.keys().cloned().collect()
    }

    /// The request whose response ends `stream`; `None` for the session's own.
    pub(super) fn request_of(&self, stream: u64) -> Option<Id> {
        self.state.lock().streams.request_of(stream)
    }

    /// Appends to a request's stream. `last`: the stream ends with it.
    pub fn write(&self, stream: u64, kept: LoggedEvent, last: bool) {
        self.state.lock().streams.push(stream, kept, last);
        self.changed.notify_waiters();
    }

    /// Drops the stored notifications; false if there are none.
    pub(super) fn drop_notifications(&self) -> bool {
        self.state.lock().streams.drop_notifications()
    }

    /// Replaces the oldest large result by an error, or else drops a small one; false if there is none.
    pub(super) fn drop_result(&self) -> bool {
        let streams = &mut self.state.lock().streams;
        streams.drop_result() || streams.forget_oldest_finished()
    }

    /// Whether the sessions of its client use half of `session.bytes_max`.
    #[must_use]
    pub fn has_half_of_memory(&self) -> bool {
        self.account.has_half()
    }

    /// Whether a request runs in it.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        !self.state.lock().running.is_empty()
    }

    /// Frees the memory of all messages that a reader has taken.
    pub(super) fn drop_delivered(&self) {
        self.state.lock().streams.drop_delivered();
    }

    /// Sends `message` on the session's own stream unless the same one waits there already.
    pub fn push_level(&self, message: Bytes) {
        let mut state = self.state.lock();
        if !self.ended.is_cancelled() {
            state.streams.push_level(message);
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Whether it had not subscribed before; `None` if it has as many as it may, or has ended.
    pub(super) fn subscribe(&self, uri: &Arc<str>) -> Option<bool> {
        let mut state = self.state.lock();
        let full = state.subscriptions.len() >= SUBSCRIPTIONS_MAX;
        if self.ended.is_cancelled() || full && !state.subscriptions.contains_key(uri) {
            return None;
        }
        let is_new = !state.subscriptions.contains_key(uri);
        if is_new {
            state.subscriptions.insert(uri.clone(), None);
            self.account.charge(subscription_bytes(uri));
            self.count_change(&mut state);
        }
        Some(is_new)
    }

    /// Keeps `held` as long as the subscription to `uri`, if there is one.
    pub fn hold(&self, uri: &str, held: Held) {
        let mut state = self.state.lock();
        let before = match state.subscriptions.get_mut(uri).filter(|_| !self.has_moved()) {
            Some(position) => position.replace(held),
            None => Some(held),
        };
        // Not under the lock: the provider has locks of its own.
        drop(state);
        drop(before);
    }

    pub(super) fn unsubscribe(&self, uri: &str) {
        let mut state = self.state.lock();
        let removed = state.subscriptions.remove(uri);
        if removed.is_some() {
            self.account.free(subscription_bytes(uri));
            self.count_change(&mut state);
        }
        // Before `removed`, as in `hold`.
        drop(state);
    }

    /// The client whose use it counts for.
    #[must_use]
    pub fn client(&self) -> ClientKey {
        self.account.client()
    }

    /// When it was used last; `None` while it is busy.
    pub(super) fn idle_since_ms(&self) -> Option<u64> {
        let is_busy = self.state.lock().is_busy();
        (!is_busy).then(|| self.used_ms.load(Ordering::Relaxed))
    }

    pub(super) fn take(&self, stream: u64, reader: u64, into: &mut VecDeque<(u64, LoggedEvent)>) -> After {
        let mut state = self.state.lock();
        if self.ended.is_cancelled() {
            return After::Ended;
        }
        let after = state.streams.take(stream, reader, into);
        if stream == OWN && into.is_empty() && self.has_moved() { After::Ended } else { after }
    }

    pub(super) fn detach(&self, stream: u64, reader: u64) {
        self.state.lock().streams.detach(stream, reader);
        self.changed.notify_waiters();
    }

    /// Whether it has had no request and no reader for as long as it may.
    pub(super) fn is_idle(&self, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        state.streams.sweep(now_ms, REPLAY_KEEP_MS);
        if state.is_busy() {
            self.touch(now_ms);
            return false;
        }
        let is_used = self.is_used.load(Ordering::Relaxed);
        let idle_ms = self.shared.config.session.idle_s * 1_000;
        let idle_ms = match (self.has_moved(), state.streams.has_unread_result()) {
            (true, true) => MOVED_UNREAD_KEEP_MS,
            (true, false) => MOVED_KEEP_MS,
            (false, _) if is_used => idle_ms,
            (false, _) => UNUSED_MS.min(idle_ms),
        };
        now_ms.saturating_sub(self.used_ms.load(Ordering::Relaxed)) >= idle_ms
    }

    /// Ends everything in the session, once, and returns its subscriptions.
    pub(super) fn end(&self) -> BTreeMap<Arc<str>, Option<Held>> {
        self.ended.cancel();
        let mut state = self.state.lock();
        state.streams.clear();
        self.shared.levels.change(state.log_level.take(), None);
        let subscriptions = std::mem::take(&mut state.subscriptions);
        let kept: usize = subscriptions.keys().map(|uri| subscription_bytes(uri)).sum();
        self.account.free(self.params.described_bytes + kept);
        drop(state);
        self.changed.notify_waiters();
        subscriptions
    }
}

/// Moves between nodes.
impl Session {
    /// The counter of its state.
    #[must_use]
    pub fn counter(&self) -> Counter {
        self.state.lock().history.as_ref().map(|history| history.counter).unwrap_or_default()
    }

    /// Its state; `None` if its id says all, or if it has ended.
    #[must_use]
    pub fn copy(&self) -> Option<SessionCopy> {
        let (state, params) = (self.state.lock(), &self.params);
        let history =
            state.history.as_ref().filter(|it| it.counter.changes > 0 && !self.ended.is_cancelled())?;
        let client_info = || params.client_info.as_ref().map(|info| info.get().to_owned());
        let description = (!holds_description(params))
            .then(|| (params.capabilities.to_raw().get().to_owned(), client_info()));
        let (subscriptions, upstreams) =
            (state.subscriptions.keys().map(ToString::to_string).collect(), history.upstreams.clone());
        Some(SessionCopy {
            id: self.id.to_string(),
            client: Client { principal: params.principal.clone(), address: params.address },
            created_unix_ms: params.created_unix_ms?,
            counter: history.counter,
            state: CopiedState {
                log_level: state.log_level,
                subscriptions,
                description,
                upstreams,
                has_gap: history.has_gap,
            },
        })
    }

    /// Former owners on which calls of it may still run.
    #[must_use]
    pub fn calls_at(&self) -> Vec<u64> {
        self.state.lock().history.as_ref().map(|history| history.calls_at.clone()).unwrap_or_default()
    }

    /// Notes that another node serves it. Its own stream ends, and providers no longer keep its subscriptions.
    pub fn leave(&self) {
        self.epoch.store(MOVED, Ordering::Relaxed);
        let mut state = self.state.lock();
        let held: Vec<_> = state.subscriptions.values_mut().map(Option::take).collect();
        state.history.iter_mut().for_each(|history| history.inherit());
        drop(state);
        drop(held);
        self.changed.notify_waiters();
    }

    /// Takes everything but the subscriptions from `copy`.
    pub(super) fn restore(&self, copy: &SessionCopy) {
        let mut state = self.state.lock();
        if !self.ended.is_cancelled() {
            let level = copy.state.log_level;
            self.shared.levels.change(std::mem::replace(&mut state.log_level, level), level);
        }
        let history = state.history.get_or_insert_default();
        (history.counter, history.upstreams) = (copy.counter, copy.state.upstreams.clone());
        history.has_gap = copy.state.has_gap;
        history.inherit();
    }

    /// Notes that the cluster has lost the state that it had, if any.
    pub fn note_gap(&self) {
        self.state.lock().history.get_or_insert_default().has_gap = true;
    }

    /// Begins a turn of this node as its owner, at `least_turn` or later.
    pub(super) fn begin_turn(&self, least_turn: u64, calls_at: Vec<u64>) {
        let mut state = self.state.lock();
        let history = state.history.get_or_insert_default();
        history.turn = least_turn.max(history.counter.turn.saturating_add(1));
        history.calls_at = calls_at;
    }

    /// Counts its description as a change, if its id does not hold it.
    pub(super) fn copy_description(&self) {
        if !holds_description(&self.params) {
            self.count_change(&mut self.state.lock());
        }
    }

    /// Counts a change that the client has made.
    fn count_change(&self, state: &mut State) {
        self.count(state, true);
    }

    fn count(&self, state: &mut State, is_by_client: bool) {
        if self.params.created_unix_ms.is_some() && !self.ended.is_cancelled() {
            let History { counter, turn, .. } = &mut **state.history.get_or_insert_default();
            let is_set_by_client = counter.is_set_by_client || is_by_client;
            *counter = Counter { is_set_by_client, turn: *turn, changes: counter.changes + 1 };
            self.shared.copies.mark_pending(self.id.clone());
        }
    }
}

impl History {
    fn inherit(&mut self) {
        self.upstreams.values_mut().for_each(|at| at.is_inherited = true);
    }

    fn at(&self, upstream: &str) -> UpstreamSession {
        let unknown =
            || UpstreamSession { handle: None, has_state: self.has_gap, is_inherited: self.has_gap };
        self.upstreams.get(upstream).cloned().unwrap_or_else(unknown)
    }
}

impl SessionPort for Session {
    fn has_moved(&self) -> bool {
        self.epoch.load(Ordering::Relaxed) == MOVED
    }

    fn at_upstream(&self, upstream: &str) -> UpstreamSession {
        self.state.lock().history.as_ref().map(|history| history.at(upstream)).unwrap_or_default()
    }

    fn change_at_upstream(&self, upstream: &str, change: &dyn Fn(&mut UpstreamSession)) {
        let mut state = self.state.lock();
        let before = state.history.as_ref().map(|history| history.at(upstream)).unwrap_or_default();
        let mut now = before.clone();
        change(&mut now);
        if now == before || self.params.created_unix_ms.is_none() {
            return;
        }
        if (&now.handle, now.has_state) != (&before.handle, before.has_state) {
            self.count(&mut state, false);
        }
        state.history.get_or_insert_default().upstreams.insert(upstream.to_owned(), now);
    }

    fn key(&self) -> &str {
        &self.id
    }

    fn push(&self, message: Bytes) {
        let wanted = SessionPort::log_level(self).unwrap_or(LogLevel::Debug);
        if !passes(&message, Some(wanted)) {
            return;
        }
        let mut state = self.state.lock();
        // Nothing would free it.
        if !self.ended.is_cancelled() {
            state.streams.push(OWN, LoggedEvent::Message(message), false);
        }
        drop(state);
        self.changed.notify_waiters();
    }

    fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    fn log_level(&self) -> Option<LogLevel> {
        self.state.lock().log_level
    }

    fn least_log_level(&self) -> Option<LogLevel> {
        self.shared.levels.least()
    }

    fn server_requests(&self) -> Option<Arc<ServerRequests>> {
        Some(self.server_requests.clone())
    }

    fn subscribes(&self, uri: &str) -> bool {
        self.state.lock().subscriptions.contains_key(uri)
    }
}

/// Why a request does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotBegun {
    /// The session has ended.
    Ended,
    /// A request of that id runs in the session already.
    SameId,
    /// The session may not run more.
    Refused(Refusal),
}

/// One request that runs in a session; dropping it frees its id.
pub struct RunningRequest {
    session: Arc<Session>,
    id: Id,
    cancelled: CancellationToken,
}

impl RunningRequest {
    /// Cancelled by the client, or by the end of the session.
    #[must_use]
    pub fn cancelled(&self) -> &CancellationToken {
        &self.cancelled
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        self.session.state.lock().running.remove(&self.id);
    }
}
