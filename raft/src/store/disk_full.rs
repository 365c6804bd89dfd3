//! Waiting for disk space: a write that a full disk refuses is repeated until it succeeds.
//!
//! A full disk must not end a node: it acknowledges nothing while it waits, and then continues by itself. Any
//! other error is returned to the caller.

use std::future::Future;
use std::io;
use std::time::Duration;

use erlmcp_storage::{Done, StorageError};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Time to wait before the next attempt on a full disk.
const FULL_BACKOFF: Duration = Duration::from_millis(250);

/// Repeats until the disk has space.
#[derive(Clone)]
pub(crate) struct DiskSpace {
    /// Cancelled when the replica stops, so that nothing waits for a full disk then.
    closing: CancellationToken,
}

impl DiskSpace {
    pub(crate) fn new(closing: CancellationToken) -> Self {
        Self { closing }
    }

    /// Repeats `write` like [`DiskSpace::wait`], then waits until it is on the disk.
    pub(crate) async fn durably(&self, write: impl Fn(Done) -> Result<(), StorageError>) -> io::Result<()> {
        let attempt = || {
            let (tell, synced) = oneshot::channel();
            std::future::ready(write(Box::new(move |result| drop(tell.send(result)))).map(|()| synced))
        };
        let synced = self.wait(attempt).await?;
        synced.await.unwrap_or(Err(StorageError::Closed)).map_err(io::Error::other)
    }

    /// The outcome of the first `attempt` that a full disk does not refuse.
    pub(crate) async fn wait<T, F>(&self, mut attempt: impl FnMut() -> F) -> Result<T, io::Error>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        loop {
            match attempt().await {
                Err(error) if error.is_retryable() => {
                    tokio::select! {
                        () = tokio::time::sleep(FULL_BACKOFF) => {}
                        () = self.closing.cancelled() => return Err(io::Error::other(error)),
                    }
                }
                other => return other.map_err(io::Error::other),
            }
        }
    }
}
