//! How the holder of a charge learns that its memory is needed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

/// The holder of data that can be evicted.
pub trait Evict: Send + Sync {
    /// Drops the data, or makes its task do so. `key` is the configuration key of the budget. Must not wait.
    fn evict(&self, key: &'static str);
}

/// A signal for one task that holds such data.
#[derive(Debug, Default)]
pub struct Eviction {
    is_evicted: AtomicBool,
    task: AtomicWaker,
}

impl Eviction {
    /// Ready once the data must go.
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.task.register(cx.waker());
        if self.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Evict for Eviction {
    fn evict(&self, _: &'static str) {
        self.is_evicted.store(true, Ordering::Release);
        self.task.wake();
    }
}
