//! Notifies legacy sessions of changes on their own stream, and ends idle sessions.
//!
//! Levels, not edges: versions are compared, and a message that still waits in a session is not queued again.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::broadcast::error::RecvError;

use super::authorize::permit;
use super::subscription_guard::{renew, request_for};
use super::{Pipeline, capabilities};
use crate::access::{Access, Rights, Usable};
use crate::mcp::{Catalog, Era, Event, ListKind, Method, RawObject, encode_notification};
use crate::session::{Session, Shortage};
use crate::telemetry::metrics::Metric;
use crate::util::clock;

/// Interval of the search for idle sessions: a small part of the shortest idle timeout.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which rates forget the clients that have been quiet for long enough, and at which the
/// memory of clients is reported.
const CLEAN_INTERVAL: Duration = Duration::from_secs(1);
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

/// Starts the tasks; they end with the pipeline's stop.
pub(super) fn follow(pipeline: &Arc<Pipeline>) {
    let stop = &pipeline.stop;
    tokio::spawn(stop.clone().run_until_cancelled_owned(every_second(pipeline.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(lists(pipeline.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(access(pipeline.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(updates(pipeline.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(sweeps(pipeline.clone())));
    tokio::spawn(stop.clone().run_until_cancelled_owned(evict_while_low(pipeline.clone())));
}

async fn lists(pipeline: Arc<Pipeline>) {
    let mut catalog = pipeline.router.catalog(Era::Legacy);
    let mut seen = Versions::of(&catalog.borrow_and_update());
    while catalog.changed().await.is_ok() {
        let newest = catalog.borrow_and_update().clone();
        let now = Versions::of(&newest);
        for kind in seen.differing(now) {
            if capabilities::has_flag(&newest, kind.capability(), "listChanged") {
                notify_sessions(&pipeline, &encode_notification(&kind.changed_method(), None)).await;
            }
        }
        seen = now;
    }
}

/// Notifies all sessions, one part of the table at a time so that other tasks can run.
async fn notify_sessions(pipeline: &Pipeline, message: &Bytes) {
    let mut part = 0;
    while let Some(sessions) = pipeline.sessions.part(part) {
        sessions.iter().for_each(|session| session.push_level(message.clone()));
        part += 1;
        tokio::task::yield_now().await;
    }
}

/// Applies each change of keys and roles to what clients have open.
async fn access(pipeline: Arc<Pipeline>) {
    let mut snapshots = pipeline.snapshots.clone();
    let mut before = snapshots.borrow_and_update().access.clone();
    while snapshots.changed().await.is_ok() {
        let now = snapshots.borrow_and_update().access.clone();
        now.revoke_since(&before);
        pipeline.routes().retain_principals(&|principal| now.knows(principal));
        let mut part = 0;
        while let Some(sessions) = pipeline.sessions.part(part) {
            sessions.iter().for_each(|session| withdraw(&pipeline, session, &before, &now));
            part += 1;
            tokio::task::yield_now().await;
        }
        if now.revision() != before.revision() {
            pipeline.router.roles_changed();
        }
        before = now;
    }
}

/// Takes from `session` what it was allowed `before`, and is not `now`.
fn withdraw(pipeline: &Pipeline, session: &Arc<Session>, before: &Access, now: &Access) {
    let principal = &session.params().principal;
    if !now.knows(principal) {
        return pipeline.end(session);
    }
    if now.revision() == before.revision() {
        return;
    }
    let (routes, before, now) = (pipeline.routes(), before.rights(principal), now.rights(principal));
    for uri in session.subscriptions() {
        let request = request_for(&uri);
        let providers =
            |rights: &Rights| permit(routes.clone().resolve(rights, Era::Legacy, Some(&request))).providers();
        // Any of those from before may have the subscription.
        let still = providers(&now);
        if !providers(&before).iter().all(|provider| still.contains(provider)) {
            pipeline.sessions.unsubscribe(session, &uri);
        }
    }
    routes.withdraw(session.id(), &now);
}

async fn updates(pipeline: Arc<Pipeline>) {
    let mut events = pipeline.router.events();
    loop {
        match events.recv().await {
            Ok(Event::UpstreamResourceUpdated { uri, upstream, upstream_uri }) => {
                notify_subscribers(&pipeline, &uri, Some(resource(&upstream, &upstream_uri)));
            }
            Ok(Event::ResourceUpdated { .. } | Event::TaskChanged { .. } | Event::RolesChanged) => {}
            Ok(Event::UpstreamStarted) => {
                tokio::spawn(pipeline.stop.clone().run_until_cancelled_owned(renew(pipeline.clone())));
            }
            Err(RecvError::Lagged(missed)) => {
                tracing::debug!(
                    missed,
                    "some events were lost; clients are notified that all their \
                    subscribed resources have changed"
                );
                pipeline
                    .sessions
                    .subscribed_uris()
                    .iter()
                    .for_each(|uri| notify_subscribers(&pipeline, uri, None));
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// The resource `uri` of `upstream`, as rules see it.
pub(super) fn resource<'a>(upstream: &'a str, uri: &'a str) -> Usable<'a> {
    Usable { kind: ListKind::Resources, upstream, name: uri, is_read_only: false }
}

/// Notifies the subscribers of `uri`. If it is known whose resource has `changed`, only those that may read it.
pub(super) fn notify_subscribers(pipeline: &Pipeline, uri: &str, changed: Option<Usable<'_>>) {
    let mut sessions = pipeline.sessions.subscribers(uri);
    sessions.retain(|session| {
        changed.is_none_or(|it| pipeline.rights(&session.params().principal).decide(it).shows())
    });
    if sessions.is_empty() {
        return;
    }
    let message = updated(uri);
    sessions.iter().for_each(|session| session.push_level(message.clone()));
}

/// The notification that the resource `uri` has changed.
pub(super) fn updated(uri: &str) -> Bytes {
    encode_notification(&Method::ResourceUpdated, Some(&RawObject::one("uri", uri).to_raw()))
}

/// Frees memory while sessions keep too many bytes together. What was delivered goes first. Then the client
/// that uses most loses its unread notifications, its unread results, and its idle sessions last.
async fn evict_while_low(pipeline: Arc<Pipeline>) {
    let sessions = &pipeline.sessions;
    loop {
        sessions.short_of_bytes().await;
        sessions.drop_delivered();
        let mut shed = HashSet::new();
        while let Some(client) = sessions.largest().filter(|_| !sessions.is_low()) {
            if shed.insert(client) {
                sessions.drop_unread(client);
            } else if sessions.is_low_without_events() || !pipeline.evict_session(Shortage::Bytes, None) {
                break;
            }
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(EVICTION_INTERVAL).await;
    }
}

async fn every_second(pipeline: Arc<Pipeline>) {
    loop {
        tokio::time::sleep(CLEAN_INTERVAL).await;
        let snapshot = pipeline.snapshot();
        snapshot.rates.iter().for_each(|rates| rates.clean());
        snapshot.access.expire();
        pipeline.forget_moved(clock::monotonic_ms());
        let memory = &pipeline.memory;
        let used = [
            ("requests", memory.requests.used()),
            ("responses", memory.responses.used()),
            ("listeners", memory.listeners.used()),
            ("sessions", pipeline.sessions.kept_bytes()),
        ];
        let used = used.map(|(budget, bytes)| (budget.to_owned(), bytes as u64));
        pipeline.recorder.metrics().set_all(Metric::ClientMemory, used);
    }
}

async fn sweeps(pipeline: Arc<Pipeline>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        pipeline.sweep(clock::monotonic_ms()).await;
    }
}

impl Pipeline {
    /// Frees the sessions that are idle at `now_ms` or too old, and the copies of the latter.
    pub async fn sweep(&self, now_ms: u64) {
        let mut part = 0;
        while let Some(sessions) = self.sessions.part(part) {
            sessions.iter().filter(|it| self.sessions.is_due(it, now_ms)).for_each(|it| self.shelve(it));
            part += 1;
            tokio::task::yield_now().await;
        }
        self.sessions.copies().expire(self.sessions.oldest_unix_ms());
    }
}
