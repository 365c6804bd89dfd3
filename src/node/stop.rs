//! Ends of a node: a signal, or the end of its replica.

use std::future::Future;

use erlmcp_raft::Fatal;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

use super::error::NodeError;

/// Signals that do not end the node: at SIGHUP it reads its configuration again, others it ignores.
pub(super) struct Hints {
    hangup: Signal,
    user: [Signal; 2],
}

impl Hints {
    /// From now on they no longer end the process.
    pub(super) fn take() -> Result<Hints, NodeError> {
        Ok(Hints {
            hangup: take(SignalKind::hangup())?,
            user: [take(SignalKind::user_defined1())?, take(SignalKind::user_defined2())?],
        })
    }

    /// Resolves at the next SIGHUP.
    pub(super) async fn hangup(&mut self) {
        let [first, second] = &mut self.user;
        loop {
            let name = tokio::select! {
                _ = self.hangup.recv() => return,
                _ = first.recv() => "SIGUSR1",
                _ = second.recv() => "SIGUSR2",
            };
            tracing::info!(signal = name, "ignored; SIGHUP reads the configuration again, SIGTERM stops");
        }
    }
}

fn take(kind: SignalKind) -> Result<Signal, NodeError> {
    signal(kind).map_err(|source| NodeError::System { what: "take over signals", source })
}

/// Signals that stop the node.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
}

impl Signals {
    /// From now on the signals no longer end the process by themselves.
    pub(super) fn take() -> Result<Signals, NodeError> {
        Ok(Signals {
            terminate: take(SignalKind::terminate())?,
            interrupt: take(SignalKind::interrupt())?,
            quit: take(SignalKind::quit())?,
        })
    }

    /// Returns the name of the next signal.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}

/// Waits for a signal (`Ok`) or a fatal error.
pub(super) async fn wait(
    signals: &mut Signals,
    fatal: impl Future<Output = Fatal>,
) -> Result<&'static str, NodeError> {
    tokio::select! {
        name = signals.next() => Ok(name),
        cause = fatal => Err(NodeError::Fatal(cause)),
    }
}

/// Waits for the last `tasks`, or for another signal.
pub(super) async fn join(mut tasks: JoinSet<()>, signals: &mut Signals) {
    tokio::select! {
        () = async { while tasks.join_next().await.is_some() {} } => {}
        signal = signals.next() => tracing::warn!(signal, "stopping at once"),
    }
}
