//! The upstreams of the configuration.

use super::Launch;
use super::error::NodeError;
use super::options::files;
use crate::admission::{Gate, SharedBudget};
use crate::cluster::reconciler::Load;
use crate::config::{Config, FilesPlan, Sources};
use crate::mcp::RequestStates;
use crate::upstream::{UpstreamDeps, UpstreamOptions, Upstreams, own_program, protected_paths};

/// Starts them all; none is waited for.
pub(super) fn start(
    Launch { config, sources, .. }: &Launch,
    files: &FilesPlan,
    gate: &Gate,
    states: RequestStates,
) -> Result<Upstreams, NodeError> {
    let unknown = |source| NodeError::System { what: "find the path of this program", source };
    let launcher = Some(vec![own_program().map_err(unknown)?]);
    let around = UpstreamDeps { launcher, states };
    Ok(Upstreams::start(options(config, sources, files, gate), &around)?)
}

/// Reads the sources of the start again.
pub(super) fn loader(launch: &Launch, gate: Gate) -> Load {
    let (node_id, sources, open_files) = (launch.config.node_id, launch.sources.clone(), launch.open_files);
    Box::new(move || {
        let config = Config::load(node_id, &sources).map_err(|error| error.to_string())?;
        let upstreams = options(&config, &sources, &files(&config, open_files), &gate);
        Ok((config, upstreams))
    })
}

/// The options of each.
fn options(config: &Config, sources: &Sources, files: &FilesPlan, gate: &Gate) -> Vec<UpstreamOptions> {
    let protected = protected_paths(config, sources);
    let upstreams = config.sections.upstream.iter();
    let options = upstreams.map(|upstream| UpstreamOptions {
        call_max_ms: config.sections.http.request_max_ms,
        budget: SharedBudget::of_upstream(gate, &upstream.name),
        metrics: gate.metrics().clone(),
        limits: files.limits_of(upstream, &config.sections.gateway),
        protected: protected.clone(),
        ..UpstreamOptions::new(upstream.clone(), files.gateway_of(upstream).clone())
    });
    options.collect()
}
