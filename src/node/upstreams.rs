//! The upstreams of the configuration.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Launch;
use super::error::NodeError;
use super::options::files;
use crate::admission::{Gate, SharedBudget};
use crate::cluster::reconciler::Load;
use crate::config::{Config, FilesPlan};
use crate::mcp::RequestStates;
use crate::upstream::{UpstreamDeps, UpstreamOptions, Upstreams};

/// The program of the process that opens it.
const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// Starts them all; none is waited for.
pub(super) fn start(
    config: &Config,
    files: &FilesPlan,
    gate: &Gate,
    states: RequestStates,
) -> Result<Upstreams, NodeError> {
    let launcher = Some(vec![own_program()?]);
    let around = UpstreamDeps { launcher, states };
    Ok(Upstreams::start(options(config, files, gate), &around)?)
}

/// Reads the sources of the start again.
pub(super) fn loader(launch: &Launch, gate: Gate) -> Load {
    let (node_id, sources, open_files) = (launch.config.node_id, launch.sources.clone(), launch.open_files);
    Box::new(move || {
        let config = Config::load(node_id, &sources).map_err(|error| error.to_string())?;
        let upstreams = options(&config, &files(&config, open_files), &gate);
        Ok((config, upstreams))
    })
}

/// The options of each.
fn options(config: &Config, files: &FilesPlan, gate: &Gate) -> Vec<UpstreamOptions> {
    let upstreams = config.sections.upstream.iter();
    let options = upstreams.map(|upstream| UpstreamOptions {
        call_max_ms: config.sections.http.request_max_ms,
        budget: SharedBudget::of_upstream(gate, &upstream.name),
        metrics: gate.metrics().clone(),
        limits: files.limits_of(upstream, &config.sections.gateway),
        ..UpstreamOptions::new(upstream.clone(), files.gateway_of(upstream).clone())
    });
    options.collect()
}

/// A path to the running program, which stays valid after its file was replaced.
fn own_program() -> Result<OsString, NodeError> {
    let (path, inode) = (std::env::current_exe(), |path: &Path| path.metadata().ok().map(|file| file.ino()));
    let named = path.as_deref().ok().and_then(inode);
    // Under valgrind the running program is valgrind itself.
    if inode(Path::new(RUNNING_PROGRAM)).is_some_and(|running| named.is_none_or(|named| named == running)) {
        return Ok(RUNNING_PROGRAM.into());
    }
    let path = path.map_err(|source| NodeError::System { what: "find the path of this program", source })?;
    Ok(path.into_os_string())
}
