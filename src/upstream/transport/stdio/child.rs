//! A child process in its own group, from its start to the last of its group.
//!
//! One thread starts all children and lives as long as any of them, because the kernel ties the end of a
//! child to the thread that started it. The group gets signals only until its leader is reaped, so that its
//! id cannot belong to another process.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::confinement::{has_landlock, hide_process};
use super::guard::Guard;
use super::launcher::LAUNCHER_COMMAND;
use crate::upstream::credentials::resolve;
use crate::upstream::failure::{Failure, missing_program};
use crate::upstream::options::UpstreamOptions;
use crate::util::affinity;

/// Starts that may wait for the thread.
const STARTS_MAX: usize = 64;
/// Variables of the node's own that every child gets.
const ENV_PASSED: &[&str] = &[
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "TERM",
    "TMPDIR",
    "TZ",
    "LANG",
    "LC_ALL",
    "LC_CTYPE",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "XDG_CONFIG_HOME",
    "XDG_CACHE_HOME",
    "XDG_DATA_HOME",
    "XDG_STATE_HOME",
    "XDG_RUNTIME_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
];

type Start = (Command, oneshot::Sender<io::Result<Child>>);

/// The thread that starts processes.
pub(in crate::upstream) struct Spawner {
    starts: mpsc::Sender<Start>,
    launcher: Option<Vec<OsString>>,
    /// Started with the first child; `None` inside: it could not be started.
    guard: OnceLock<Option<Guard>>,
    /// The protected paths of every configuration so far: the file of a removed upstream is still a secret.
    protected: Mutex<BTreeSet<PathBuf>>,
    /// Found out before the first child.
    can_confine: OnceLock<bool>,
}

/// A child just started.
pub(super) struct Started {
    pub(super) process: Process,
    pub(super) stdin: ChildStdin,
    pub(super) stdout: ChildStdout,
    pub(super) stderr: ChildStderr,
}

impl Spawner {
    /// Starts the thread; it ends with the last child and the last owner of the spawner. `launcher`: program
    /// (and arguments) to which `upstream-exec PARENT -- command` is appended; `None` starts commands
    /// directly.
    pub(in crate::upstream) fn start(launcher: Option<Vec<OsString>>) -> io::Result<Arc<Spawner>> {
        let (starts, mut queue) = mpsc::channel::<Start>(STARTS_MAX);
        let runtime = tokio::runtime::Handle::current();
        let serve = move || {
            let _inside = runtime.enter();
            while let Some((mut command, reply)) = queue.blocking_recv() {
                let _ = reply.send(command.spawn());
            }
        };
        // All children inherit the CPU affinity of this thread.
        affinity::unpinned(|| std::thread::Builder::new().name("upstream-start".to_owned()).spawn(serve))?;
        let (guard, protected, can_confine) = (OnceLock::new(), Mutex::default(), OnceLock::new());
        Ok(Arc::new(Spawner { starts, launcher, guard, protected, can_confine }))
    }

    /// Closes `paths` to the confined children that start from now on.
    pub(in crate::upstream) fn protect(&self, paths: &[PathBuf]) {
        self.protected.lock().extend(paths.iter().cloned());
    }

    /// Whether the kernel can confine children. The first call also hides this process from them.
    fn can_confine(&self) -> bool {
        *self.can_confine.get_or_init(|| {
            hide_process();
            let can_confine = has_landlock();
            if !can_confine {
                tracing::warn!(
                    "this kernel has no Landlock, so programs of upstreams can read the data directory and \
                     the secret files; see: erlmcp-node doctor"
                );
            }
            can_confine
        })
    }

    fn guard(&self) -> Option<&Guard> {
        let start = || match Guard::start(self.launcher.as_deref()?) {
            Ok(guard) => Some(guard),
            Err(error) => {
                tracing::warn!(%error, "cannot start the process that cleans up after a kill -9 of this \
                    node; programs started by upstreams may keep running then");
                None
            }
        };
        self.guard.get_or_init(start).as_ref()
    }

    /// Starts one child.
    ///
    /// # Errors
    /// [`Failure::NotStarted`].
    pub(super) async fn spawn(self: &Arc<Self>, options: &UpstreamOptions) -> Result<Started, Failure> {
        let program = options.upstream.command.clone().unwrap_or_default();
        if let Some(reason) = missing_program(&options.upstream) {
            return Err(Failure::NotStarted(reason.into()));
        }
        let failed = |reason: String| Failure::NotStarted(format!("cannot start {program}: {reason}").into());
        let gone = || failed("the thread that starts processes has ended".to_owned());
        let (reply, started) = oneshot::channel();
        let command = self.command(&program, options).map_err(failed)?;
        let sent = self.starts.send((command, reply)).await;
        sent.map_err(|_| gone())?;
        let started = started.await.map_err(|_| gone())?;
        let mut child = started.map_err(|error| failed(error.to_string()))?;
        let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let pipes = (pid, child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(pid), Some(stdin), Some(stdout), Some(stderr)) = pipes else {
            return Err(failed("it ended at once".to_owned()));
        };
        if let Some(guard) = self.guard() {
            guard.add(pid);
        }
        let exit = Exit(pidfd_open(pid, PidfdFlags::NONBLOCK).ok().and_then(watched).map(Arc::new));
        let process = Process { child, pid, exit, group_ended: false, spawner: self.clone() };
        Ok(Started { process, stdin, stdout, stderr })
    }

    /// # Errors
    /// A variable or file that `env` names and that is missing.
    fn command(&self, what: &str, options: &UpstreamOptions) -> Result<Command, String> {
        let mut command = match self.launcher.as_deref() {
            Some([program, args @ ..]) => {
                let mut command = Command::new(program);
                command.args(args).arg(LAUNCHER_COMMAND).arg(std::process::id().to_string());
                if self.can_confine() && options.upstream.confine {
                    command.args(&*self.protected.lock());
                }
                command.arg("--").arg(what);
                command
            }
            _ => Command::new(what),
        };
        command.args(&options.upstream.args).env_clear();
        let further = options.upstream.env_pass.iter().map(String::as_str);
        for name in ENV_PASSED.iter().copied().chain(further) {
            if let Some(value) = std::env::var_os(name) {
                command.env(name, value);
            }
        }
        for (name, text) in &options.upstream.env {
            command.env(name, resolve(text).map_err(|cause| format!("env.{name}: {cause}"))?);
        }
        if let Some(cwd) = &options.upstream.cwd {
            command.current_dir(cwd);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.process_group(0).kill_on_drop(true);
        Ok(command)
    }
}

/// `None` where the runtime cannot watch it.
#[allow(
    deprecated,
    reason = "deprecated for descriptors that can be closed while watched; this one is owned here"
)]
fn watched(fd: OwnedFd) -> Option<AsyncFd<OwnedFd>> {
    AsyncFd::new(fd).ok()
}

/// End of a child's leader, as an event.
#[derive(Clone)]
pub(super) struct Exit(Option<Arc<AsyncFd<OwnedFd>>>);

impl Exit {
    /// Resolves when the leader has ended; it is not reaped by this.
    pub(super) async fn wait(&self) {
        match &self.0 {
            Some(exit) => {
                let _ = exit.readable().await;
            }
            // Without pidfds the end of its output has to do.
            None => std::future::pending().await,
        }
    }
}

/// A running child and its group. Dropped without [`Process::end`], the whole group is killed.
pub(super) struct Process {
    child: Child,
    pid: Pid,
    exit: Exit,
    group_ended: bool,
    spawner: Arc<Spawner>,
}

impl Process {
    /// Its process id, which is also its group's.
    pub(super) fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// The end of the leader, to be waited for by others.
    pub(super) fn exit(&self) -> Exit {
        self.exit.clone()
    }

    /// Ends the group in bounded time: waits (its stdin must be closed by now), SIGTERM, waits, SIGKILL.
    /// Returns the result.
    pub(super) async fn end(mut self, step: Duration) -> String {
        if timeout(step, self.exit.wait()).await.is_err() {
            let _ = kill_process_group(self.pid, Signal::TERM);
            let _ = timeout(step, self.exit.wait()).await;
        }
        self.kill_group();
        match timeout(step, self.child.wait()).await {
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it could not be killed in time".to_owned(),
        }
    }

    /// Kills the rest of the group; the leader is not reaped yet, so the id is still valid.
    fn kill_group(&mut self) {
        if !std::mem::replace(&mut self.group_ended, true) {
            let _ = kill_process_group(self.pid, Signal::KILL);
            if let Some(guard) = self.spawner.guard() {
                guard.remove(self.pid);
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_group();
    }
}
