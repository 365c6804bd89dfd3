//! The newest catalog and the events of each provider, followed by tasks that end with the node.
//!
//! Levels, not edges: a merge always takes the newest of all, so a change missed in between cannot matter.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use tokio::sync::{SetOnce, broadcast, watch};
use tokio_util::sync::CancellationToken;

use super::merge::{CatalogSource, Merged};
use super::rewrite::exposed_uri;
use crate::access::Rights;
use crate::mcp::{Catalog, Era, Event, Provider};

/// The merged catalogs of one era.
pub(super) struct Followed {
    pub(super) merged: watch::Receiver<Arc<Merged>>,
    pub(super) catalog: watch::Receiver<Arc<Catalog>>,
    /// Set when the first starts of all providers are over, or have taken too long.
    pub(super) has_started: Arc<SetOnce<()>>,
}

/// The catalogs of one era, newest of each provider.
struct Catalogs {
    inputs: Vec<watch::Receiver<Arc<Catalog>>>,
    newest: Vec<CatalogSource>,
    era: Era,
}

impl Catalogs {
    fn merge(&mut self) -> Arc<Merged> {
        for (newest, input) in self.newest.iter_mut().zip(&mut self.inputs) {
            newest.catalog = input.borrow_and_update().clone();
            Catalog::fit(&mut newest.catalog, self.era);
        }
        Arc::new(Merged::of(&self.newest, Rights::ALL))
    }

    /// Returns when one has changed; false when none can change any more.
    async fn changed(&mut self) -> bool {
        let changes = self.inputs.iter_mut().map(|input| Box::pin(input.changed()));
        changes.len() > 0 && select_ok(changes).await.is_ok()
    }
}

/// Merges the catalogs of `era` now and again whenever one of them changes. Their first starts may take
/// `start_wait`.
pub(super) fn follow(
    providers: &[Arc<dyn Provider>],
    era: Era,
    start_wait: Duration,
    stop: &CancellationToken,
) -> Followed {
    let source = |provider: &Arc<dyn Provider>| CatalogSource {
        name: provider.name().into(),
        prefix: provider.prefix().map(Arc::from),
        catalog: Arc::default(),
    };
    let inputs = providers.iter().map(|provider| provider.catalog(era)).collect();
    let mut all = Catalogs { inputs, newest: providers.iter().map(source).collect(), era };
    let first = all.merge();
    let (catalogs, catalog) = watch::channel(first.catalog.clone());
    let (views, merged) = watch::channel(first);
    let has_started = Arc::new(SetOnce::new());
    let started = join_all(providers.iter().map(|provider| provider.first_start()));
    let (set, stop) = (has_started.clone(), stop.clone());
    tokio::spawn(async move {
        let started = tokio::time::timeout(start_wait, started);
        tokio::pin!(started);
        loop {
            let is_start = tokio::select! {
                _ = &mut started, if !set.initialized() => true,
                more = all.changed() => if more { false } else { break },
                () = stop.cancelled() => break,
            };
            let merged = all.merge();
            let catalog = merged.catalog.clone();
            // The routes first: a client that is notified of a new name must be able to call it.
            let _ = views.send(merged);
            let _ = catalogs.send(catalog);
            if is_start {
                let _ = set.set(());
            }
        }
        // Requests that wait for a start go on with the names that are known.
        let _ = set.set(());
    });
    Followed { merged, catalog, has_started }
}

/// Forwards the events of the provider `upstream`: URIs as clients see them with its `prefix`.
pub(super) async fn follow_events(
    upstream: Arc<str>,
    prefix: Option<Arc<str>>,
    mut from: broadcast::Receiver<Event>,
    to: broadcast::Sender<Event>,
    stop: CancellationToken,
) {
    while let Some(event) = stop.run_until_cancelled(from.recv()).await {
        match event {
            Ok(Event::ResourceUpdated { uri: own }) => {
                // Clients may have subscribed under its own name too.
                let exposed = prefix.as_ref().map(|prefix| exposed_uri(prefix, &own).into());
                for uri in exposed.into_iter().chain([own.clone()]) {
                    let (upstream, upstream_uri) = (upstream.clone(), own.clone());
                    let _ = to.send(Event::UpstreamResourceUpdated { uri, upstream, upstream_uri });
                }
            }
            Ok(event) => drop(to.send(event)),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::warn!(
                    missed,
                    "events of an upstream arrived faster than they could be forwarded; \
                    some were dropped"
                );
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}
