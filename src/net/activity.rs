//! The running requests of one connection, and the signal to close it.
//!
//! A request touches a few atomics and the clock, never a lock.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::memory::Evict;
use crate::util::clock;

/// Time for a connection without any request to send one, once the node drains.
const FIRST_TIME: Duration = Duration::from_secs(1);
/// Time for a connection that is asked to close to do so by itself.
const FAREWELL_TIME: Duration = Duration::from_millis(25);

/// Signal to a connection. It is never taken back, only replaced by a higher one.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CloseReason {
    /// Close, because no request is running.
    Idle = 1,
    /// Close after the running requests, because the node drains.
    Drain = 2,
    /// Close at once.
    Cut = 3,
}

/// The requests of one connection.
#[derive(Debug, Default)]
pub struct Activity {
    begun: AtomicUsize,
    open: AtomicUsize,
    /// End of the last request, or the arrival of the connection, in milliseconds of our clock.
    quiet_ms: AtomicU64,
    /// A [`CloseReason`], or 0.
    close: AtomicU8,
    has_unsent: AtomicBool,
    /// Wakes the connection when it is told to.
    task: AtomicWaker,
    closed: Mutex<Option<oneshot::Sender<()>>>,
}

impl Activity {
    /// The activity of a connection that arrived at `quiet_ms`.
    pub(super) fn at(quiet_ms: u64) -> Activity {
        Activity { quiet_ms: AtomicU64::new(quiet_ms), ..Activity::default() }
    }

    /// A request's head has arrived; it is served until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> Serving {
        self.begun.fetch_add(1, Ordering::Relaxed);
        self.open.fetch_add(1, Ordering::Relaxed);
        Serving(self.clone())
    }

    /// Requests that have arrived.
    pub fn begun(&self) -> usize {
        self.begun.load(Ordering::Relaxed)
    }

    /// Whether a request is being served.
    pub fn is_serving(&self) -> bool {
        self.open.load(Ordering::Acquire) > 0
    }

    /// Whether a buffer in front of the socket may have bytes that are not written yet.
    pub fn has_unsent(&self) -> bool {
        self.has_unsent.load(Ordering::Relaxed)
    }

    /// Notes that bytes were put into such a buffer, or that it was flushed.
    pub fn set_unsent(&self, has_unsent: bool) {
        self.has_unsent.store(has_unsent, Ordering::Relaxed);
    }

    /// Time since which no request has been running, in milliseconds of our clock; `None` if one is running,
    /// or if the connection was told to close.
    pub(super) fn quiet_since_ms(&self) -> Option<u64> {
        let is_quiet = !self.is_serving() && !self.is_told();
        is_quiet.then(|| self.quiet_ms.load(Ordering::Relaxed))
    }

    /// Whether the connection was told to close.
    pub fn is_told(&self) -> bool {
        self.close.load(Ordering::Relaxed) != 0
    }

    /// Tells the connection to close.
    pub(super) fn close(&self, close: CloseReason) {
        self.close.fetch_max(close as u8, Ordering::Relaxed);
        self.task.wake();
    }

    /// Tells the connection that it is evicted. The receiver resolves once it has, see
    /// [`Activity::notify_closed`].
    pub(super) fn evict(&self) -> oneshot::Receiver<()> {
        let (closed, is_closed) = oneshot::channel();
        *self.closed.lock() = Some(closed);
        self.close(CloseReason::Idle);
        is_closed
    }

    /// Closes the connection at once.
    pub fn cut(&self) {
        self.close(CloseReason::Cut);
    }

    /// Whether the connection has `close` or a higher one. The task of `context` is woken when that changes.
    pub(super) fn has(&self, close: CloseReason, context: &Context<'_>) -> bool {
        self.task.register(context.waker());
        self.close.load(Ordering::Relaxed) >= close as u8
    }

    /// Resolves when the connection should close after its running requests. True: it is idle, so it may
    /// close once [`Activity::stays_idle`] resolves, although its client has not.
    pub async fn leaves(&self) -> bool {
        let told = |cx: &mut Context<'_>| {
            let is_told = self.has(CloseReason::Idle, cx);
            if is_told { Poll::Ready(self.has(CloseReason::Drain, cx)) } else { Poll::Pending }
        };
        let drains = poll_fn(told).await;
        // It may be a health check that has just arrived.
        if drains && self.begun() == 0 {
            // On the heap, so that a connection that waits for the request is small.
            Box::pin(tokio::time::sleep(FIRST_TIME)).await;
        }
        !drains
    }

    /// Resolves when no request is running; checked after a moment in which one may have arrived.
    pub async fn stays_idle(&self) {
        loop {
            Box::pin(tokio::time::sleep(FAREWELL_TIME)).await;
            if !self.is_serving() {
                return;
            }
        }
    }

    /// The socket is closed and its slot is free.
    pub(super) fn notify_closed(&self) {
        self.close.fetch_max(CloseReason::Idle as u8, Ordering::Relaxed);
        if let Some(closed) = self.closed.lock().take() {
            // The receiver may be gone.
            let _ = closed.send(());
        }
    }
}

impl Evict for Activity {
    fn evict(&self, key: &'static str) {
        if self.close.load(Ordering::Relaxed) != CloseReason::Cut as u8 {
            tracing::info!(key, "closed a connection of the client that uses most memory");
        }
        self.cut();
    }
}

/// One request that is being served.
pub struct Serving(Arc<Activity>);

impl Serving {
    /// The connection on which it is served.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.0
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // The time first: a reader that sees no running request must not see the time of the request before.
        self.0.quiet_ms.store(clock::monotonic_ms(), Ordering::Relaxed);
        self.0.open.fetch_sub(1, Ordering::Release);
    }
}
