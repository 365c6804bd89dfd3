//! An upstream as a [`Provider`]: which connection serves a request.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{broadcast, watch};

use super::bridge;
use super::client::{McpClient, progress_tokens};
use super::failure::Failure;
use super::permits::{NoPermit, RequestPermit};
use super::pool::connections::Connections;
use super::pool::processes::Processes;
use super::pool::sessions::SessionConnections;
use super::pool::single_call::call_in_own_session;
use super::pool::subscriptions::URIS_MAX;
use super::supervisor::supervise;
use super::upstream_state::UpstreamState;
use crate::api::{Tool, Upstream};
use crate::auth::Principal;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Catalog, Era, Event, ListKind, LogLevel, Method, Names, Notification, Provider, RawJson,
    RawObject, Request, RequestStates, Responder, RpcError, Served, SessionPort,
};
use crate::util::clock;

/// Interval at which a removed upstream is checked for running requests.
const RETIRE_CHECK: Duration = Duration::from_millis(100);

/// One upstream.
pub(super) struct UpstreamProvider {
    /// Those of the first process, or of the URL.
    connections: Arc<Connections>,
    processes: Arc<Processes>,
    sessions: Option<Arc<SessionConnections>>,
    prefix: Option<String>,
}

impl UpstreamProvider {
    /// Starts to probe the upstream; its connections end when it is stopped.
    pub(super) fn start(processes: Processes) -> Arc<UpstreamProvider> {
        let (connections, processes) = (processes.all[0].clone(), Arc::new(processes));
        processes.all.iter().for_each(|process| drop(process.tasks.spawn(supervise(process.clone()))));
        let sessions = connections.are_apart.then(|| Arc::new(SessionConnections::new(connections.clone())));
        let prefix = connections.state.options.prefix.clone();
        Arc::new(UpstreamProvider { connections, processes, sessions, prefix })
    }

    /// This upstream, with `prefix` for its names. If it is not available, it is tried again at once.
    pub(super) fn kept(&self, prefix: Option<&str>) -> Arc<UpstreamProvider> {
        let (connections, sessions) = (self.connections.clone(), self.sessions.clone());
        let processes = self.processes.clone();
        processes.all.iter().for_each(|process| process.try_again());
        Arc::new(UpstreamProvider { connections, processes, sessions, prefix: prefix.map(ToOwned::to_owned) })
    }

    /// Ends its connections when the running requests are over, or have taken as long as one may.
    pub(super) async fn retire(&self) {
        let longest = Duration::from_millis(self.connections.state.options.call_max_ms);
        let unused = async {
            // Requests that have just taken the old snapshot have no permit yet.
            tokio::time::sleep(RETIRE_CHECK).await;
            while self.connections.state.in_flight() > 0 {
                tokio::time::sleep(RETIRE_CHECK).await;
            }
        };
        let _ = tokio::time::timeout(longest, unused).await;
        self.connections.stop.cancel();
    }

    /// Resolves when no call there waits for its client, and those that did have ended.
    pub(super) async fn suspended_calls_ended(&self) {
        self.connections.suspended.all_ended().await;
    }

    /// Current state.
    pub(super) fn health(&self) -> Upstream {
        let connections = &self.connections;
        let sessions = self.sessions.as_ref().map_or(0, |sessions| sessions.count());
        let pids = self.processes.all.iter().flat_map(|process| process.pids()).collect();
        connections.state.health(connections.connector.name(), pids, sessions)
    }

    /// All its tools, also the hidden ones.
    pub(super) fn tools(&self) -> Vec<Tool> {
        let (visibility, kind) = (&self.connections.state.visibility, ListKind::Tools);
        let tool = |name: &Arc<str>| Tool {
            name: self.prefix().map_or_else(|| name.to_string(), |prefix| kind.prefixed(prefix, name)),
            upstream: self.name().to_owned(),
            upstream_name: name.to_string(),
            hidden_because: visibility.hides(kind, name).map(|hidden| hidden.to_string()),
        };
        visibility.tools().iter().map(tool).collect()
    }

    pub(super) fn state(&self) -> &Arc<UpstreamState> {
        &self.connections.state
    }

    /// A forged state names no node, so its request is not forwarded and ends here.
    fn has_forged_state(&self, request: &Request) -> bool {
        request.params.text("requestState").is_some_and(|state| self.connections.states.is_forged(&state))
    }

    /// Rare ways are boxed: a future is as large as its largest way, and each call copies it.
    async fn pass(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        permit: RequestPermit,
    ) -> Result<RawJson, RpcError> {
        let (connections, method) = (&self.connections, &request.method);
        let catalogs = &connections.state.catalogs;
        if let (Some(sessions), Some(session)) = (&self.sessions, &caller.session) {
            if !connections.connector.starts_process() {
                // One server for all: if it is down, it is for this session too.
                connections.ready(Era::Legacy, method).await?;
            }
            if catalogs.may_support(Era::Legacy) {
                connections.state.spend(method)?;
                return Box::pin(sessions.call(session, request, caller, responder, permit)).await;
            }
        }
        match method {
            Method::ResourcesSubscribe => return Box::pin(self.subscribe(request, caller, responder)).await,
            Method::SetLevel => {
                let session = caller.session.as_ref();
                let level = session.and_then(|session| session.least_log_level());
                return Box::pin(self.log_at_least(level)).await;
            }
            _ => {}
        }
        if let (Some(sessions), None) = (&self.sessions, &caller.session)
            && (connections.connector.starts_process()
                || !caller.principal.is_anonymous()
                || request.meta.headers_in(self.forwarded_headers()).next().is_some())
        {
            if !catalogs.is_known() {
                connections.ready(caller.era(), method).await?;
            }
            if !catalogs.may_support(caller.era()) {
                connections.state.spend(method)?;
                let called =
                    Box::pin(call_in_own_session(sessions, connections, request, caller, responder, permit));
                return called.await.map_err(|failure| connections.state.error_of(method, failure));
            }
        }
        self.pass_shared(request, caller, responder, permit).await
    }

    /// Serves a request on a connection that clients share.
    async fn pass_shared(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        permit: RequestPermit,
    ) -> Result<RawJson, RpcError> {
        let (connections, method) = (&self.connections, &request.method);
        let catalogs = &connections.state.catalogs;
        let (chosen, client) = self.processes.choose(request, caller).unzip();
        let mut client = match client.flatten() {
            Some(client) => client,
            None => connections.ready(caller.era(), method).await?,
        };
        connections.state.spend(method)?;
        let is_set = |level| connections.log_level.lock().is_some_and(|set| set <= level);
        let needed = caller.log_level.filter(|level| !catalogs.may_support(Era::Modern) && !is_set(*level));
        if needed.is_some() {
            let _ = Box::pin(self.log_at_least(needed)).await;
        }
        let around = (catalogs, &connections.suspended);
        let mut may_repeat = true;
        let response = loop {
            let response = bridge::call(&client, around, request, caller, responder, permit.clone()).await;
            // The upstream has not looked at the request. But a call that runs as a task takes several.
            let is_unseen = matches!(response, Err(Failure::SessionForgotten))
                && !bridge::to_legacy::needs_task(catalogs, request);
            if !(is_unseen && std::mem::take(&mut may_repeat)) {
                break response;
            }
            client = connections.ready(caller.era(), method).await?;
        };
        if let (Some(chosen), Ok(result)) = (chosen, &response) {
            chosen.responded(result);
        }
        response.map_err(|failure| connections.state.error_of(method, failure))
    }

    /// Subscribes a client of the shared connections to a resource. A client without a session can subscribe
    /// while the upstream is down, and is notified when it is back: the resource may have changed.
    async fn subscribe(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
    ) -> Result<RawJson, RpcError> {
        let (connections, method) = (&self.connections, &request.method);
        let (era, other) = match caller.era() {
            Era::Modern => (Era::Modern, Era::Legacy),
            Era::Legacy => (Era::Legacy, Era::Modern),
        };
        let catalogs = &connections.state.catalogs;
        if era == Era::Legacy && !catalogs.is_known() {
            connections.ready(era, method).await?;
        }
        let era = if catalogs.may_support(era) { era } else { other };
        let (uri, percent) =
            (request.params.required("uri")?, connections.state.options.gateway.client_percent_max);
        let subscription = connections.subscriptions(era).hold(&uri, caller.key(), percent).map_err(|none| {
            let reason = match none {
                NoPermit::Full => format!("clients subscribe to {URIS_MAX} resources there, which is the limit"),
                NoPermit::ClientFull => {
                    format!("you have {percent} % of its {URIS_MAX} subscriptions (gateway.client_percent_max)")
                }
            };
            connections.state.refused(method, Refusal::SubscriptionsFull, &reason)
        })?;
        let response = match connections.ready(era, method).await {
            Ok(client) => {
                connections.state.spend(method)?;
                subscription.taken(&client).await
            }
            Err(error) if caller.session.is_some() => return Err(error),
            Err(error) => Err(Failure::Closed(error.message.into())),
        };
        match response {
            Err(Failure::Refused(error)) => return Err(error),
            Err(failure) if caller.session.is_some() => {
                return Err(connections.state.error_of(method, failure));
            }
            _ => subscription.rely(),
        }
        responder.hold(Box::new(subscription));
        Ok(RawObject::new().to_raw())
    }

    /// Sets the log level of an upstream that has one for all. Each client still gets only what it wants.
    async fn log_at_least(&self, level: Option<LogLevel>) -> Result<RawJson, RpcError> {
        let (connections, method) = (&self.connections, Method::SetLevel);
        let catalogs = &connections.state.catalogs;
        let has_log = catalogs.may_support(Era::Legacy)
            && catalogs.newest(Era::Legacy).capabilities.0.get("logging").is_some();
        let Some(level) = level.filter(|_| has_log) else { return Ok(RawObject::new().to_raw()) };
        self.processes.all.iter().for_each(|process| *process.log_level.lock() = Some(level));
        let client = connections.ready(Era::Legacy, &method).await?;
        connections.state.spend(&method)?;
        let within = Duration::from_millis(connections.state.options.upstream.timeout_ms);
        let set = async |client: Arc<McpClient>| {
            client.ask(Era::Legacy, method.clone(), RawObject::one("level", &level), within).await
        };
        let others =
            self.processes.all[1..].iter().filter_map(|process| process.availability.now(Era::Legacy));
        let (set, _) = tokio::join!(set(client), join_all(others.map(&set).collect::<Vec<_>>()));
        set.map_err(|failure| connections.state.error_of(&method, failure))
    }
}

impl Provider for UpstreamProvider {
    fn name(&self) -> &str {
        self.connections.state.name()
    }

    fn catalog(&self, era: Era) -> watch::Receiver<Arc<Catalog>> {
        self.connections.state.catalogs.watch(era)
    }

    fn prefix(&self) -> Option<&str> {
        self.prefix.as_deref()
    }

    fn hides(&self, kind: ListKind, upstream_name: &str) -> bool {
        self.connections.state.visibility.hides(kind, upstream_name).is_some()
    }

    fn forwarded_headers(&self) -> &[String] {
        &self.connections.state.options.upstream.forward_headers
    }

    fn is_process(&self) -> bool {
        self.connections.connector.starts_process()
    }

    fn resumes(&self, request: &Request) -> bool {
        self.connections.suspended.state_in(request).is_some()
    }

    fn learn_names(&self, names: Arc<dyn Names>) {
        self.connections.state.learn_names(names);
    }

    fn first_start(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.connections.state.tried.clone().cancelled_owned())
    }

    fn is_listed(&self) -> bool {
        self.connections.state.catalogs.is_known()
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.connections.state.events.subscribe()
    }

    fn serve<'a>(&'a self, request: &'a Request, caller: &'a Caller, responder: &'a Responder) -> Served<'a> {
        let work = |permit| self.pass(request, caller, responder, permit);
        let (state, suspended) = (&self.connections.state, &self.connections.suspended);
        Box::pin(async move {
            let started_us = clock::monotonic_us();
            let result = match suspended.state_in(request) {
                Some(waiting) => {
                    let resumed = Box::pin(suspended.resume(&waiting, request, caller, responder));
                    let response =
                        async { resumed.await.map_err(|failure| state.error_of(&request.method, failure)) };
                    state.in_time(request, responder, pin!(response)).await
                }
                None if self.has_forged_state(request) => Err(RequestStates::refusal()),
                None => state.bounded(request, caller, responder, work).await,
            };
            state.counts.durations.record(clock::monotonic_us().saturating_sub(started_us));
            result
        })
    }

    fn notify(&self, notification: &Notification, caller: &Caller) {
        // On a shared connection, roots and progress of one client would be mixed with those of another.
        let (Some(sessions), Some(session)) = (&self.sessions, &caller.session) else { return };
        if notification.method != Method::Progress {
            return sessions.notify(session.key(), notification);
        }
        // Progress on a server request goes only to the upstream that asked it.
        if let Some(own) = progress_tokens::upstream_token(self.name(), notification) {
            sessions.notify(session.key(), &own);
        }
    }

    fn retain_principals(&self, exists: &dyn Fn(&Principal) -> bool) {
        self.connections.suspended.retain(exists);
    }

    fn session_moved(&self, session_key: &str) {
        self.sessions.iter().for_each(|sessions| sessions.session_moved(session_key));
    }

    fn end_inherited(&self, session: &dyn SessionPort) {
        self.sessions.iter().for_each(|sessions| sessions.end_inherited(session));
    }

    fn session_ended(&self, session_key: &str) {
        if let Some(sessions) = &self.sessions {
            sessions.session_ended(session_key);
        }
    }
}
