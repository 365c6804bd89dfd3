//! Connections that belong to one legacy session of a client each: sessions at a URL, and processes where
//! `instances = "session"`.
//!
//! It is opened with the first request of the session, with the parameters of the client's own session, and
//! ended with it. Messages of the upstream there have only one possible receiver, so several requests may run
//! at the same time.
//!
//! With `instances = "session"` the upstream keeps state for the session. If the connection is lost, the
//! session's next call gets an error that says so, and the one after it opens a new connection.
//!
//! A session that has moved between nodes continues its session at a URL. A process cannot move, so it counts as
//! lost.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connections::Connections;
use super::subscriptions::{Subscriptions, set_level};
use crate::config::Instances;
use crate::mcp::{
    Caller, Era, Method, Notification, RawJson, RawObject, Request, Responder, RpcError, SessionPort,
};
use crate::upstream::client::McpClient;
use crate::upstream::failure::Failure;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::permits::{NoPermit, RequestPermit};
use crate::upstream::session_slots::{InUse, NoSlot, SessionSlots, SlotContent, TakenSlot, in_turn};
use crate::util::clock;

/// Children that are ended at the same time while the node serves, because an end costs CPU time too.
const CHILD_ENDS_AT_ONCE: usize = 2;
/// Sessions at a URL that are ended at the same time.
const SESSION_ENDS_AT_ONCE: usize = 64;
/// Shortest time between two warnings about evictions at one upstream: any client can cause them.
const WARN_INTERVAL_MS: u64 = 60_000;
/// Interval at which the connection of a session that has moved is checked for running requests.
const MOVED_CHECK: Duration = Duration::from_millis(100);

/// Connection of one session.
pub(crate) struct SessionConnection {
    attempts: tokio::sync::Mutex<StartAttempts>,
    newest: Mutex<Option<Arc<McpClient>>>,
    /// The connection that has the state of the session's calls so far, if the upstream keeps state.
    stateful: Mutex<Option<Arc<McpClient>>>,
    /// The session had state at the upstream before it came here, and that is gone.
    is_inherited_state_lost: AtomicBool,
    /// The session has moved to another node.
    is_left: AtomicBool,
    subscriptions: Arc<Subscriptions>,
    /// Between the connections that the node opens for them.
    reopenings: Mutex<Backoff>,
    ended: CancellationToken,
}

impl SlotContent for SessionConnection {
    fn is_needed(&self) -> bool {
        !self.subscriptions.is_empty() || self.now().is_some_and(|client| client.is_at_work())
    }

    fn has_state(&self) -> bool {
        self.stateful.lock().is_some() || self.is_inherited_state_lost.load(Ordering::Relaxed)
    }
}

impl SessionConnection {
    /// Whether the connection with the session's state has ended. Each loss is reported once.
    fn take_loss(&self) -> bool {
        self.stateful.lock().take_if(|client| client.closed().is_cancelled()).is_some()
            | self.is_inherited_state_lost.swap(false, Ordering::Relaxed)
    }

    fn now(&self) -> Option<Arc<McpClient>> {
        self.newest.lock().clone().filter(|client| !client.closed().is_cancelled())
    }
}

struct StartAttempts {
    backoff: Backoff,
    /// Backoff after a failed start.
    resting: Arc<AtomicBool>,
    reason: String,
}

/// Connections of all sessions at one upstream.
pub(crate) struct SessionConnections {
    connections: Arc<Connections>,
    slots: SessionSlots<SessionConnection>,
    /// Key of the configuration that bounds them.
    key: &'static str,
    ends: Arc<Semaphore>,
    /// Earliest time of the next warning about an eviction, in milliseconds.
    warns_at_ms: AtomicU64,
}

impl SessionConnections {
    pub(crate) fn new(connections: Arc<Connections>) -> SessionConnections {
        let gateway = &connections.state.options.gateway;
        let (max, key, ends) = if connections.connector.starts_process() {
            (gateway.processes_max, "gateway.processes_max", CHILD_ENDS_AT_ONCE)
        } else {
            (gateway.sessions_max, "gateway.sessions_max", SESSION_ENDS_AT_ONCE)
        };
        let slots = SessionSlots::new(max as usize, gateway.client_percent_max);
        SessionConnections {
            connections,
            slots,
            key,
            ends: Arc::new(Semaphore::new(ends)),
            warns_at_ms: AtomicU64::new(0),
        }
    }

    /// Number of sessions with a connection.
    pub(crate) fn count(&self) -> usize {
        self.slots.count()
    }

    /// Passes a notification on to the session's connection, if it has one now.
    pub(crate) fn notify(&self, key: &str, notification: &Notification) {
        if let Some(client) = self.slots.get(key).and_then(|slot| slot.now()) {
            client.notify(notification);
        }
    }

    /// Ends the session's connection, if there is one.
    pub(crate) fn session_ended(&self, key: &str) {
        if let Some(slot) = self.slots.remove(key) {
            slot.ended.cancel();
        }
    }

    /// Leaves the session's connection to another node, and ends it here after its running requests.
    pub(crate) fn session_moved(&self, key: &str) {
        let Some(slot) = self.slots.remove(key) else { return };
        slot.subscriptions.leave();
        slot.is_left.store(true, Ordering::SeqCst);
        slot.newest.lock().iter().for_each(|client| client.leave());
        let unused = async move {
            while slot.is_in_use() {
                tokio::time::sleep(MOVED_CHECK).await;
            }
            slot.ended.cancel();
        };
        self.connections.tasks.spawn(self.connections.stop.clone().run_until_cancelled_owned(unused));
    }

    /// Ends the session at the upstream that `session` has inherited and not continued.
    pub(crate) fn end_inherited(&self, session: &dyn SessionPort) {
        let at = session.at_upstream(self.connections.state.name());
        let handle = at.handle.filter(|_| at.is_inherited);
        let Some(connection) = handle.and_then(|handle| self.connections.connector.resume(&handle)) else {
            return;
        };
        let ends = self.ends.clone();
        self.connections.tasks.spawn(async move {
            connection.transport.on_initialized();
            in_turn(&ends, connection.transport.close("the session ended".into())).await;
        });
    }

    /// Serves one request on the session's connection, which is opened if necessary.
    pub(crate) async fn call(
        self: &Arc<Self>,
        session: &Arc<dyn SessionPort>,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        permit: RequestPermit,
    ) -> Result<RawJson, RpcError> {
        let (state, method) = (&self.connections.state, &request.method);
        if *method == Method::SetLevel && self.slots.get(session.key()).and_then(|slot| slot.now()).is_none()
        {
            // A connection opened later begins with the level that the client's session has then.
            return Ok(RawObject::new().to_raw());
        }
        let slot = Arc::new(self.slot(caller, session, method)?);
        let uri = request.params.text("uri").filter(|_| *method == Method::ResourcesSubscribe);
        let subscription = uri.and_then(|uri| slot.subscriptions.hold(&uri, caller.key(), 100).ok());
        // No client reads the response to a subscription that the node renews.
        let reports_loss = self.reports_loss(method) && responder.accepts_requests();
        let mut response = Err(Failure::SessionForgotten);
        // An upstream that has forgotten the session has not looked at the request: once more, in a new one.
        for _ in 0..2 {
            let open = slot.now();
            let report_loss = || match reports_loss && slot.take_loss() {
                true => Err(self.state_gone(session, method, "its process or connection ended")),
                false => Ok(()),
            };
            report_loss()?;
            let client = match open {
                Some(client) => client,
                None => self.opened(&slot, caller, session, method).await?,
            };
            report_loss()?;
            if reports_loss && slot.stateful.lock().replace(client.clone()).is_none() {
                session.change_at_upstream(state.name(), &|at| at.has_state = true);
            }
            response = match &subscription {
                Some(subscription) => subscription.taken(&client).await.map(|()| RawObject::new().to_raw()),
                None => client.call(request, caller, responder, permit.clone()).await,
            };
            if !matches!(response, Err(Failure::SessionForgotten)) {
                break;
            }
        }
        let result = response.map_err(|failure| state.error_of(method, failure))?;
        subscription.into_iter().for_each(|held| responder.hold(Box::new(held)));
        Ok(result)
    }

    /// The session's connection, which is opened if necessary. It is not evicted while its slot is held.
    pub(super) async fn client(
        self: &Arc<Self>,
        session: &Arc<dyn SessionPort>,
        method: &Method,
        caller: &Caller,
    ) -> Result<(Arc<InUse<SessionConnection>>, Arc<McpClient>), RpcError> {
        let slot = Arc::new(self.slot(caller, session, method)?);
        let client = self.opened(&slot, caller, session, method).await?;
        Ok((slot, client))
    }

    /// Whether a request of `method` tells its session of lost state. Requests that go to all upstreams do
    /// not, because the client may not see the error of one.
    fn reports_loss(&self, method: &Method) -> bool {
        self.connections.state.options.upstream.instances == Instances::Session
            && !matches!(method, Method::SetLevel | Method::TasksList)
    }

    fn state_gone(&self, session: &Arc<dyn SessionPort>, method: &Method, cause: &str) -> RpcError {
        if self.reports_loss(method) {
            session.change_at_upstream(self.connections.state.name(), &|at| at.has_state = false);
        }
        let reason = format!("the state of this session is gone, because {cause}; the next call starts anew");
        self.connections.state.down(method, &reason)
    }

    /// The keys of a limit that was reached, with their values.
    fn keys_of(&self, limit: NoPermit) -> String {
        let percent = self.connections.state.options.gateway.client_percent_max;
        let of_all = format!("{} = {}", self.key, self.slots.max);
        match limit {
            NoPermit::Full => of_all,
            NoPermit::ClientFull => format!("gateway.client_percent_max = {percent} of {of_all}"),
        }
    }

    fn count_eviction(&self, limit: NoPermit) {
        let (state, now_ms) = (&self.connections.state, clock::monotonic_ms());
        let total = state.counts.evicted.add(1) + 1;
        let next = |at_ms| (now_ms >= at_ms).then_some(now_ms + WARN_INTERVAL_MS);
        if self.warns_at_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok() {
            tracing::warn!(
                upstream = state.name(),
                limit = self.keys_of(limit),
                total,
                "evicted an idle session at an upstream, with its state; this is logged once a minute at most"
            );
        }
    }

    /// The error for a request whose session gets no slot.
    fn no_slot(&self, session: &Arc<dyn SessionPort>, method: &Method, none: NoSlot) -> RpcError {
        match none {
            NoSlot::Refused(limit) => self.connections.state.no_session(method, limit, &self.slots, self.key),
            NoSlot::Evicted(limit) => {
                if self.reports_loss(method) {
                    self.slots.forget_eviction(session.key());
                }
                self.state_gone(session, method, &format!("it was evicted ({})", self.keys_of(limit)))
            }
        }
    }

    /// A new connection for the session. The start belongs to the session: it goes on if the request that
    /// caused it ends, and the next one finds it.
    async fn opened(
        self: &Arc<Self>,
        slot: &Arc<InUse<SessionConnection>>,
        caller: &Caller,
        session: &Arc<dyn SessionPort>,
        method: &Method,
    ) -> Result<Arc<McpClient>, RpcError> {
        let (all, slot, caller) = (self.clone(), slot.clone(), caller.clone());
        let (session, asked) = (session.clone(), method.clone());
        let opening = async move {
            let over = |reason| Err(all.connections.state.error(&asked, reason));
            tokio::select! {
                opened = all.open(&slot, &caller, &session, &asked) => opened,
                () = slot.ended.cancelled() => over("the session ended"),
                () = all.connections.stop.cancelled() => over("the node is stopping"),
            }
        };
        let opened = self.connections.tasks.spawn(opening).await;
        opened.unwrap_or_else(|_| Err(self.connections.state.error(method, "its start was cancelled")))
    }

    /// The session's connection, opened in bounded time if necessary.
    async fn open(
        self: &Arc<Self>,
        slot: &InUse<SessionConnection>,
        caller: &Caller,
        session: &Arc<dyn SessionPort>,
        method: &Method,
    ) -> Result<Arc<McpClient>, RpcError> {
        // One opens, the others wait for it.
        let mut attempts = slot.attempts.lock().await;
        if let Some(client) = slot.now() {
            return Ok(client);
        }
        let state = &self.connections.state;
        if attempts.resting.load(Ordering::Relaxed) {
            return Err(state.down(method, &format!("not available: {}", attempts.reason)));
        }
        let start = self.start(caller, session, slot);
        let is_process = self.connections.connector.starts_process();
        match if is_process { slot.in_turn(start).await } else { start.await } {
            Ok(client) => {
                attempts.backoff.reset();
                Ok(client)
            }
            Err(failure) => {
                if is_process {
                    attempts.rest(&failure);
                }
                Err(state.error_of(method, failure))
            }
        }
    }

    fn slot(
        &self,
        caller: &Caller,
        session: &Arc<dyn SessionPort>,
        method: &Method,
    ) -> Result<InUse<SessionConnection>, RpcError> {
        let state = &self.connections.state;
        let new = || {
            let backoff = Backoff::new(state.options.restart_ms);
            let attempts = StartAttempts { backoff, resting: Arc::default(), reason: String::new() };
            SessionConnection {
                attempts: tokio::sync::Mutex::new(attempts),
                newest: Mutex::default(),
                stateful: Mutex::default(),
                is_inherited_state_lost: AtomicBool::new(false),
                is_left: AtomicBool::new(false),
                subscriptions: Arc::default(),
                reopenings: Mutex::new(Backoff::new(state.options.restart_ms)),
                ended: session.ended().child_token(),
            }
        };
        let taken = self.slots.take(session.key(), caller.key(), new);
        let TakenSlot { slot, evicted } = taken.map_err(|none| self.no_slot(session, method, none))?;
        if let Some((evicted, limit)) = evicted {
            self.count_eviction(limit);
            evicted.ended.cancel();
        }
        // The session may have ended before it had a slot, and it ends only once.
        if session.ended().is_cancelled() {
            self.session_ended(session.key());
            return Err(state.error(method, "the session ended"));
        }
        Ok(slot)
    }

    async fn start(
        self: &Arc<Self>,
        caller: &Caller,
        session: &Arc<dyn SessionPort>,
        slot: &SessionConnection,
    ) -> Result<Arc<McpClient>, Failure> {
        if slot.ended.is_cancelled() {
            return Err(Failure::Closed("the session ended".into()));
        }
        let (client, has_logging) = self.connect(caller, session, slot).await?;
        // Before the request that has caused the start.
        set_level(&client, session.log_level().filter(|_| has_logging)).await;
        *slot.newest.lock() = Some(client.clone());
        if slot.is_left.load(Ordering::SeqCst) || session.has_moved() {
            client.leave();
        }
        let end =
            end_in_time(client.clone(), self.connections.clone(), slot.ended.clone(), self.ends.clone());
        let (all, caller, session) = (self.clone(), caller.clone(), session.clone());
        let (open, subscriptions) = (client.clone(), slot.subscriptions.clone());
        self.connections.tasks.spawn(async move {
            let (state, began) = (&all.connections.state, Instant::now());
            let level = || session.log_level().filter(|_| has_logging);
            let missed =
                |uri: &str| state.push(&caller, &Method::ResourceUpdated, RawObject::one("uri", uri));
            tokio::select! {
                () = end => {}
                () = subscriptions.follow(&open, level, missed) => {}
            }
            all.reopen(&caller, &session, began.elapsed()).await;
        });
        Ok(client)
    }

    /// Continues the session that `session` has inherited, or else opens a new one. Also returns whether the
    /// upstream has a log level.
    async fn connect(
        &self,
        caller: &Caller,
        session: &Arc<dyn SessionPort>,
        slot: &SessionConnection,
    ) -> Result<(Arc<McpClient>, bool), Failure> {
        let state = &self.connections.state;
        let at = Some(session.at_upstream(state.name())).filter(|at| at.is_inherited).unwrap_or_default();
        let had_state = at.has_state && state.options.upstream.instances == Instances::Session;
        let resumed = match &at.handle {
            Some(handle) => self.connections.resume_for(caller, handle).await?,
            None => None,
        };
        let (client, has_logging) = match resumed {
            Some(client) => {
                *slot.stateful.lock() = had_state.then(|| client.clone());
                (client, state.catalogs.newest(Era::Legacy).capabilities.0.get("logging").is_some())
            }
            None => {
                let (client, description) = self.connections.open_for(caller).await?;
                slot.is_inherited_state_lost.fetch_or(had_state, Ordering::Relaxed);
                (client, description.has_capability("logging"))
            }
        };
        let (handle, is_inherited) =
            (client.handle(), slot.is_left.load(Ordering::SeqCst) || session.has_moved());
        session.change_at_upstream(state.name(), &|at| {
            (at.handle, at.is_inherited) = (handle.clone(), is_inherited)
        });
        Ok((client, has_logging))
    }

    /// Opens the connection again for a client that only listens, and makes no call that would do it. The last one
    /// has ended after `age`.
    fn reopen<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        session: &'a Arc<dyn SessionPort>,
        age: Duration,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async move {
            let wanted = || {
                let slot = self.slots.get(session.key());
                let slot = slot.filter(|slot| !slot.ended.is_cancelled() && slot.now().is_none());
                slot.filter(|slot| !slot.subscriptions.is_empty())
            };
            let method = Method::ResourcesSubscribe;
            wanted().inspect(|slot| slot.reopenings.lock().ended(age));
            while let Some(delay) = wanted().map(|slot| slot.reopenings.lock().delay(jitter()))
                && self.connections.stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some()
            {
                if wanted().is_some()
                    && let Ok(slot) = self.slot(caller, session, &method)
                    && self.opened(&Arc::new(slot), caller, session, &method).await.is_ok()
                {
                    return;
                }
            }
        })
    }
}

impl StartAttempts {
    /// Makes no new attempt for a while.
    fn rest(&mut self, failure: &Failure) {
        let (resting, delay) = (self.resting.clone(), self.backoff.delay(jitter()));
        resting.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            resting.store(false, Ordering::Relaxed);
        });
        self.reason = failure.to_string();
    }
}

/// Ends a session's connection when it is over, its session ended, or the node stops.
async fn end_in_time(
    client: Arc<McpClient>,
    connections: Arc<Connections>,
    ended: CancellationToken,
    ends: Arc<Semaphore>,
) {
    let stop = &connections.stop;
    let hung = async {
        loop {
            client.suspected().await;
            if client.check().await.is_err() {
                return;
            }
        }
    };
    let reason = tokio::select! {
        () = hung, if client.has_one_stream() => "it does not respond",
        () = client.closed().cancelled() => "the connection ended",
        () = ended.cancelled() => "the session ended",
        () = stop.cancelled() => "the node is stopping",
    };
    let mut end = std::pin::pin!(in_turn(&ends, client.end(reason)));
    if stop.run_until_cancelled(end.as_mut()).await.is_none() {
        if connections.connector.starts_process() {
            // All clients have disconnected: end their processes at the same time.
            ends.close();
        }
        end.await;
    }
}
