//! The program as the first process of a container: it runs itself as a child, passes signals on, and removes
//! the processes that upstreams leave behind. Otherwise each of them would keep its process id.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

/// Signals that are forwarded.
const PASSED: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP, Signal::USR1, Signal::USR2];

/// Whether this is the first process.
#[must_use]
pub fn is_first_process() -> bool {
    std::process::id() == 1
}

/// Runs the program with the same arguments as a child, and returns its exit code.
#[must_use]
pub fn run_as_child() -> ExitCode {
    // It has the same environment as the node.
    crate::upstream::hide_process();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let ended = runtime.and_then(|runtime| runtime.block_on(watch()));
    ended.unwrap_or_else(|error| super::fail(&format!("cannot run as the first process: {error}")))
}

async fn watch() -> std::io::Result<ExitCode> {
    let mut changed = signal(SignalKind::child())?;
    let (sender, mut signals) = tokio::sync::mpsc::channel(PASSED.len());
    for passed in PASSED {
        let mut arrived = signal(SignalKind::from_raw(passed.as_raw()))?;
        let sender = sender.clone();
        tokio::spawn(
            async move { while arrived.recv().await.is_some() && sender.send(passed).await.is_ok() {} },
        );
    }
    // In a group of its own, it gets what a terminal sends only once.
    let program =
        Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).process_group(0).spawn()?;
    let program = Pid::from_child(&program);
    loop {
        while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
            if ended == program {
                return Ok(exit_code(status));
            }
        }
        tokio::select! {
            _ = changed.recv() => {}
            Some(passed) = signals.recv() => kill_process(program, passed)?,
        }
    }
}

/// The exit code as shells report it: 128 and the signal for a program that was killed.
fn exit_code(status: WaitStatus) -> ExitCode {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}
