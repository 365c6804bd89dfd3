//! Test of one upstream for operators: opens it as the node would, step by step, and ends it again.

use std::ffi::OsString;
use std::time::Duration;

use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::probe::probe;
use crate::mcp::{Era, ListKind, RequestStates};
use crate::upstream::catalog::{Lists, collect};
use crate::upstream::failure::Failure;
use crate::upstream::options::{START_TIMEOUT, UpstreamOptions};
use crate::upstream::pool::connections::{Connections, SharedConnection};
use crate::upstream::registry::{UpstreamDeps, UpstreamError, processes};
use crate::upstream::secrets::Secrets;
use crate::upstream::transport::stdio::child::Spawner;
use crate::util::clock;

/// Longest time of all steps together.
const CHECK_MAX: Duration = Duration::from_secs(9);

/// One step of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckStep {
    /// `settings`, `handshake`, `lists`, `warning` or `stderr`.
    pub name: &'static str,
    /// Time that it took, in milliseconds.
    pub took_ms: u64,
    /// Finding, or the cause of the failure.
    pub text: String,
    /// Whether it worked.
    pub is_ok: bool,
}

impl CheckStep {
    /// Name of a finding that does not fail the test.
    pub const WARNING: &str = "warning";
}

/// Tests the upstream of `options` in at most 10 s, and passes each step to `report`. Returns whether clients
/// can use it. `launcher` is as in [`UpstreamDeps`]. Needs a tokio runtime.
pub async fn check_upstream(
    options: UpstreamOptions,
    launcher: Option<Vec<OsString>>,
    report: &mut (dyn FnMut(CheckStep) + Send),
) -> bool {
    let secrets = Secrets::new(&options.upstream);
    let mut since_ms = clock::monotonic_ms();
    let mut say = |name, done: Result<String, String>| {
        let now_ms = clock::monotonic_ms();
        let took_ms = now_ms - std::mem::replace(&mut since_ms, now_ms);
        let is_ok = done.is_ok();
        let text = secrets.redact(&done.unwrap_or_else(|reason| reason)).into_owned();
        report(CheckStep { name, took_ms, text, is_ok });
        is_ok
    };
    let connections = match open(options, launcher) {
        Ok(connections) => connections,
        Err(error) => return say("settings", Err(error.to_string())),
    };
    let mut found = Vec::new();
    let steps = async {
        match probe(&connections).await {
            Ok(opened) => found = opened,
            Err(failure) => return say("handshake", Err(failure.for_log())),
        }
        say("handshake", Ok(described(&found)));
        let listed = count_lists(&connections, &found).await;
        let is_ok = say("lists", listed.map_err(|failure| failure.for_log()));
        for warning in connections.state.visibility.warnings().into_iter().filter(|_| is_ok) {
            say(CheckStep::WARNING, Ok(warning));
        }
        is_ok
    };
    let is_ok = match tokio::time::timeout(CHECK_MAX, steps).await {
        Ok(is_ok) => is_ok,
        Err(_) => {
            let reason = format!(
                "no response within {} s; a first start may take longer if it downloads a package",
                CHECK_MAX.as_secs()
            );
            say("handshake", Err(reason))
        }
    };
    for shared in found {
        if let Failure::Exited { stderr, .. } = shared.client.end("the test is over").await
            && !stderr.is_empty()
        {
            say("stderr", Ok(stderr.into()));
        }
    }
    is_ok
}

fn open(
    options: UpstreamOptions,
    launcher: Option<Vec<OsString>>,
) -> Result<std::sync::Arc<Connections>, UpstreamError> {
    options.check().map_err(UpstreamError::Option)?;
    // Short steps: the test is to end in time.
    let options = UpstreamOptions { stop_step_ms: 200, ..options };
    let states = RequestStates::new(&[], 0);
    let spawner = Spawner::start(launcher.clone())?;
    spawner.protect(&options.protected);
    let deps = UpstreamDeps { launcher, states };
    Ok(processes(options, &deps, &spawner, CancellationToken::new(), &TaskTracker::new())?.all.swap_remove(0))
}

fn described(found: &[SharedConnection]) -> String {
    let speaks = |era| found.iter().any(|shared| shared.description(era).is_some());
    let protocol = match (speaks(Era::Legacy), speaks(Era::Modern)) {
        (true, true) => "legacy and modern protocol revisions",
        (true, false) => "legacy protocol revisions only",
        _ => "modern protocol revision only",
    };
    let pids: Vec<String> =
        found.iter().filter_map(|shared| shared.client.pid()).map(|pid| pid.to_string()).collect();
    if pids.is_empty() { protocol.to_owned() } else { format!("{protocol}, process {}", pids.join(" and ")) }
}

/// Reads the lists of the newest era.
async fn count_lists(connections: &Connections, found: &[SharedConnection]) -> Result<String, Failure> {
    let served = |era| found.iter().find_map(|shared| Some((era, shared, shared.description(era)?)));
    let Some((era, shared, description)) = served(Era::Modern).or_else(|| served(Era::Legacy)) else {
        return Err(Failure::invalid("no protocol revision in common"));
    };
    let mut lists = Lists::default();
    let ask = |method, params| shared.client.ask(era, method, params, START_TIMEOUT).boxed();
    let mut reading = collect(&ask, description, &ListKind::ALL).await?;
    connections.state.visibility.apply(era, &mut reading.read);
    reading.put_into(&mut lists);
    let [tools, prompts, resources, templates] = lists.map(|list| list.len());
    let mut text = format!("{tools} tools, {prompts} prompts, {} resources", resources + templates);
    for (_, note) in reading.notes {
        text += &format!("; {note}");
    }
    for (kind, failure) in reading.failed {
        if kind == ListKind::Tools {
            return Err(failure);
        }
        text += &format!("; {}: {failure}", kind.method());
    }
    Ok(text)
}
