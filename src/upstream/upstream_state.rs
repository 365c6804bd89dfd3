//! State that every upstream has, whatever its transport: options, catalogs, events, counts, and the texts
//! of its errors.
//!
//! An error names the upstream, the action and the reason; never its command's arguments, environment or
//! headers.

use std::collections::{BTreeSet, HashSet};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};
use tokio_util::sync::CancellationToken;

use super::catalog::{CatalogStore, Visibility};
use super::credentials::{OwnHeaders, values, written_headers};
use super::failure::{Failure, HttpRefusal};
use super::health::{HealthCell, HealthSnapshot, UpstreamCounters};
use super::options::UpstreamOptions;
use super::permits::{NoPermit, RequestPermit, RequestPermits};
use super::secrets::Secrets;
use super::session_slots::SessionSlots;
use crate::api::{HealthState, Upstream};
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Era, Event, ListKind, Method, Names, RawJson, RawObject, Request, Responder, RpcError,
    TASKS_EXTENSION, TaskName, encode_notification,
};
use crate::util::timer::Deadline;

/// Events that a reader may lag behind before it has to take it as "anything may have changed".
const EVENTS_MAX: usize = 1_024;

/// Features that do not work across the eras.
const NOT_BRIDGED: [&str; 1] = ["tasks"];

/// Different notes about one upstream that are logged.
const NOTES_MAX: usize = 100;

/// The common part of one upstream.
pub(super) struct UpstreamState {
    pub(super) options: UpstreamOptions,
    pub(super) catalogs: CatalogStore,
    pub(super) visibility: Visibility,
    /// Headers of the operator, for a URL.
    pub(super) headers: Arc<OwnHeaders>,
    /// They are removed from its texts.
    pub(super) secrets: Arc<Secrets>,
    /// Values of the environment of a program, as they were at first.
    environment: Vec<Option<String>>,
    pub(super) counts: UpstreamCounters,
    pub(super) events: broadcast::Sender<Event>,
    /// A call could not reach it, or several in a row got no response: worth a look.
    pub(super) suspected: Notify,
    /// Messages that have arrived on any connection to a URL.
    pub(super) heard: AtomicU64,
    /// Requests that were sent to a URL. All its sessions share connections, so their ids must differ.
    pub(super) sent: AtomicU64,
    /// It reports progress on another stream than the response's.
    pub(super) tells_progress_apart: AtomicBool,
    /// Cancelled when its first start is over: its lists were read, or it failed.
    pub(super) tried: CancellationToken,
    permits: Arc<RequestPermits>,
    health_cells: Mutex<Vec<Arc<HealthCell>>>,
    /// Notes that operators have read already.
    notes: Mutex<HashSet<String>>,
    /// By era and list: what its last reading has left out.
    list_notes: Mutex<[[Vec<String>; ListKind::ALL.len()]; 2]>,
    /// Names of its resources and tasks for clients.
    names: Mutex<Option<Arc<dyn Names>>>,
}

impl UpstreamState {
    pub(super) fn new(options: UpstreamOptions) -> UpstreamState {
        let gateway = &options.gateway;
        let permits = RequestPermits::new(gateway.queue_requests_max as usize, gateway.client_percent_max);
        let secrets = Arc::new(Secrets::new(&options.upstream));
        UpstreamState {
            catalogs: CatalogStore::default(),
            visibility: Visibility::new(&options.upstream),
            headers: Arc::new(OwnHeaders::new(written_headers(&options.upstream), secrets.clone())),
            secrets,
            environment: values(&options.upstream.env),
            counts: UpstreamCounters::of(&options.metrics, &options.upstream.name),
            options,
            events: broadcast::Sender::new(EVENTS_MAX),
            suspected: Notify::new(),
            heard: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            tells_progress_apart: AtomicBool::new(false),
            tried: CancellationToken::new(),
            permits,
            health_cells: Mutex::default(),
            notes: Mutex::default(),
            list_notes: Mutex::default(),
            names: Mutex::default(),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.options.upstream.name
    }

    /// Whether it can go on as `next`: the section is the same, and so is the environment of a program.
    pub(super) fn fits(&self, next: &UpstreamOptions) -> bool {
        self.options.upstream == next.upstream && self.environment == values(&next.upstream.env)
    }

    /// Uses these names from now on.
    pub(super) fn learn_names(&self, names: Arc<dyn Names>) {
        *self.names.lock() = Some(names);
    }

    /// `params` of its message to `caller`, with names as clients know them.
    pub(super) fn expose(&self, caller: &Caller, method: &Method, params: RawObject) -> RawObject {
        let names = self.names.lock().clone();
        match names {
            Some(names) => names.expose(caller, method, params),
            None => params,
        }
    }

    /// Sends a notification to the session of `caller`, if it has one, with names as clients know them.
    pub(super) fn push(&self, caller: &Caller, method: &Method, params: RawObject) {
        if let Some(session) = &caller.session {
            let params = self.expose(caller, method, params);
            session.push(encode_notification(method, Some(&params.to_raw())));
        }
    }

    /// A further part (a child, an endpoint) whose state counts for this upstream's health.
    pub(super) fn health_cell(&self) -> Arc<HealthCell> {
        let health_cell = Arc::new(HealthCell::new());
        self.health_cells.lock().push(health_cell.clone());
        health_cell
    }

    /// A permit for one running request; full means refuse.
    fn permit(&self, request: &Request, caller: &Caller) -> Result<RequestPermit, RpcError> {
        self.counts.calls.add(1);
        let RequestPermits { max, of_client_max, .. } = *self.permits;
        self.permits.take(caller.key()).map_err(|none| match none {
            NoPermit::Full => {
                let reason =
                    format!("{max} requests are already in flight there (gateway.queue_requests_max)");
                self.refused(&request.method, Refusal::UpstreamRequestsFull, &reason)
            }
            NoPermit::ClientFull => {
                let reason = format!(
                    "{of_client_max} of your requests are in flight there, or were cancelled just now \
                     (gateway.client_percent_max of gateway.queue_requests_max)"
                );
                self.refused(&request.method, Refusal::ClientRequestsFull, &reason)
            }
        })
    }

    /// Counts a request of a client against the budget of this upstream, just before it is sent.
    ///
    /// # Errors
    /// The budget is used up.
    pub(super) fn spend(&self, method: &str) -> Result<(), RpcError> {
        self.options.budget.take().map_err(|retry_after_ms| {
            let reason = "the cluster's budget of requests to it is used up (erlmcp-node budget show)";
            let mut data = self.outcome(false);
            data["retryAfterMs"] = retry_after_ms.into();
            self.refused(method, Refusal::UpstreamBudget, reason).with_data(&data)
        })
    }

    /// Keeps the permit of a request for a while that was given up and that the upstream may still be at.
    pub(super) fn keep_permit(&self, permit: RequestPermit) {
        let delay = Duration::from_millis(self.options.abandoned_permit_ms);
        super::run_beside(async move {
            tokio::time::sleep(delay).await;
            drop(permit);
        });
    }

    /// Counts a message that cannot be assigned to one client, and is therefore dropped.
    pub(super) fn unowned(&self, method: &str) {
        self.counts.unowned.add(1);
        tracing::debug!(
            upstream = self.name(),
            method,
            "dropped a message from an upstream: its client \
            cannot be determined"
        );
    }

    /// Permits that are taken: requests of clients that run now, or were given up a moment ago.
    pub(super) fn in_flight(&self) -> usize {
        self.permits.taken()
    }

    /// The error of a request that this upstream could not serve.
    pub(super) fn error(&self, method: &str, reason: &str) -> RpcError {
        self.counts.failures.add(1);
        let reason = self.secrets.redact(reason);
        RpcError::internal(format!("upstream {:?}: {method}: {reason}", self.name()))
    }

    /// The error that a client gets for `failure`: the upstream's own, or one that names the upstream.
    ///
    /// `data.mayHaveRun` tells whether the upstream may have received the request: if not, it is safe to
    /// repeat.
    pub(super) fn error_of(&self, method: &str, failure: Failure) -> RpcError {
        if let Failure::Refused(error) = failure {
            return error;
        }
        if matches!(&failure, Failure::Status(refusal) if refusal.is_about_credentials()) {
            self.warn_once("an upstream refuses the credentials", &failure.for_log());
        }
        let mut data = self.outcome(!failure.meaning().is_before_work);
        if let Failure::Status(HttpRefusal { retry_after_ms: Some(ms), .. }) = &failure {
            data["retryAfterMs"] = (*ms).into();
        }
        self.error(method, &failure.to_string()).with_data(&data)
    }

    /// The error of a request that the upstream has not seen, as it is down.
    pub(super) fn down(&self, method: &str, reason: &str) -> RpcError {
        self.error(method, reason).with_data(&self.outcome(false))
    }

    fn outcome(&self, may_have_run: bool) -> serde_json::Value {
        serde_json::json!({ "upstream": self.name(), "mayHaveRun": may_have_run })
    }

    /// The error for a request without room now, though there may be some later.
    pub(super) fn refused(&self, method: &str, refusal: Refusal, reason: &str) -> RpcError {
        self.counts.failures.add(1);
        let text = format!("upstream {:?}: {method}: {reason}; try again soon", self.name());
        RpcError::new(refusal.code(), text).with_status(refusal.status())
    }

    /// The error for a request that needs a session or a child here, for which there is no room.
    pub(super) fn no_session<T>(
        &self,
        method: &str,
        none: NoPermit,
        slots: &SessionSlots<T>,
        key: &str,
    ) -> RpcError {
        let (refusal, max, whose, key) = match none {
            NoPermit::Full => (Refusal::UpstreamSessionsFull, slots.max, "", key),
            NoPermit::ClientFull => {
                let key = "gateway.client_percent_max";
                (Refusal::ClientSessionsFull, slots.of_client_max, " of yours", key)
            }
        };
        let reason = format!("{max} sessions{whose} are open there already and none is idle ({key})");
        self.refused(method, refusal, &reason)
    }

    /// Serves a request within the limits that hold for every transport: permits, time,
    /// cancellation. `work` takes the permit and holds it until the upstream is done with the request.
    pub(super) async fn bounded<F: Future<Output = Result<RawJson, RpcError>>>(
        &self,
        request: &Request,
        caller: &Caller,
        responder: &Responder,
        work: impl FnOnce(RequestPermit) -> F,
    ) -> Result<RawJson, RpcError> {
        let permit = self.permit(request, caller)?;
        self.in_time(request, responder, pin!(work(permit))).await
    }

    /// Serves a request that has its permit.
    pub(super) async fn in_time(
        &self,
        request: &Request,
        responder: &Responder,
        work: Pin<&mut impl Future<Output = Result<RawJson, RpcError>>>,
    ) -> Result<RawJson, RpcError> {
        let longest = Duration::from_millis(self.options.call_max_ms);
        tokio::select! {
            biased;
            response = work => response,
            () = responder.cancelled().cancelled() => Err(RpcError::internal("the request was cancelled")),
            () = Deadline::after(longest) => {
                let reason = format!("no response within {} ms", self.options.call_max_ms);
                Err(self.error(&request.method, &reason))
            }
        }
    }

    /// Counts invalid messages; only the first one is logged.
    pub(super) fn invalid(&self, reason: &str) {
        if self.counts.invalid.add(1) == 0 {
            let (name, reason) = (self.name(), &*self.secrets.redact(reason));
            tracing::warn!(
                upstream = name,
                reason,
                "an upstream sent something that is not a protocol message; further ones are only counted"
            );
        }
    }

    /// Logs each way in which it breaks the protocol once.
    pub(super) fn note_once(&self, note: &str) {
        self.warn_once("an upstream breaks the protocol", note);
    }

    /// Keeps the `notes` of a reading of the lists `kinds` for operators, in place of the last ones.
    pub(super) fn note_lists(&self, era: Era, kinds: &[ListKind], notes: &[(ListKind, String)]) {
        let of_era = &mut self.list_notes.lock()[era as usize];
        kinds.iter().for_each(|kind| of_era[*kind as usize].clear());
        for (kind, note) in notes {
            of_era[*kind as usize].push(self.secrets.redact(note).into_owned());
            self.note_once(note);
        }
    }

    /// Whether something was left out of a list.
    pub(super) fn has_list_notes(&self) -> bool {
        self.list_notes.lock().iter().flatten().any(|notes| !notes.is_empty())
    }

    fn warnings(&self) -> Vec<String> {
        let notes: BTreeSet<String> = self.list_notes.lock().iter().flatten().flatten().cloned().collect();
        self.visibility.warnings().into_iter().chain(notes).collect()
    }

    fn warn_once(&self, message: &str, note: &str) {
        let note = &*self.secrets.redact(note);
        let mut notes = self.notes.lock();
        if notes.len() < NOTES_MAX && notes.insert(note.to_owned()) {
            tracing::warn!(upstream = self.name(), note, "{message}");
        }
    }

    /// Sends an event to all watchers, if there are any.
    pub(super) fn tell(&self, event: Event) {
        let _ = self.events.send(event);
    }

    /// Converts a notification about resources or tasks into an event; false if it is another one.
    pub(super) fn on_event(&self, method: &Method, params: &RawObject) -> bool {
        if *method == Method::ResourceUpdated {
            if let Some(uri) = params.text("uri")
                && self.visibility.hides(ListKind::Resources, &uri).is_none()
            {
                self.tell(Event::ResourceUpdated { uri: uri.into() });
            }
            return true;
        }
        if !method.tells_of_task() {
            return false;
        }
        if let Some(task_id) = params.text("taskId") {
            let params = params.to_raw();
            let task = TaskName { upstream: self.name().into(), upstream_id: task_id.into() };
            self.tell(Event::TaskChanged { task, method: method.clone(), params });
        }
        true
    }

    /// Current state: that of the worst of its parts.
    pub(super) fn health(&self, transport: &'static str, pids: Vec<u32>, sessions: usize) -> Upstream {
        let snapshots: Vec<HealthSnapshot> = {
            let health_cells = self.health_cells.lock();
            health_cells.iter().map(|health_cell| health_cell.read()).collect()
        };
        let rank = |state: HealthState| match state {
            HealthState::Down => 4,
            HealthState::Starting => 3,
            HealthState::Ready => 2,
            HealthState::Asleep => 1,
            HealthState::Stopped | HealthState::Unknown => 0,
        };
        let worst = snapshots.iter().max_by_key(|snapshot| rank(snapshot.state));
        let eras = [("modern", Era::Modern), ("legacy", Era::Legacy)];
        let failed = snapshots.iter().max_by_key(|snapshot| {
            (snapshot.last_error.is_some(), rank(snapshot.state), snapshot.since_unix_ms)
        });
        let spoken: Vec<&str> =
            eras.iter().filter(|(_, era)| self.catalogs.era_support(*era)).map(|(name, _)| *name).collect();
        let has_tasks = |era| {
            let capabilities = &self.catalogs.newest(era).capabilities.0;
            let extensions = capabilities.object("extensions").unwrap_or_default();
            capabilities.present("tasks").or(extensions.present(TASKS_EXTENSION)).is_some()
        };
        let loses_tasks = spoken.len() == 1 && eras.iter().any(|(_, era)| has_tasks(*era));
        let bridged = eras.iter().filter(|(name, _)| loses_tasks && !spoken.contains(name));
        let missing = bridged.map(|(name, _)| ((*name).to_owned(), NOT_BRIDGED.map(str::to_owned).into()));
        Upstream {
            missing: missing.collect(),
            warnings: self.warnings(),
            limits: self.options.limits.clone(),
            name: self.name().to_owned(),
            transport: transport.to_owned(),
            state: worst.map_or(HealthState::Starting, |snapshot| snapshot.state),
            since_unix_ms: worst.map_or(0, |snapshot| snapshot.since_unix_ms),
            last_error: failed.and_then(|snapshot| snapshot.last_error.clone()),
            cause: failed.and_then(|snapshot| snapshot.cause.clone()),
            restarts: snapshots.iter().map(|snapshot| snapshot.restarts).sum(),
            pids,
            eras: spoken.into_iter().map(str::to_owned).collect(),
            tools: eras
                .iter()
                .map(|(_, era)| self.catalogs.newest(*era).tools.items.len())
                .max()
                .unwrap_or(0),
            in_flight: self.in_flight(),
            sessions,
            counts: self.counts.view(),
            cluster: None,
        }
    }
}
