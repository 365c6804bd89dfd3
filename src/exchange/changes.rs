//! Notifies legacy sessions of changes on their own stream, and ends idle sessions.
//!
//! Levels, not edges: versions are compared, and a message that still waits in a session is not queued again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::broadcast::error::RecvError;

use super::subscription_guard::renew;
use super::{Exchange, capabilities};
use crate::mcp::{Catalog, Era, Event, ListKind, Method, RawObject, encode_notification};
use crate::session::Shortage;
use crate::util::clock;

/// Interval of the search for idle sessions: a small part of the shortest idle timeout.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Shortest interval between attempts to free memory by ending sessions: perhaps none is idle, and each
/// search costs time.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// Versions of the lists for which clients are notified; templates count as resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    tools: u64,
    prompts: u64,
    resources: (u64, u64),
}

impl Versions {
    pub(super) fn of(catalog: &Catalog) -> Versions {
        Versions {
            tools: catalog.tools.version,
            prompts: catalog.prompts.version,
            resources: (catalog.resources.version, catalog.templates.version),
        }
    }

    /// The lists that differ from `other`.
    pub(super) fn differing(self, other: Versions) -> impl Iterator<Item = ListKind> {
        let lists = [
            (ListKind::Tools, self.tools != other.tools),
            (ListKind::Prompts, self.prompts != other.prompts),
            (ListKind::Resources, self.resources != other.resources),
        ];
        lists.into_iter().filter_map(|(kind, differs)| differs.then_some(kind))
    }
}

/// Starts the tasks; they end with the exchange's stop.
pub(super) fn follow(exchange: &Arc<Exchange>) {
    let stop = &exchange.stop;
    tokio::spawn(stop.clone().run_until_cancelled_owned(lists(exchange.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(updates(exchange.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(sweeps(exchange.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(evict_while_low(exchange.clone())));
}

async fn lists(exchange: Arc<Exchange>) {
    let mut catalog = exchange.router.catalog(Era::Legacy);
    let mut seen = Versions::of(&catalog.borrow_and_update());
    while catalog.changed().await.is_ok() {
        let newest = catalog.borrow_and_update().clone();
        let now = Versions::of(&newest);
        for kind in seen.differing(now) {
            if capabilities::has_flag(&newest, kind.capability(), "listChanged") {
                notify_sessions(&exchange, &encode_notification(&kind.changed_method(), None)).await;
            }
        }
        seen = now;
    }
}

/// Notifies all sessions, one part of the table at a time so that other tasks can run.
async fn notify_sessions(exchange: &Exchange, message: &Bytes) {
    let mut part = 0;
    while let Some(sessions) = exchange.sessions.part(part) {
        sessions.iter().for_each(|session| session.push_level(message.clone()));
        part += 1;
        tokio::task::yield_now().await;
    }
}

async fn updates(exchange: Arc<Exchange>) {
    let mut events = exchange.router.events();
    loop {
        match events.recv().await {
            Ok(Event::ResourceUpdated { uri }) => notify_subscribers(&exchange, &uri),
            Ok(Event::TaskChanged { .. }) => {}
            Ok(Event::UpstreamStarted) => {
                tokio::spawn(exchange.stop.clone().run_until_cancelled_owned(renew(exchange.clone())));
            }
            Err(RecvError::Lagged(missed)) => {
                tracing::debug!(
                    missed,
                    "some events were lost; clients are notified that all their \
                    subscribed resources have changed"
                );
                exchange.sessions.subscribed_uris().iter().for_each(|uri| notify_subscribers(&exchange, uri));
            }
            Err(RecvError::Closed) => return,
        }
    }
}

pub(super) fn notify_subscribers(exchange: &Exchange, uri: &str) {
    let sessions = exchange.sessions.subscribers(uri);
    if sessions.is_empty() {
        return;
    }
    let params = RawObject::one("uri", uri).to_raw();
    let message = encode_notification(&Method::ResourceUpdated, Some(&params));
    sessions.iter().for_each(|session| session.push_level(message.clone()));
}

/// Frees memory while sessions keep too many bytes together. What was delivered goes first, then sessions.
async fn evict_while_low(exchange: Arc<Exchange>) {
    loop {
        exchange.sessions.short_of_bytes().await;
        exchange.sessions.drop_delivered();
        while !exchange.sessions.is_low() && exchange.evict_session(Shortage::Bytes) {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(EVICTION_INTERVAL).await;
    }
}

async fn sweeps(exchange: Arc<Exchange>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        exchange.sweep(clock::monotonic_ms()).await;
    }
}

impl Exchange {
    /// Ends the sessions that are idle at `now_ms`, and frees their resources everywhere.
    pub async fn sweep(&self, now_ms: u64) {
        let mut part = 0;
        while let Some(ended) = self.sessions.sweep(part, now_ms) {
            self.recorder.sessions_ended(ended.len());
            ended.iter().for_each(|session| self.router.routes().session_ended(session.id()));
            part += 1;
            tokio::task::yield_now().await;
        }
    }
}
