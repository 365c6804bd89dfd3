//! The router: one set of providers at a time, which can be replaced while requests run.
//!
//! Requests that run keep the set with which they began. Readers of catalogs and events notice a new set as a
//! change of the lists.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use super::routes::{Routes, Shared};
use super::task_key::TaskKey;
use super::task_memory::TaskMemory;
use crate::mcp::{Catalog, Era, Event, ListKind, Provider};
use crate::telemetry::metrics::Registry;

/// Events of all providers that may wait for the slowest reader. A reader that lags must assume that anything
/// may have changed.
const EVENTS_KEPT: usize = 1024;

/// Routes requests to providers and shows their lists as one.
pub struct Router {
    routes: watch::Sender<Arc<Routes>>,
    legacy: watch::Receiver<Arc<Catalog>>,
    modern: watch::Receiver<Arc<Catalog>>,
    events: broadcast::Sender<Event>,
    roles: watch::Sender<()>,
    start_wait: Duration,
    shared: Shared,
    stop: CancellationToken,
}

impl Router {
    /// Starts the tasks that follow `providers`; they end with `stop`. Of equal names, clients see that of
    /// the first. `task_key` seals the ids of tasks. Lists, and calls of unknown names, wait for the first
    /// starts of the providers, at most `start_wait` from now. `metrics` get the times of tools.
    #[must_use]
    pub fn start(
        providers: Vec<Arc<dyn Provider>>,
        start_wait: Duration,
        task_key: TaskKey,
        metrics: Arc<Registry>,
        stop: &CancellationToken,
    ) -> Arc<Router> {
        let (events, _) = broadcast::channel(EVENTS_KEPT);
        let tasks = Arc::new(TaskMemory::new(task_key));
        let shared = Shared { tasks, metrics };
        let first = Routes::start(providers, start_wait, &shared, &events, stop.child_token());
        let (routes, roles) = (watch::Sender::new(first), watch::Sender::new(()));
        let [legacy, modern] = [Era::Legacy, Era::Modern].map(|era| {
            let (catalogs, catalog) = watch::channel(routes.borrow().catalog(era));
            let publishing = publish(routes.subscribe(), roles.subscribe(), era, catalogs);
            tokio::spawn(stop.clone().run_until_cancelled_owned(publishing));
            catalog
        });
        let stop = stop.clone();
        Arc::new(Router { routes, legacy, modern, events, roles, start_wait, shared, stop })
    }

    /// Changes to `providers`. `publish` gets their routes before any client is notified of new lists.
    pub fn replace(&self, providers: Vec<Arc<dyn Provider>>, publish: impl FnOnce(Arc<Routes>)) {
        let stop = self.stop.child_token();
        let next = Routes::start(providers, self.start_wait, &self.shared, &self.events, stop);
        publish(next.clone());
        self.routes.send_replace(next).retire();
    }

    /// Tells the readers of catalogs and events that all lists may have changed for their clients.
    pub fn roles_changed(&self) {
        let _ = self.events.send(Event::RolesChanged);
        self.roles.send_replace(());
    }

    /// The current set of providers. Requests take theirs from a snapshot.
    #[must_use]
    pub fn routes(&self) -> Arc<Routes> {
        self.routes.borrow().clone()
    }

    /// The merged catalog of `era`, to wait for changes of its lists.
    #[must_use]
    pub fn catalog(&self, era: Era) -> watch::Receiver<Arc<Catalog>> {
        match era {
            Era::Legacy => self.legacy.clone(),
            Era::Modern => self.modern.clone(),
        }
    }

    /// Events outside requests, of all providers.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }
}

/// Publishes the catalog of `era` of the newest routes.
async fn publish(
    mut newest: watch::Receiver<Arc<Routes>>,
    mut roles: watch::Receiver<()>,
    era: Era,
    catalogs: watch::Sender<Arc<Catalog>>,
) {
    // Versions differ for readers exactly if the lists do, also from one set of providers to the next.
    let mut offsets = [0; ListKind::ALL.len()];
    loop {
        let mut catalog = newest.borrow_and_update().followed(era).catalog.clone();
        loop {
            let next = with_offsets(catalog.borrow_and_update().clone(), offsets);
            catalogs.send_if_modified(|current| {
                let is_new = !Arc::ptr_eq(current, &next);
                *current = next;
                is_new
            });
            tokio::select! {
                Ok(()) = catalog.changed() => {}
                Ok(()) = roles.changed() => offsets = offsets.map(|offset: u64| offset.wrapping_add(1)),
                changed = newest.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
            }
        }
        let (before, after) = (catalogs.borrow().clone(), newest.borrow().catalog(era));
        offsets = ListKind::ALL.map(|kind| {
            let (before, after) = (before.list(kind), after.list(kind));
            before.version.wrapping_sub(after.version).wrapping_add(u64::from(!before.is_alike(after)))
        });
    }
}

fn with_offsets(mut catalog: Arc<Catalog>, offsets: [u64; ListKind::ALL.len()]) -> Arc<Catalog> {
    for (kind, offset) in ListKind::ALL.into_iter().zip(offsets).filter(|(_, offset)| *offset != 0) {
        let list = Arc::make_mut(&mut catalog).list_mut(kind);
        list.version = list.version.wrapping_add(offset);
    }
    catalog
}
