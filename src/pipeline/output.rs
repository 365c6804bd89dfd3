//! Messages that wait for a client which reads more slowly than its calls write.
//!
//! A call never waits for its client. Its messages are charged to that client. If the memory is needed, the
//! notifications are dropped, and then the connection is closed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Pipeline, StreamEvent};
use crate::auth::ClientKey;
use crate::mcp::is_notification;
use crate::memory::{Charge, Evict, MemoryBudget, Rank};
use crate::net::Activity;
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
    messages: VecDeque<(StreamEvent, Charge)>,
    bytes: usize,
    is_ended: bool,
    reader: Option<Waker>,
}

impl Pipeline {
    /// An empty queue for `client` on this connection.
    #[must_use]
    pub fn output(&self, client: ClientKey, connection: Option<&Arc<Activity>>) -> Arc<OutputQueue> {
        Arc::new(OutputQueue {
            budget: self.memory.responses.clone(),
            client,
            connection: connection.cloned().unwrap_or_default(),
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
    match charge_large(budget, client, connection, message.len()) {
        Ok(Some(charge)) => charge.attach(message),
        _ => message,
    }
}

/// The connection is closed, because its client uses most memory.
pub(super) struct Evicted;

/// The charge for a message of `bytes` on its way to `client`, if it is large.
pub(super) fn charge_large(
    budget: &MemoryBudget,
    client: ClientKey,
    connection: &Arc<Activity>,
    bytes: usize,
) -> Result<Option<Charge>, Evicted> {
    let lend = || budget.lend(client, bytes, Rank::Essential, Arc::downgrade(connection) as _).ok_or(Evicted);
    (bytes > WRITTEN_BYTES).then(lend).transpose()
}

impl OutputQueue {
    /// Adds an event, unless it is evicted at once.
    pub fn push(self: &Arc<Self>, event: StreamEvent) {
        let message = event.message();
        let bytes = message.len() + MESSAGE_BYTES;
        let charge = match is_notification(message) {
            true => self.budget.lend(self.client, bytes, Rank::Notification, Arc::downgrade(self) as _),
            false => {
                self.budget.lend(self.client, bytes, Rank::Essential, Arc::downgrade(&self.connection) as _)
            }
        };
        let Some(charge) = charge else {
            return self.metrics.add(Metric::NotificationsDropped, is_notification(message).into());
        };
        self.change(|queued| {
            queued.bytes += event.message().len();
            queued.messages.push_back((event, charge));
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
        self.state.lock().pop().map(StreamEvent::into_message)
    }

    /// The oldest event, for another task than the one that adds them; `None` at the end.
    pub(super) fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<StreamEvent>> {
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
    fn pop(&mut self) -> Option<StreamEvent> {
        let (event, _) = self.messages.pop_front()?;
        self.bytes -= event.message().len();
        if self.messages.is_empty() {
            self.messages = VecDeque::new();
        }
        Some(event)
    }
}

impl Evict for OutputQueue {
    fn evict(&self, _: &'static str) {
        let queued = &mut *self.state.lock();
        let before = queued.messages.len();
        queued.messages.retain(|(event, _)| !is_notification(event.message()));
        queued.messages.shrink_to_fit();
        queued.bytes = queued.messages.iter().map(|(event, _)| event.message().len()).sum();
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
        output.push(StreamEvent::plain("result".into()));
        let notification = |n| encode_notification("notifications/message", Some(&raw(&n)));
        (0..100).for_each(|n| output.push(StreamEvent::plain(notification(n))));
        assert!(!output.connection.is_told() && output.metrics.total(Metric::NotificationsDropped) > 50);
        assert_eq!(output.pop().unwrap(), "result");
    }
}
