//! Condition of the store: healthy, out of disk space, or failed for good; and the listeners to notify.
//!
//! A failure is final. After a failed fsync the kernel may have dropped the pages that it could not write, so
//! a second attempt that succeeds proves nothing. The store then serves no more requests, and the node must
//! end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::error::StorageError;
use crate::space::Shortage;

/// Condition of the store: the operations that are possible now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreHealth {
    /// Everything.
    Healthy,
    /// Reads only; new entries are refused until there is space. Ends by itself.
    DiskFull {
        /// Bytes free for this user.
        free_bytes: u64,
        /// Bytes that have to be free.
        needed_bytes: u64,
    },
    /// Nothing, until the process is started again.
    Failed {
        /// The first failure.
        reason: Arc<str>,
    },
}

/// Called at each change to [`StoreHealth::DiskFull`] or [`StoreHealth::Failed`].
pub(crate) type Listener = Box<dyn Fn(&StoreHealth) + Send + Sync>;

#[derive(Default)]
pub(crate) struct Condition {
    failed: OnceLock<Arc<str>>,
    /// Bytes that the last refused write needed; 0 if none is refused.
    needed_bytes: AtomicU64,
    listeners: Mutex<Vec<Listener>>,
}

impl Condition {
    /// The final state, once it is reached.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.failed.get().map(|reason| StorageError::Failed { reason: Arc::clone(reason) })
    }

    /// Fails for good. The first reason stays; returns the error that every call returns from now on.
    pub(crate) fn fail(&self, reason: &str) -> StorageError {
        let mut is_first = false;
        let reason = self.failed.get_or_init(|| {
            is_first = true;
            Arc::from(reason)
        });
        if is_first {
            self.tell(&StoreHealth::Failed { reason: Arc::clone(reason) });
        }
        StorageError::Failed { reason: Arc::clone(reason) }
    }

    /// Records a shortage of space or its end. Listeners are notified of its beginning.
    pub(crate) fn note_free_space(&self, shortage: Option<Shortage>) {
        let needed_bytes = shortage.map_or(0, |shortage| shortage.needed_bytes);
        let was_full = self.needed_bytes.swap(needed_bytes, Ordering::SeqCst) > 0;
        if let (false, Some(Shortage { free_bytes, needed_bytes })) = (was_full, shortage) {
            self.tell(&StoreHealth::DiskFull { free_bytes, needed_bytes });
        }
    }

    /// Bytes that the last refused write needed: writes are accepted again when that much is free.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.needed_bytes.load(Ordering::SeqCst)
    }

    /// Adds a listener. If the store has already failed, the listener is called at once.
    pub(crate) fn listen(&self, listener: Listener) {
        let mut listeners = self.listeners.lock();
        if let Some(reason) = self.failed.get() {
            listener(&StoreHealth::Failed { reason: Arc::clone(reason) });
        }
        listeners.push(listener);
    }

    fn tell(&self, health: &StoreHealth) {
        for listener in self.listeners.lock().iter() {
            listener(health);
        }
    }
}
