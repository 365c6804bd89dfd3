//! Requests to read the configuration again. One task serves them, one after the other.

use tokio::sync::{mpsc, oneshot};

use crate::api::Reloaded;

/// Requests that may wait; further senders wait for their turn.
const WAITING_MAX: usize = 16;

/// Whether a reload changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadMode {
    /// It applies the new configuration.
    Apply,
    /// It checks the new configuration, and reports what would change.
    DryRun,
}

/// Why a reload has changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// What is wrong with the new configuration.
    #[error("{0}")]
    Invalid(String),
    /// The task that reloads has ended.
    #[error("the node is stopping")]
    Stopping,
}

/// One request, and the channel for its outcome.
pub type ReloadRequest = (ReloadMode, oneshot::Sender<Result<Reloaded, ReloadError>>);

/// Sends requests to the task that reloads; a clone is the same.
#[derive(Clone)]
pub struct ReloadHandle(mpsc::Sender<ReloadRequest>);

impl ReloadHandle {
    /// A handle, and the requests that it sends.
    #[must_use]
    pub fn channel() -> (ReloadHandle, mpsc::Receiver<ReloadRequest>) {
        let (sender, requests) = mpsc::channel(WAITING_MAX);
        (ReloadHandle(sender), requests)
    }

    /// Reads the configuration again and publishes a new snapshot.
    ///
    /// # Errors
    /// [`ReloadError`]; the old snapshot stays in use then.
    pub async fn reload(&self, mode: ReloadMode) -> Result<Reloaded, ReloadError> {
        let (sender, outcome) = oneshot::channel();
        self.0.send((mode, sender)).await.map_err(|_| ReloadError::Stopping)?;
        outcome.await.map_err(|_| ReloadError::Stopping)?
    }
}
