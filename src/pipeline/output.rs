//! Messages that wait for a client which reads more slowly than its calls write.
//!
//! A call never waits for its client. Its messages are charged to that client. If the memory is needed, the
//! notifications are dropped, and then the connection is closed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::Pipeline;
use crate::auth::ClientKey;
use crate::mcp::is_notification;
use crate::memory::{Charge, Evict, MemoryBudget, Rank};
use crate::net::{Activity, Admitted};
use crate::telemetry::metrics::{Metric, Registry};

/// Bytes that a waiting message takes beside its text.
const MESSAGE_BYTES: usize = 256;
/// A message up to this size needs no charge while it is written: the socket charges it if it has to wait.
const WRITTEN_BYTES: usize = 16 * 1024;

/// The queue of one connection or stream.
pub struct OutputQueue {
    budget: MemoryBudget,
    client: ClientKey,
    connection: Arc<Activity>,
    metrics: Arc<Registry>,
    state: Mutex<Queued>,
}

#[derive(Default)]
struct Queued {
    messages: VecDeque<(Bytes, Charge)>,
    bytes: usize,
    is_ended: bool,
    reader: Option<Waker>,
}

impl Pipeline {
    /// An empty queue for `client` on this connection.
    #[must_use]
    pub fn output(&self, client: ClientKey, connection: Option<&Admitted>) -> Arc<OutputQueue> {
        Arc::new(OutputQueue {
            budget: self.memory.responses.clone(),
            client,
            connection: connection.map(|admitted| admitted.activity.clone()).unwrap_or_default(),
            metrics: self.recorder.metrics().clone(),
            state: Mutex::default(),
        })
    }
}

/// Charges a large `message` to `client` until it is written. Its eviction closes the connection.
#[must_use]
pub fn until_written(
    budget: &MemoryBudget,
    client: ClientKey,
    connection: &Arc<Activity>,
    message: Bytes,
) -> Bytes {
    let lend = || budget.lend(client, message.len(), Rank::Essential, Arc::downgrade(connection) as _);
    match (message.len() > WRITTEN_BYTES).then(lend).flatten() {
        Some(charge) => charge.attach(message),
        None => message,
    }
}

impl OutputQueue {
    /// Adds a message, unless it is evicted at once.
    pub fn push(self: &Arc<Self>, message: Bytes) {
        let bytes = message.len() + MESSAGE_BYTES;
        let charge = match is_notification(&message) {
            true => self.budget.lend(self.client, bytes, Rank::Notification, Arc::downgrade(self) as _),
            false => {
                self.budget.lend(self.client, bytes, Rank::Essential, Arc::downgrade(&self.connection) as _)
            }
        };
        let Some(charge) = charge else {
            return self.metrics.add(Metric::NotificationsDropped, is_notification(&message).into());
        };
        self.change(|queued| {
            queued.bytes += message.len();
            queued.messages.push_back((message, charge));
        });
    }

    /// No more messages follow.
    pub(super) fn end(&self) {
        self.change(|queued| queued.is_ended = true);
    }

    fn change(&self, change: impl FnOnce(&mut Queued)) {
        let mut queued = self.state.lock();
        change(&mut queued);
        queued.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Bytes of the waiting messages.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// The oldest message, without its charge.
    #[must_use]
    pub fn pop(&self) -> Option<Bytes> {
        self.state.lock().pop()
    }

    /// The same for another task than the one that adds them; `None` at the end.
    pub(super) fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut queued = self.state.lock();
        let message = queued.pop();
        if message.is_some() || queued.is_ended {
            return Poll::Ready(message);
        }
        queued.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Queued {
    fn pop(&mut self) -> Option<Bytes> {
        let (message, _) = self.messages.pop_front()?;
        self.bytes -= message.len();
        if self.messages.is_empty() {
            self.messages = VecDeque::new();
        }
        Some(message)
    }
}

impl Evict for OutputQueue {
    fn evict(&self, _: &'static str) {
        let queued = &mut *self.state.lock();
        let before = queued.messages.len();
        queued.messages.retain(|(message, _)| !is_notification(message));
        queued.messages.shrink_to_fit();
        queued.bytes = queued.messages.iter().map(|(message, _)| message.len()).sum();
        let dropped = i64::try_from(before - queued.messages.len()).unwrap_or(i64::MAX);
        self.metrics.add(Metric::NotificationsDropped, dropped);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::{encode_notification, raw};

    #[test]
    fn newer_notifications_are_dropped_before_an_older_result() {
        let (budget, client) = (MemoryBudget::new("key", 10_000), ClientKey::Principal([1; 16]));
        let (connection, metrics, state) = Default::default();
        let output = Arc::new(OutputQueue { budget, client, connection, metrics, state });
        output.push("result".into());
        (0..100).for_each(|n| output.push(encode_notification("notifications/message", Some(&raw(&n)))));
        assert!(!output.connection.is_told() && output.metrics.total(Metric::NotificationsDropped) > 50);
        assert_eq!(output.pop().unwrap(), "result");
    }
}
