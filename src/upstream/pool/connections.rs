//! Connections to one upstream: how they are opened, and those that its clients share.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::subscriptions::Subscriptions;
use crate::api::HealthState;
use crate::mcp::{Caller, Era, LogLevel, Method, Notification, RequestStates, RpcError, SessionHandle};
use crate::upstream::bridge::SuspendedCalls;
use crate::upstream::catalog::{ListChanges, ServerDescription};
use crate::upstream::client::{McpClient, NotificationSink, RequestTable, handshake, wants};
use crate::upstream::failure::Failure;
use crate::upstream::health::HealthCell;
use crate::upstream::health::availability::EraAvailability;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::transport::{Connection, Connector};
use crate::upstream::upstream_state::UpstreamState;

/// Shortest time between starts of a failing child if calls request them.
const CHILD_STARTS_APART: Duration = Duration::from_secs(1);

/// Longest time for which a call to a URL that is down waits for a new try.
const TRY_MAX: Duration = Duration::from_secs(5);

/// Longest wait for the response to `server/discover`; older servers give none.
const DISCOVER_MAX: Duration = Duration::from_secs(10);

/// Everything that has to do with connections to one upstream.
pub(crate) struct Connections {
    pub(crate) state: Arc<UpstreamState>,
    pub(crate) connector: Box<dyn Connector>,
    /// Each session of a client has a connection of its own.
    pub(crate) are_apart: bool,
    /// Shared connections, by the era that they serve.
    pub(crate) availability: EraAvailability<Arc<McpClient>>,
    /// Resources that clients of the shared connections want to know about, by the era in which the upstream
    /// is asked: modern, legacy.
    subscriptions: [Arc<Subscriptions>; 2],
    /// Least severe log message that any of these clients wants.
    pub(crate) log_level: Mutex<Option<LogLevel>>,
    pub(crate) changes: Arc<ListChanges>,
    /// Calls that wait for responses of their clients.
    pub(crate) suspended: Arc<SuspendedCalls>,
    /// Recognises the states of such calls.
    pub(crate) states: RequestStates,
    /// A call arrived while it was not available: try again.
    wake: Notify,
    all_requests: Arc<RequestTable>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// A shared connection, and the upstream's description of itself in each era of that connection.
#[derive(Clone)]
pub(crate) struct SharedConnection {
    pub(crate) client: Arc<McpClient>,
    pub(crate) sink: Arc<SharedSink>,
    pub(crate) modern: Option<ServerDescription>,
    pub(crate) legacy: Option<ServerDescription>,
}

impl Connections {
    pub(crate) fn new(
        state: Arc<UpstreamState>,
        connector: Box<dyn Connector>,
        are_apart: bool,
        states: RequestStates,
        stop: CancellationToken,
        tasks: TaskTracker,
    ) -> Arc<Connections> {
        let kept = Duration::from_millis(state.options.gateway.input_timeout_ms);
        let suspended = SuspendedCalls::new(states.clone(), kept, tasks.clone(), stop.clone());
        Arc::new(Connections {
            state,
            suspended,
            states,
            connector,
            are_apart,
            availability: EraAvailability::new(),
            subscriptions: Default::default(),
            log_level: Mutex::default(),
            changes: Arc::default(),
            wake: Notify::new(),
            all_requests: Arc::default(),
            stop,
            tasks,
        })
    }

    /// Resources for which the upstream is asked in `era`.
    pub(crate) fn subscriptions(&self, era: Era) -> &Arc<Subscriptions> {
        let [modern, legacy] = &self.subscriptions;
        if era == Era::Modern { modern } else { legacy }
    }

    /// Whether no client of the shared connections wants to know about a resource.
    pub(crate) fn has_no_listener(&self) -> bool {
        self.subscriptions.iter().all(|subscriptions| subscriptions.is_empty())
    }

    /// Opens a connection for all clients; no handshake yet.
    pub(crate) async fn open_shared(&self) -> Result<SharedConnection, Failure> {
        let connection = self.connector.connect(true).await?;
        let (state, changes) = (self.state.clone(), self.changes.clone());
        let sink = Arc::new(SharedSink { state, changes, acknowledged: watch::Sender::new(()) });
        let client = McpClient::start(self.state.clone(), connection, sink.clone());
        Ok(SharedConnection { client, sink, modern: None, legacy: None })
    }

    /// Opens a connection for one session of a client, as the client opened it with us.
    pub(crate) async fn open_for(
        &self,
        caller: &Caller,
    ) -> Result<(Arc<McpClient>, ServerDescription), Failure> {
        let client = self.client_for(caller, self.connector.connect(false).await?);
        let params = handshake::initialize_for(caller);
        match client.initialize(params, &self.all_requests, self.state.options.start_timeout()).await {
            Ok(description) => Ok((client, description)),
            Err(failure) => Err(given_up(&client, failure).await),
        }
    }

    /// Continues the session `handle` of a client; `None` if the upstream has lost it.
    pub(crate) async fn resume_for(
        &self,
        caller: &Caller,
        handle: &SessionHandle,
    ) -> Result<Option<Arc<McpClient>>, Failure> {
        let Some(connection) = self.connector.resume(handle) else { return Ok(None) };
        let client = self.client_for(caller, connection);
        Ok(client.resume(self.state.options.start_timeout()).await?.then_some(client))
    }

    fn client_for(&self, caller: &Caller, connection: Connection) -> Arc<McpClient> {
        let (state, changes) = (self.state.clone(), self.changes.clone());
        let sink = Arc::new(SessionSink { state, changes, caller: caller.clone() });
        McpClient::start(self.state.clone(), connection, sink)
    }

    /// The shared connection for `era`. Waits for a first start, or a new try at a URL, in bounded time.
    ///
    /// # Errors
    /// The reason why `method` cannot be served.
    pub(crate) async fn ready(&self, era: Era, method: &Method) -> Result<Arc<McpClient>, RpcError> {
        match self.open_now(era) {
            Some(client) => Ok(client),
            None => {
                let ready = Box::pin(self.stop.run_until_cancelled(self.wait_until_ready(era, method))).await;
                ready.unwrap_or_else(|| Err(self.state.down(method, "it was stopped; try again")))
            }
        }
    }

    async fn wait_until_ready(&self, era: Era, method: &Method) -> Result<Arc<McpClient>, RpcError> {
        let noticed = self.availability.change(era);
        if self.availability.now(era).is_some_and(|client| client.closed().is_cancelled()) {
            let _ = tokio::time::timeout(TRY_MAX, noticed).await;
        }
        let ready = self.availability.ready(&self.state, era, method).await;
        if ready.is_ok() {
            return ready;
        }
        let tried = self.availability.change(era);
        self.try_again();
        if self.connector.starts_process() {
            return ready;
        }
        // A server that was down may be back, and to find out costs little.
        let _ = tokio::time::timeout(TRY_MAX, tried).await;
        self.availability.ready(&self.state, era, method).await
    }

    /// Not a connection that has ended, although its supervisor may not have noticed that yet.
    fn open_now(&self, era: Era) -> Option<Arc<McpClient>> {
        self.availability.now(era).filter(|client| !client.closed().is_cancelled())
    }

    /// The shared connection for `era`, if it is open. Otherwise its start begins.
    pub(crate) fn ready_now(&self, era: Era) -> Option<Arc<McpClient>> {
        let client = self.open_now(era);
        if client.is_none() {
            self.availability.wake(era);
        }
        client
    }

    /// Ends the backoff before the next attempt to open a connection, if there is one.
    pub(crate) fn try_again(&self) {
        self.wake.notify_one();
    }

    /// Process ids of the shared children.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let clients = [Era::Modern, Era::Legacy].into_iter().filter_map(|era| self.availability.now(era));
        let mut pids: Vec<u32> = clients.filter_map(|client| client.pid()).collect();
        pids.dedup();
        pids
    }

    /// Waits after a failure until the next start is due. False if the node stops.
    pub(crate) async fn rest(&self, failure: &Failure, health: &HealthCell, backoff: &mut Backoff) -> bool {
        let delay = backoff.delay(jitter());
        let (upstream, reason) =
            (self.state.name(), self.state.secrets.redact(&failure.for_log()).into_owned());
        if let Some(failures) = health.failed(&self.state.secrets.redact(&failure.to_string()), &reason) {
            let retry_in_ms = delay.as_millis();
            tracing::warn!(upstream, reason, failures, retry_in_ms, "upstream is not available");
        }
        self.state.tried.cancel();
        let woken = async {
            // A start costs CPU time, so calls must not cause more starts than this.
            let process = if self.connector.starts_process() { CHILD_STARTS_APART } else { Duration::ZERO };
            let least = Duration::from_millis(self.state.options.restart_ms.0).max(process);
            tokio::time::sleep(delay.min(least)).await;
            self.wake.notified().await;
        };
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = woken => {}
            () = self.stop.cancelled() => {
                health.set(HealthState::Stopped);
                return false;
            }
        }
        health.restarting();
        true
    }
}

impl SharedConnection {
    /// Makes the handshake of the modern era with an upstream that may not support it.
    pub(crate) async fn discover(&mut self) -> Result<(), Failure> {
        self.modern = Some(self.client.discover(DISCOVER_MAX).await?);
        Ok(())
    }

    /// Makes that handshake with a new process that is known to support it, and has its whole time to start.
    pub(crate) async fn rediscover(&mut self, connections: &Connections) -> Result<(), Failure> {
        self.modern = Some(self.client.discover(connections.state.options.start_timeout()).await?);
        Ok(())
    }

    /// Opens the session that all legacy clients share.
    pub(crate) async fn initialize(&mut self, connections: &Connections) -> Result<(), Failure> {
        // Modern clients use it too if the upstream does not speak their era.
        let server_requests = !connections.are_apart || self.modern.is_none();
        let params =
            handshake::initialize_for_node(server_requests, server_requests && connections.are_apart);
        let within = connections.state.options.start_timeout();
        self.legacy = Some(self.client.initialize(params, &connections.all_requests, within).await?);
        Ok(())
    }

    /// Makes the handshake of an era that the upstream did not support before. False if that fails, or if it
    /// supports both.
    pub(crate) async fn learn(&mut self, connections: &Connections) -> bool {
        match (&self.modern, &self.legacy) {
            (None, _) => self.discover().await.is_ok(),
            (_, None) => self.initialize(connections).await.is_ok(),
            _ => false,
        }
    }

    /// Eras that the upstream supports there.
    pub(crate) fn eras(&self) -> Vec<Era> {
        [Era::Modern, Era::Legacy].into_iter().filter(|era| self.description(*era).is_some()).collect()
    }

    /// Self-description of the upstream in `era`.
    pub(crate) fn description(&self, era: Era) -> Option<&ServerDescription> {
        match era {
            Era::Modern => self.modern.as_ref(),
            Era::Legacy => self.legacy.as_ref(),
        }
    }
}

/// Gives up an unusable connection, because of `failure` or of what ended it before.
pub(crate) async fn given_up(client: &McpClient, failure: Failure) -> Failure {
    if !client.closed().is_cancelled() {
        client.close(&failure.to_string());
        return failure;
    }
    client.end("").await
}

/// Sink of a connection that clients share.
pub(crate) struct SharedSink {
    state: Arc<UpstreamState>,
    changes: Arc<ListChanges>,
    /// Changes with each acknowledged `subscriptions/listen`.
    acknowledged: watch::Sender<()>,
}

impl SharedSink {
    /// Resolves with the next acknowledged `subscriptions/listen`.
    pub(crate) fn acknowledged(&self) -> impl Future<Output = ()> + use<> {
        let mut acknowledged = self.acknowledged.subscribe();
        async move { drop(acknowledged.changed().await) }
    }
}

impl NotificationSink for SharedSink {
    /// The lists are read with the next connection.
    fn on_session_lost(&self) {}

    fn on_notification(&self, notification: Notification) {
        let Notification { method, params, .. } = notification;
        if method == Method::ListenAcknowledged {
            self.acknowledged.send_replace(());
            return;
        }
        if self.changes.note_announced(&method) || self.state.on_event(&method, &params) {
            return;
        }
        // A log line without a running request, or an unknown message: it could belong to any of the clients.
        self.state.unowned(&method);
    }
}

/// Sink of a connection that belongs to one session of a client.
struct SessionSink {
    state: Arc<UpstreamState>,
    changes: Arc<ListChanges>,
    caller: Caller,
}

impl NotificationSink for SessionSink {
    fn on_session_lost(&self) {
        self.changes.anything();
    }

    fn caller(&self) -> Option<&Caller> {
        Some(&self.caller)
    }

    fn on_notification(&self, notification: Notification) {
        let Notification { method, params, .. } = notification;
        // The lists shown are those of the shared connection, and they may well have the same news.
        if method.is_list_change() {
            self.changes.note_announced(&method);
            return;
        }
        let is_wanted = method != Method::LogMessage || wants(&self.caller, &params);
        match self.caller.session {
            Some(_) if is_wanted => self.state.push(&self.caller, &method, params),
            _ => drop(self.state.counts.dropped.add(1)),
        }
    }
}
