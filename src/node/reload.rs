//! Reads the configuration again while the node runs. Upstreams change at once; other keys need a restart and
//! are named.

use std::sync::Arc;

use super::Launch;
use super::{options, upstreams};
use crate::admin::{NodeState, NodeTools};
use crate::api::Reloaded;
use crate::config::{self, Config, LISTS, Settings};
use crate::mcp::Provider;
use crate::router::Router;

/// Everything that a new configuration can change.
pub(super) struct Reloader {
    pub(super) launch: Launch,
    pub(super) source: Arc<NodeState>,
    pub(super) router: Arc<Router>,
}

impl Reloader {
    /// Reads the sources of the start again, and applies the difference unless `is_dry_run`.
    ///
    /// # Errors
    /// Everything that is wrong with the new configuration; nothing was changed then.
    pub(super) fn reload(&self, is_dry_run: bool) -> Result<Reloaded, String> {
        let now = &self.launch.config;
        let next = Config::load(now.node_id, &self.launch.sources).map_err(|error| error.to_string())?;
        let files = options::files(&next, self.launch.open_files);
        let options = upstreams::options(&next, &files, &self.source.gate);
        let changes = if is_dry_run {
            self.source.upstreams.difference(&options)
        } else {
            let changes = self.source.upstreams.replace(options).map_err(|error| error.to_string())?;
            self.router.replace(providers(&next, &self.source));
            changes
        };
        Ok(Reloaded { needs_restart: differing(&now.settings, &next.settings), ..changes })
    }

    /// Reloads because of SIGHUP, and logs the result.
    pub(super) fn reload_and_log(&self) {
        match self.reload(false) {
            Ok(changes) => tracing::info!("read the configuration again: {changes}"),
            Err(error) => tracing::error!(%error, "the new configuration is invalid; nothing was changed"),
        }
    }
}

/// The upstreams, then the node's own tools, which must not hide a tool of an upstream.
pub(super) fn providers(config: &Config, source: &Arc<NodeState>) -> Vec<Arc<dyn Provider>> {
    let behind = source.upstreams.providers();
    let has_tools = behind.is_empty() || config.sections.admin.tools;
    let own = NodeTools::new(source.clone(), !behind.is_empty(), has_tools);
    behind.into_iter().chain([Arc::new(own) as Arc<dyn Provider>]).collect()
}

/// Keys and lists with different values, without those that take effect at once.
fn differing(now: &Settings, next: &Settings) -> Vec<String> {
    let value = |settings: &Settings, path| settings.value(path).map(|(value, _)| value.clone());
    let keys = config::keys().filter(|key| !config::is_listed(key) && key.path != "admin.tools");
    let keys = keys.map(|key| key.path).filter(|path| value(now, path) != value(next, path));
    let lists = LISTS.iter().copied().filter(|list| *list != "upstream");
    let lists = lists.filter(|list| now.list(list).0 != next.list(list).0);
    keys.chain(lists).map(ToOwned::to_owned).collect()
}
