//! The reconciler: the one task that publishes snapshots. SIGHUP and `erlmcp-node reload` send it a message,
//! and it follows the keys and roles in the ledger.
//!
//! It runs on the runtime of the clients, so the upstreams that it starts do their I/O there and not on the
//! threads of Raft. Upstreams, secrets, rate limits and the log level change at once; other keys are named.

use std::sync::Arc;

use erlmcp_raft::View;
use tokio::sync::{mpsc, watch};

use crate::admin::{NodeState, NodeTools, ReloadError, ReloadMode, ReloadRequest};
use crate::admission::ClientRates;
use crate::api::Reloaded;
use crate::config::{self, Config, LISTS, ServiceConfig, Settings};
use crate::mcp::Provider;
use crate::pipeline::Snapshot;
use crate::router::Router;
use crate::telemetry;
use crate::upstream::UpstreamOptions;

/// Reads the configuration from its sources, with the options of its upstreams. It may block.
pub(crate) type Load = Box<dyn Fn() -> Result<(Config, Vec<UpstreamOptions>), String> + Send>;

/// Everything that a new configuration can change.
pub(crate) struct Reconciler {
    pub(crate) load: Load,
    /// The settings of the start.
    pub(crate) started: Settings,
    /// The settings of the last reload, or of the start.
    pub(crate) applied: Settings,
    /// The sections for clients, as they are since the start.
    pub(crate) service: Arc<ServiceConfig>,
    pub(crate) source: Arc<NodeState>,
    pub(crate) router: Arc<Router>,
    pub(crate) snapshots: watch::Sender<Arc<Snapshot>>,
}

impl Reconciler {
    /// Serves `requests`, one after the other, until no more can come.
    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<ReloadRequest>) {
        let mut views = self.source.replica.views();
        views.mark_changed();
        loop {
            let (mode, outcome) = tokio::select! {
                Some(request) = requests.recv() => request,
                Ok(()) = views.changed() => {
                    let view = views.borrow_and_update().clone();
                    self.follow(&view);
                    continue;
                }
                else => return,
            };
            // It reads files.
            let reloading = tokio::task::spawn_blocking(move || {
                let _ = outcome.send(self.reload(mode).map_err(ReloadError::Invalid));
                self
            });
            let Ok(reconciler) = reloading.await else { return };
            self = reconciler;
        }
    }

    /// Publishes the keys and roles of `view`, if they are new.
    fn follow(&self, view: &View) {
        let before = self.snapshots.borrow().clone();
        if let Some(access) = before.access.next(&view.ledger, view.applied, self.source.replica.id()) {
            self.snapshots
                .send_replace(Arc::new(Snapshot { access: Arc::new(access), ..Snapshot::clone(&before) }));
        }
    }

    /// Everything that can fail comes before the first change.
    fn reload(&mut self, mode: ReloadMode) -> Result<Reloaded, String> {
        let (next, options) = (self.load)()?;
        let level = &next.sections.telemetry.log;
        let bad_level = |error| format!("telemetry.log: {error}");
        telemetry::check(level).map_err(bad_level)?;
        let applied = differing(&self.applied, &next.settings, is_applied);
        let needs_restart = differing(&self.started, &next.settings, |key| !is_applied(key));
        let (upstreams, dry_run) = (&self.source.upstreams, mode == ReloadMode::DryRun);
        let changes = if dry_run { upstreams.difference(&options) } else { upstreams.replace(options) };
        let changes = changes.map_err(|error| error.to_string())?;
        if !dry_run {
            let rates = self.rates(&next, applied.iter().any(|key| key.starts_with("limits.")));
            let access = self.snapshots.borrow().access.clone();
            let publish =
                |routes| drop(self.snapshots.send_replace(Arc::new(Snapshot { routes, rates, access })));
            self.router.replace(providers(&next, &self.source), publish);
            telemetry::set_level(level).map_err(bad_level)?;
            self.applied = next.settings;
        }
        Ok(Reloaded { dry_run, applied, needs_restart, ..changes })
    }

    /// The rates for `next`. Clients get full buckets only if a limit `has_changed`; blocks stay.
    fn rates(&self, next: &Config, has_changed: bool) -> Option<Arc<ClientRates>> {
        let before = self.snapshots.borrow().rates.clone();
        if !has_changed {
            return before;
        }
        let config =
            ServiceConfig { limits: next.sections.limits.clone(), ..ServiceConfig::clone(&self.service) };
        let rates = ClientRates::new(&config)?;
        before.inspect(|before| rates.inherit(before));
        Some(Arc::new(rates))
    }
}

/// The upstreams, then the node's own tools, which must not hide a tool of an upstream.
pub(crate) fn providers(config: &Config, source: &Arc<NodeState>) -> Vec<Arc<dyn Provider>> {
    let behind = source.upstreams.providers();
    let has_tools = behind.is_empty() || config.sections.admin.tools;
    let own = NodeTools::new(source.clone(), !behind.is_empty(), has_tools);
    behind.into_iter().chain([Arc::new(own) as Arc<dyn Provider>]).collect()
}

/// Whether a reload applies the key.
fn is_applied(key: &str) -> bool {
    matches!(key, "admin.tools" | "telemetry.log")
        || key.starts_with("limits.") && key != "limits.requests_in_flight"
}

/// The `wanted` keys and lists with different values, without the upstreams.
fn differing(now: &Settings, next: &Settings, wanted: fn(&str) -> bool) -> Vec<String> {
    let value = |settings: &Settings, path| settings.value(path).map(|(value, _)| value.clone());
    let keys = config::keys().filter(|key| !config::is_listed(key));
    let keys = keys.map(|key| key.path).filter(|path| value(now, path) != value(next, path));
    let lists = LISTS.iter().copied().filter(|list| *list != "upstream");
    let lists = lists.filter(|list| now.list(list).0 != next.list(list).0);
    keys.chain(lists).filter(|key| wanted(key)).map(ToOwned::to_owned).collect()
}
