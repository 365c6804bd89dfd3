//! One set of providers: their merged lists, and the messages that go to all of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use super::by_task::Tasks;
use super::follow::{Followed, follow, follow_events};
use super::merge::Merged;
use super::names::warn_of_names;
use super::owner::Owner;
use super::rewrite::ProviderNames;
use super::task_memory::TaskMemory;
use crate::access::{Rights, Usable};
use crate::auth::Principal;
use crate::mcp::{
    Caller, Catalog, Era, Event, ListKind, Notification, Provider, RawJson, RawObject, SessionPort, TaskName,
};
use crate::telemetry::metrics::Registry;

/// One set of providers: the route from a request to each of them, and their lists as one.
pub struct Routes {
    pub(super) providers: Arc<[Arc<dyn Provider>]>,
    pub(super) tasks: Tasks,
    /// Names of the headers of clients that some provider gets, in lower case.
    forwarded_headers: Vec<String>,
    legacy: Followed,
    modern: Followed,
    pub(super) metrics: Arc<Registry>,
    stop: CancellationToken,
}

/// Parts that one set of providers hands on to the next.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) tasks: Arc<TaskMemory>,
    pub(super) metrics: Arc<Registry>,
}

impl Routes {
    /// See `Router::start`.
    pub(super) fn start(
        providers: Vec<Arc<dyn Provider>>,
        start_wait: Duration,
        shared: &Shared,
        events: &broadcast::Sender<Event>,
        stop: CancellationToken,
    ) -> Arc<Routes> {
        let legacy = follow(&providers, Era::Legacy, start_wait, &stop);
        let modern = follow(&providers, Era::Modern, start_wait, &stop);
        for provider in &providers {
            let (name, prefix) = (shared.tasks.key.name_of(&**provider), provider.prefix().map(Arc::from));
            let (from, to) = (provider.events(), events.clone());
            tokio::spawn(follow_events(provider.name().into(), prefix.clone(), from, to, stop.clone()));
            provider.learn_names(Arc::new(ProviderNames { name, prefix, memory: shared.tasks.clone() }));
        }
        let providers: Arc<[_]> = providers.into();
        let tasks = Tasks { memory: shared.tasks.clone(), providers: providers.clone() };
        let forwarded = providers.iter().flat_map(|provider| provider.forwarded_headers());
        let routes = Arc::new(Routes {
            forwarded_headers: forwarded.map(|name| name.to_ascii_lowercase()).collect(),
            providers,
            tasks,
            legacy,
            modern,
            metrics: shared.metrics.clone(),
            stop: stop.clone(),
        });
        let named = routes.clone();
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            let eras = [Era::Legacy, Era::Modern];
            join_all(eras.map(|era| named.started(era))).await;
            warn_of_names(&eras.map(|era| named.catalog(era)));
        }));
        routes
    }

    /// Whether some provider gets the header `name` of clients, which is in lower case.
    #[must_use]
    pub fn forwards_header(&self, name: &str) -> bool {
        self.forwarded_headers.iter().any(|forwarded| forwarded == name)
    }

    /// Ends the tasks that follow the providers; requests go on.
    pub(super) fn retire(&self) {
        self.stop.cancel();
    }

    /// The merged catalog of `era` now, names as clients see them.
    #[must_use]
    pub fn catalog(&self, era: Era) -> Arc<Catalog> {
        self.merged(era).catalog.clone()
    }

    pub(super) fn followed(&self, era: Era) -> &Followed {
        match era {
            Era::Legacy => &self.legacy,
            Era::Modern => &self.modern,
        }
    }

    /// Whether the lists of `era` are whole: the first starts of all providers are over, or took too long.
    #[must_use]
    pub fn has_started(&self, era: Era) -> bool {
        self.followed(era).has_started.initialized()
    }

    /// Waits until [`Routes::has_started`].
    pub async fn started(&self, era: Era) {
        self.followed(era).has_started.wait().await;
    }

    /// Forwards a client's notification to every provider that its `rights` reach.
    pub(super) fn notify(&self, notification: &Notification, caller: &Caller, rights: &Rights) {
        for provider in self.providers.iter().filter(|provider| rights.reach(provider.name())) {
            provider.notify(notification, caller);
        }
    }

    /// Notifies every provider that a legacy session has ended.
    pub fn session_ended(&self, session_key: &str) {
        for provider in &*self.providers {
            provider.session_ended(session_key);
        }
        self.tasks.session_ended(session_key);
    }

    /// Notifies every provider that another node serves a legacy session from now on.
    pub fn session_moved(&self, session_key: &str) {
        self.providers.iter().for_each(|provider| provider.session_moved(session_key));
    }

    /// Lets every provider end what a legacy session has inherited and not used.
    pub fn end_inherited(&self, session: &dyn SessionPort) {
        self.providers.iter().for_each(|provider| provider.end_inherited(session));
    }

    /// Lets every provider free what belongs to principals that `exists` denies.
    pub fn retain_principals(&self, exists: &dyn Fn(&Principal) -> bool) {
        self.providers.iter().for_each(|provider| provider.retain_principals(exists));
    }

    /// Ends what a legacy session has at the providers that its `rights` no longer reach.
    pub fn withdraw(&self, session_key: &str, rights: &Rights) {
        let others = self.providers.iter().filter(|provider| !rights.reach(provider.name()));
        others.for_each(|provider| provider.session_ended(session_key));
    }

    /// Gives `read` each entry of all lists once: its name for clients, and what rules see of it.
    pub fn with_entries<T>(&self, read: impl FnOnce(&[String], &[Usable<'_>]) -> T) -> T {
        let eras = [Era::Legacy, Era::Modern].map(|era| self.merged(era));
        let mut all = BTreeMap::new();
        for (source, kind) in
            eras.iter().flat_map(|merged| &merged.sources).flat_map(|it| ListKind::ALL.map(|kind| (it, kind)))
        {
            for item in &source.catalog.list(kind).items {
                let exposed = source
                    .prefix
                    .as_ref()
                    .map_or_else(|| item.key.to_string(), |it| kind.prefixed(it, &item.key));
                let is_read_only = kind == ListKind::Tools && item.has_hint("readOnlyHint");
                let usable = Usable { kind, upstream: &source.name, name: &item.key, is_read_only };
                all.entry((kind as usize, exposed, usable.upstream)).or_insert(usable);
            }
        }
        let (names, usables): (Vec<_>, Vec<_>) =
            all.into_iter().map(|((_, name, _), usable)| (name, usable)).unzip();
        read(&names, &usables)
    }

    /// The task for which a modern listener gives the id `id`; `None` if it belongs to another client or does
    /// not exist.
    #[must_use]
    pub fn task(&self, caller: &Caller, id: &str) -> Option<TaskName> {
        self.tasks.name(caller, id)
    }

    /// The node whose process runs the task that a client without a session knows as `id`.
    #[must_use]
    pub fn home_of_task(&self, principal: &Principal, id: &str) -> Option<u64> {
        self.tasks.memory.key.node_of(&Owner::principal(principal), id)
    }

    /// The params of a notification about `task` as this caller may see them.
    #[must_use]
    pub fn task_params(&self, caller: &Caller, task: &TaskName, params: &RawJson) -> RawObject {
        self.tasks.params_for(caller, task, params)
    }

    pub(super) fn merged(&self, era: Era) -> Arc<Merged> {
        self.followed(era).merged.borrow().clone()
    }
}
