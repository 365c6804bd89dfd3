//! Supervision of an upstream's shared connections: opened, its lists read, watched, ended, opened again
//! after a pause.

pub(super) mod check;
pub(super) mod probe;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;

use super::catalog::{ListChangesReader, Lists, collect};
use super::client::McpClient;
use super::failure::Failure;
use super::health::HealthCell;
use super::health::availability::Availability;
use super::health::backoff::{Backoff, jitter};
use super::options::{HEALTHY_AFTER, START_TIMEOUT};
use super::pool::connections::{Connections, SharedConnection, given_up};
use super::pool::subscriptions::keep_in_line;
use super::supervisor::probe::probe;
use crate::api::HealthState;
use crate::mcp::{Era, Event, ListKind};

/// Parts of the time without use after which a child is idle.
const IDLE_STEPS: u32 = 4;

const ERAS: [Era; 2] = [Era::Modern, Era::Legacy];

/// Reason for which a connection is not watched any more.
enum WatchEnd {
    /// It is over, or must be.
    Over(Arc<str>),
    /// The upstream does not respond: no call should wait for it.
    Hung(Failure),
    /// It is unused.
    Idle,
    /// The upstream supports another era there as well now.
    Learned(SharedConnection),
}

/// Probes the upstream, then keeps its shared connections open until the node stops.
pub(super) async fn supervise(connections: Arc<Connections>) {
    let health = connections.state.health_cell();
    let restart_ms = connections.state.options.restart_ms;
    let mut backoff = Backoff::new(restart_ms);
    let found = loop {
        let probed = tokio::select! {
            probed = probe(&connections) => probed,
            () = connections.stop.cancelled() => return health.set(HealthState::Stopped),
        };
        match probed {
            Ok(found) => break found,
            Err(failure) => {
                connections.availability.set_unavailable(&format!("not available: {failure}"));
                if !connections.rest(&failure, &health, &mut backoff).await {
                    return;
                }
            }
        }
    };
    let all: Vec<Era> = found.iter().flat_map(SharedConnection::eras).collect();
    let is_alone = found.len() == 1;
    for (at, shared) in found.into_iter().enumerate() {
        let supervisor = Supervisor {
            eras: shared.eras(),
            is_alone,
            first: Some(shared),
            has_served: false,
            health: if at == 0 { health.clone() } else { connections.state.health_cell() },
            backoff: Backoff::new(restart_ms),
            connections: connections.clone(),
        };
        supervisor.set_spoken(&all);
        connections.tasks.spawn(supervisor.run());
    }
}

/// One shared connection and the eras that the upstream speaks there.
struct Supervisor {
    connections: Arc<Connections>,
    eras: Vec<Era>,
    /// It serves the clients of both eras.
    is_alone: bool,
    /// Open already.
    first: Option<SharedConnection>,
    has_served: bool,
    health: Arc<HealthCell>,
    backoff: Backoff,
}

impl Supervisor {
    /// Keeps the connection open until the node stops.
    async fn run(mut self) {
        let connections = self.connections.clone();
        let stop = &connections.stop;
        loop {
            let mut changes = connections.changes.reader();
            // Calls wait for the next start.
            let mut is_awaited = false;
            let failure = match stop.run_until_cancelled(self.open()).await {
                None => break,
                Some(Err(failure)) => failure,
                Some(Ok((shared, unread))) => {
                    let (end, was_healthy) = self.watch(&shared, unread, &mut changes).await;
                    // A connection that served and then ended is soon opened again, and calls wait for it.
                    let has_served = shared.client.has_served();
                    if was_healthy || has_served {
                        self.backoff.reset();
                    }
                    match end {
                        WatchEnd::Over(reason) => {
                            self.set(&match has_served {
                                true => Availability::Starting,
                                false => Availability::Unavailable(format!("not available: {reason}").into()),
                            });
                            is_awaited = has_served;
                            shared.client.end(&reason).await
                        }
                        WatchEnd::Hung(failure) => {
                            self.set(&Availability::Unavailable(format!("not available: {failure}").into()));
                            shared.client.end(&failure.to_string()).await
                        }
                        WatchEnd::Idle => {
                            self.health.set(HealthState::Asleep);
                            shared.client.end("unused for a while").await;
                            self.sleep().await;
                            self.health.set(HealthState::Starting);
                            continue;
                        }
                        WatchEnd::Learned(shared) => {
                            let upstream = connections.state.name();
                            tracing::info!(upstream, "an upstream supports both protocol eras now");
                            self.eras = shared.eras();
                            self.first = Some(shared);
                            continue;
                        }
                    }
                }
            };
            if stop.is_cancelled() {
                break;
            }
            if !is_awaited {
                self.set(&Availability::Unavailable(format!("not available: {failure}").into()));
            }
            if !connections.rest(&failure, &self.health, &mut self.backoff).await {
                return;
            }
        }
        self.health.set(HealthState::Stopped);
    }

    /// Eras of the clients that it serves.
    fn served(&self) -> &[Era] {
        if self.is_alone { &ERAS } else { &self.eras }
    }

    fn set(&self, availability: &Availability<Arc<McpClient>>) {
        for era in self.served() {
            self.connections.availability.set(*era, availability.clone());
        }
    }

    /// Publishes the eras that the upstream supports.
    fn set_spoken(&self, spoken: &[Era]) {
        for era in ERAS.into_iter().filter(|era| !spoken.contains(era)) {
            self.connections.state.catalogs.unspoken(era);
        }
    }

    /// Opens the connection, reads the lists, and lets clients in. Returns the lists that could not be read.
    async fn open(&mut self) -> Result<(SharedConnection, Vec<ListKind>), Failure> {
        let shared = match self.first.take() {
            Some(shared) => shared,
            None => self.reopen().await?,
        };
        let failed = match self.read_lists(&shared, &ListKind::ALL).await {
            Ok(failed) => failed,
            Err(failure) => return Err(given_up(&shared.client, failure).await),
        };
        for (kind, failure) in &failed {
            if *kind == ListKind::Tools && failure.meaning().is_outage {
                return Err(given_up(&shared.client, failure.clone()).await);
            }
            let (upstream, list, reason) =
                (self.connections.state.name(), kind.method(), failure.to_string());
            let reason = &*self.connections.state.secrets.redact(&reason);
            tracing::warn!(upstream, list = &*list, reason, "cannot read a list of an upstream, retrying");
        }
        self.set(&Availability::Ready(shared.client.clone()));
        let state = &self.connections.state;
        if state.catalogs.is_known() {
            state.tried.cancel();
        }
        if !std::mem::replace(&mut self.has_served, true) {
            state.tell(Event::UpstreamStarted);
        }
        Ok((shared, failed.into_iter().map(|(kind, _)| kind).collect()))
    }

    /// A new process supports the same eras as the last one. A remote server may have been replaced.
    async fn reopen(&mut self) -> Result<SharedConnection, Failure> {
        if !self.connections.connector.starts_process() {
            let shared = probe(&self.connections).await?.pop().ok_or_else(|| Failure::invalid("no era"))?;
            self.eras = shared.eras();
            self.set_spoken(&self.eras);
            return Ok(shared);
        }
        let mut shared = self.connections.open_shared().await?;
        let mut made = Ok(());
        if self.eras.contains(&Era::Modern) {
            made = shared.rediscover(&self.connections).await;
        }
        if made.is_ok() && self.eras.contains(&Era::Legacy) {
            made = shared.initialize(&self.connections).await;
        }
        match made {
            Ok(()) => Ok(shared),
            Err(failure) => Err(given_up(&shared.client, failure).await),
        }
    }

    /// Reads and publishes the lists of `kinds`. Those that it returns could not be read; they stay.
    async fn read_lists(
        &self,
        shared: &SharedConnection,
        kinds: &[ListKind],
    ) -> Result<Vec<(ListKind, Failure)>, Failure> {
        let state = &self.connections.state;
        let mut failed = Vec::new();
        for era in &self.eras {
            let Some(description) = shared.description(*era) else { continue };
            let ask = |method, params| shared.client.ask(*era, method, params, START_TIMEOUT).boxed();
            let mut reading = collect(&ask, description, kinds).await?;
            for warning in state.visibility.apply(*era, &mut reading.read) {
                tracing::warn!(upstream = state.name(), "{warning}; see: erlmcp-node tools list");
            }
            // Others may have been read meanwhile.
            let newest = state.catalogs.newest(*era);
            let mut lists: Lists = ListKind::ALL.map(|kind| newest.list(kind).items.clone());
            reading.put_into(&mut lists);
            state.catalogs.publish(*era, description, &lists);
            state.note_lists(*era, kinds, &reading.notes);
            failed.extend(reading.failed);
        }
        Ok(failed)
    }

    /// Until the connection is over, to be replaced, or of no use; and whether it was well for long enough.
    ///
    /// Lists in `unread` are requested again until they are read. Without tools the upstream is not ready.
    async fn watch(
        &self,
        shared: &SharedConnection,
        unread: Vec<ListKind>,
        changes: &mut ListChangesReader,
    ) -> (WatchEnd, bool) {
        let connections = self.connections.clone();
        let is_process = connections.connector.starts_process();
        let refresh = Duration::from_millis(connections.state.options.refresh_ms);
        let healthy = tokio::time::sleep(HEALTHY_AFTER);
        let listening = keep_in_line(&connections, shared);
        let idle = self.idle(&shared.client);
        let unread = watch::Sender::new(unread);
        let rereading = self.reread(shared, &unread);
        tokio::pin!(healthy, listening, idle, rereading);
        let mut is_healthy = false;
        let end = loop {
            self.tell_ready(&unread);
            let read = tokio::select! {
                () = shared.client.closed().cancelled() => {
                    let reason = shared.client.close_reason();
                    break WatchEnd::Over(reason.unwrap_or_else(|| "the connection ended".into()));
                }
                () = connections.stop.cancelled() => break WatchEnd::Over("the node is stopping".into()),
                () = &mut idle, if is_process => break WatchEnd::Idle,
                () = &mut listening => unreachable!("listening has no end"),
                () = &mut rereading => unreachable!("reading again has no end"),
                () = &mut healthy, if !is_healthy => {
                    is_healthy = true;
                    self.health.healthy();
                    continue;
                }
                () = self.suspected(shared) => {
                    match shared.client.check().await {
                        Ok(()) => continue,
                        Err(failure) => break WatchEnd::Hung(failure),
                    }
                }
                kinds = changes.next() => {
                    let before = connections.state.catalogs.versions();
                    let read = self.refresh(shared, &kinds, &unread).await;
                    changes.found(connections.state.catalogs.versions() != before);
                    read
                }
                () = tokio::time::sleep(refresh), if !is_process || connections.state.has_list_notes() => {
                    let mut newest = shared.clone();
                    if !is_process && newest.learn(&connections).await {
                        break WatchEnd::Learned(newest);
                    }
                    self.refresh(shared, &ListKind::ALL, &unread).await
                }
            };
            match read {
                Err(failure) if !is_process => break WatchEnd::Over(failure.to_string().into()),
                Err(failure) => {
                    let (upstream, reason) = (connections.state.name(), failure.to_string());
                    let reason = &*connections.state.secrets.redact(&reason);
                    tracing::warn!(upstream, reason, "cannot read the lists of an upstream");
                }
                Ok(()) => {}
            }
        };
        (end, is_healthy)
    }

    /// Reads lists again, unless the connection ends meanwhile. `unread` then has those that still fail.
    async fn refresh(
        &self,
        shared: &SharedConnection,
        kinds: &[ListKind],
        unread: &watch::Sender<Vec<ListKind>>,
    ) -> Result<(), Failure> {
        let failed = tokio::select! {
            read = self.read_lists(shared, kinds) => read?,
            () = shared.client.closed().cancelled() => return Ok(()),
            () = self.connections.stop.cancelled() => return Ok(()),
        };
        unread.send_modify(|unread| {
            unread.retain(|kind| !kinds.contains(kind));
            unread.extend(failed.iter().map(|(kind, _)| *kind));
        });
        Ok(())
    }

    /// Requests the lists in `unread` again with exponential backoff, apart from all others: one that is
    /// never answered delays none.
    async fn reread(&self, shared: &SharedConnection, unread: &watch::Sender<Vec<ListKind>>) {
        let mut watch = unread.subscribe();
        loop {
            let mut delays = Backoff::new(self.connections.state.options.restart_ms);
            let Ok(_) = watch.wait_for(|unread| !unread.is_empty()).await else { return };
            while !unread.borrow().is_empty() {
                tokio::time::sleep(delays.delay(jitter())).await;
                let kinds = unread.borrow().clone();
                // If the connection is over, others notice.
                let _ = self.refresh(shared, &kinds, unread).await;
                self.tell_ready(unread);
            }
        }
    }

    fn tell_ready(&self, unread: &watch::Sender<Vec<ListKind>>) {
        if !unread.borrow().contains(&ListKind::Tools) && self.health.ready() {
            tracing::info!(upstream = self.connections.state.name(), "upstream is available again");
        }
    }

    /// Resolves when calls make it doubtful that the upstream still responds.
    async fn suspected(&self, shared: &SharedConnection) {
        tokio::select! {
            () = shared.client.suspected() => {}
            () = self.connections.state.suspected.notified() => {}
        }
    }

    /// Resolves when the child has been unused for long enough and its eras are set to idle.
    async fn idle(&self, client: &Arc<McpClient>) {
        let state = &self.connections.state;
        let step = Duration::from_secs(state.options.upstream.idle_s) / IDLE_STEPS;
        let (mut quiet, mut calls) = (0, 0);
        while quiet < IDLE_STEPS || !self.fall_asleep(client) {
            tokio::time::sleep(step).await;
            let now = state.counts.calls.value();
            let is_used = now != calls
                || state.in_flight() > 0
                || !self.connections.has_no_listener()
                || client.is_at_work();
            calls = now;
            quiet = if is_used { 0 } else { quiet + 1 };
        }
    }

    /// False if a call arrived in the meantime.
    fn fall_asleep(&self, client: &Arc<McpClient>) -> bool {
        self.set(&Availability::Idle);
        // A request that found it ready before the line above runs now, and is counted.
        let is_idle = self.connections.state.in_flight() == 0;
        if !is_idle {
            self.set(&Availability::Ready(client.clone()));
        }
        is_idle
    }

    /// Waits until a call arrives or the node stops.
    async fn sleep(&self) {
        let wanted = self.connections.availability.wanted(self.served());
        if self.connections.stop.run_until_cancelled(wanted).await.is_some() {
            self.set(&Availability::Starting);
        }
    }
}
