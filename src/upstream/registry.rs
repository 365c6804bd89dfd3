//! All upstreams of the node: started together, checked for their health, ended together.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use ring::digest;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::options::UpstreamOptions;
use super::pool::connections::Connections;
use super::pool::processes::Processes;
use super::provider::UpstreamProvider;
use super::transport::Connector;
use super::transport::http::HttpConnector;
use super::transport::stdio::StdioConnector;
use super::transport::stdio::child::Spawner;
use super::upstream_state::UpstreamState;
use crate::api::{Reloaded, Tool, Upstream};
use crate::config::{self, Instances};
use crate::mcp::{Provider, RequestStates};

/// Steps of an orderly end (see [`UpstreamOptions::stop_step_ms`]) that an upstream may take one after the
/// other.
const STOP_STEPS_MAX: u64 = 5;

/// Things of the node that upstreams need.
#[derive(Clone, Debug)]
pub struct UpstreamDeps {
    /// Program (and arguments) to which `upstream-exec PARENT -- command` is appended to start a confined
    /// child that dies with the node; `None` starts commands directly.
    pub launcher: Option<Vec<OsString>>,
    /// Names of calls that wait for their clients.
    pub states: RequestStates,
}

/// Why upstreams cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    /// An option is wrong.
    #[error("{0}")]
    Option(String),
    /// Two have the same name.
    #[error("two upstreams are named {0:?}")]
    Twice(String),
    /// The thread that starts processes.
    #[error("cannot start the thread that starts upstreams: {0}")]
    Thread(#[from] std::io::Error),
}

/// All upstreams.
pub struct Upstreams {
    running: Mutex<Vec<Arc<UpstreamProvider>>>,
    spawner: Arc<Spawner>,
    deps: UpstreamDeps,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// An upstream of a new configuration, before anything is started.
enum Next<'a> {
    Same(&'a Arc<UpstreamProvider>),
    New(Processes),
}

impl Upstreams {
    /// Starts all of them without waiting: their tools appear in their catalogs. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`UpstreamError`]; nothing was started in that case.
    pub fn start(options: Vec<UpstreamOptions>, deps: &UpstreamDeps) -> Result<Upstreams, UpstreamError> {
        let upstreams = Upstreams {
            running: Mutex::default(),
            spawner: Spawner::start(deps.launcher.clone())?,
            deps: deps.clone(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        upstreams.replace(options)?;
        Ok(upstreams)
    }

    /// Changes the upstreams to those of `options`. One whose section is the same goes on, with new
    /// values of its headers. One that is removed or changed, or whose program gets a new secret, finishes
    /// its requests in flight. Give [`Upstreams::providers`] to the router afterwards.
    ///
    /// # Errors
    /// [`UpstreamError`]; nothing was changed in that case.
    pub fn replace(&self, mut options: Vec<UpstreamOptions>) -> Result<Reloaded, UpstreamError> {
        let changes = self.difference(&options)?;
        if options.len() > 1 {
            for one in options.iter_mut().filter(|one| one.upstream.prefix.is_none()) {
                one.prefix = Some(one.upstream.name.clone());
            }
        }
        let mut running = self.running.lock();
        let prepare = |one: &UpstreamOptions| match running.iter().find(|old| old.state().fits(one)) {
            Some(same) => Ok(Next::Same(same)),
            None => {
                let stop = self.stop.child_token();
                processes(one.clone(), &self.deps, &self.spawner, stop, &self.tasks).map(Next::New)
            }
        };
        let prepared = options.iter().map(prepare).collect::<Result<Vec<_>, _>>()?;
        options.iter().for_each(|one| self.spawner.protect(&one.protected));
        let start = |(one, next): (&UpstreamOptions, Next<'_>)| match next {
            Next::New(processes) => UpstreamProvider::start(processes),
            Next::Same(same) => {
                same.state().headers.renew();
                same.kept(one.prefix.as_deref())
            }
        };
        let next: Vec<_> = options.iter().zip(prepared).map(start).collect();
        let old = std::mem::replace(&mut *running, next.clone());
        drop(running);
        for one in old.into_iter().filter(|one| !next.iter().any(|new| Arc::ptr_eq(new.state(), one.state())))
        {
            self.tasks.spawn(async move { one.retire().await });
        }
        Ok(changes)
    }

    /// Changes that [`Upstreams::replace`] would make. It reads the secret files.
    ///
    /// # Errors
    /// What is wrong with `options`.
    pub fn difference(&self, options: &[UpstreamOptions]) -> Result<Reloaded, UpstreamError> {
        for (at, one) in options.iter().enumerate() {
            one.check().map_err(UpstreamError::Option)?;
            if options[..at].iter().any(|other| other.upstream.name == one.upstream.name) {
                return Err(UpstreamError::Twice(one.upstream.name.clone()));
            }
        }
        Ok(difference(&self.all(), options))
    }

    /// A fingerprint of each upstream's section, by name: equal on two nodes exactly if the sections are.
    #[must_use]
    pub fn fingerprints(&self) -> BTreeMap<String, String> {
        let print = |upstream: &config::Upstream| {
            let section = format!("{upstream:?}");
            HEXLOWER.encode(&digest::digest(&digest::SHA256, section.as_bytes()).as_ref()[..8])
        };
        let all = self.all();
        let sections = all.iter().map(|one| &one.state().options.upstream);
        sections.map(|upstream| (upstream.name.clone(), print(upstream))).collect()
    }

    fn all(&self) -> Vec<Arc<UpstreamProvider>> {
        self.running.lock().clone()
    }

    /// All of them, in their order.
    #[must_use]
    pub fn providers(&self) -> Vec<Arc<dyn Provider>> {
        self.all().into_iter().map(|upstream| upstream as Arc<dyn Provider>).collect()
    }

    /// State of each upstream.
    #[must_use]
    pub fn health(&self) -> Vec<Upstream> {
        self.all().iter().map(|upstream| upstream.health()).collect()
    }

    /// Resolves when no call waits for its client, and those that did have ended.
    pub async fn suspended_calls_ended(&self) {
        for upstream in self.all() {
            upstream.suspended_calls_ended().await;
        }
    }

    /// The tools of all, also the hidden ones.
    #[must_use]
    pub fn tools(&self) -> Vec<Tool> {
        self.all().iter().flat_map(|upstream| upstream.tools()).collect()
    }

    /// Names of the upstreams whose first start is not over.
    #[must_use]
    pub fn untried(&self) -> Vec<String> {
        let all = self.all();
        let untried = all.iter().filter(|upstream| !upstream.state().tried.is_cancelled());
        untried.map(|upstream| upstream.name().to_owned()).collect()
    }

    /// Ends all of them in bounded time, with their process groups and sessions.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        let step_ms = self.all().iter().map(|one| one.state().options.stop_step_ms).max().unwrap_or_default();
        let longest = Duration::from_millis(STOP_STEPS_MAX.saturating_mul(step_ms).saturating_add(1_000));
        if tokio::time::timeout(longest, self.tasks.wait()).await.is_err() {
            tracing::warn!(left = self.tasks.len(), "upstreams did not stop in time; killing them");
        }
    }
}

fn difference(running: &[Arc<UpstreamProvider>], options: &[UpstreamOptions]) -> Reloaded {
    let mut changes = Reloaded::default();
    for old in running {
        let new = options.iter().find(|one| one.upstream.name == old.name());
        match new {
            Some(new) if old.state().fits(new) && !old.state().headers.are_stale() => {}
            Some(_) => changes.changed.push(old.name().to_owned()),
            None => changes.removed.push(old.name().to_owned()),
        }
    }
    let is_new = |name: &String| !running.iter().any(|old| old.name() == name);
    changes.added = options.iter().map(|one| one.upstream.name.clone()).filter(is_new).collect();
    changes
}

/// Route to one upstream; nothing is started yet.
///
/// # Errors
/// A file of its options that cannot be used.
pub(super) fn processes(
    options: UpstreamOptions,
    deps: &UpstreamDeps,
    spawner: &Arc<Spawner>,
    stop: CancellationToken,
    tasks: &TaskTracker,
) -> Result<Processes, UpstreamError> {
    let state = Arc::new(UpstreamState::new(options));
    let upstream = &state.options.upstream;
    let one = |_| {
        let (connector, are_apart): (Box<dyn Connector>, bool) = if upstream.url.is_some() {
            let connector = HttpConnector::new(state.clone());
            let error = |reason| UpstreamError::Option(format!("upstream {:?}: {reason}", upstream.name));
            (Box::new(connector.map_err(error)?), true)
        } else {
            let are_apart = upstream.instances == Instances::Session;
            (Box::new(StdioConnector { state: state.clone(), spawner: spawner.clone() }), are_apart)
        };
        Ok(Connections::new(
            state.clone(),
            connector,
            are_apart,
            deps.states.clone(),
            stop.clone(),
            tasks.clone(),
        ))
    };
    (0..upstream.processes).map(one).collect::<Result<_, _>>().map(Processes::new)
}

impl Drop for Upstreams {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
