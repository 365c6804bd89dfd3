//! A process beside the node that kills the process groups of its children when the node has ended, also by
//! kill -9.
//!
//! The kernel ends a child with the node (see `launcher`), but not the programs that the child has started,
//! such as the one behind `npx` or `uvx`. The guard reads the ids of groups from its stdin, one a line, with
//! a minus once a group has ended. The end of its stdin is the end of the node.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{BufRead, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Stdio};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::util::affinity;

/// The first argument that makes the node's program a guard.
pub const GUARD_COMMAND: &str = "upstream-guard";

/// Guards until stdin ends, then kills the groups that are left.
pub fn guard_main() {
    let mut groups = HashSet::new();
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        match line.parse::<i32>() {
            Ok(id) if id > 0 => drop(groups.insert(id)),
            Ok(id) => drop(groups.remove(&-id)),
            Err(_) => {}
        }
    }
    for group in groups.into_iter().filter_map(Pid::from_raw) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// The node's end of the guard.
pub(super) struct Guard(Mutex<ChildStdin>);

impl Guard {
    /// Starts one; `launcher` is the node's program and its arguments.
    pub(super) fn start(launcher: &[OsString]) -> std::io::Result<Guard> {
        let [program, args @ ..] = launcher else { return Err(std::io::ErrorKind::NotFound.into()) };
        let mut command = std::process::Command::new(program);
        // In a group of its own: signals from the terminal are for the node.
        command.args(args).arg(GUARD_COMMAND).env_clear().current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut guard = affinity::unpinned(|| command.spawn())?;
        let stdin = guard.stdin.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
        // A guard that does not read is never to hold the node up.
        rustix::io::ioctl_fionbio(&stdin, true)?;
        Ok(Guard(Mutex::new(stdin)))
    }

    /// The group `id` is there.
    pub(super) fn add(&self, id: Pid) {
        self.tell(id.as_raw_nonzero().get());
    }

    /// The group `id` has ended; another group may soon get its id.
    pub(super) fn remove(&self, id: Pid) {
        self.tell(-id.as_raw_nonzero().get());
    }

    fn tell(&self, id: i32) {
        if let Err(error) = self.0.lock().write_all(format!("{id}\n").as_bytes()) {
            tracing::debug!(%error, id, "the process that cleans up after a kill -9 does not respond");
        }
    }
}
