//! A bounded queue to one receiver, for the queues that every call or stream has and few of them use.
//!
//! While it is empty it takes one allocation of about 100 bytes. Tokio's channel takes two, with room for 32
//! items.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Sending end of a queue; there may be several.
pub struct QueueSender<T>(Arc<Queue<T>>);

/// Receiving end of a queue. Dropping it closes the queue.
pub struct QueueReceiver<T>(Arc<Queue<T>>);

struct Queue<T> {
    state: Mutex<QueueState<T>>,
    /// A permit for each item that still fits.
    capacity: Semaphore,
}

struct QueueState<T> {
    items: VecDeque<T>,
    senders: usize,
    receiver: Option<Waker>,
}

/// A queue in which at most `items_max` items wait.
#[must_use]
pub fn bounded<T>(items_max: usize) -> (QueueSender<T>, QueueReceiver<T>) {
    let state = Mutex::new(QueueState { items: VecDeque::new(), senders: 1, receiver: None });
    let queue = Arc::new(Queue { state, capacity: Semaphore::new(items_max) });
    (QueueSender(queue.clone()), QueueReceiver(queue))
}

impl<T> QueueSender<T> {
    /// Adds an item, and waits while the queue is full. False if the queue is closed.
    pub async fn send(&self, item: T) -> bool {
        self.0.capacity.acquire().await.map(|permit| self.push(item, permit)).is_ok()
    }

    /// Adds an item. False if the queue is full or closed.
    pub fn try_send(&self, item: T) -> bool {
        self.0.capacity.try_acquire().map(|permit| self.push(item, permit)).is_ok()
    }

    fn push(&self, item: T, permit: tokio::sync::SemaphorePermit<'_>) {
        permit.forget();
        self.change(|state| {
            state.items.push_back(item);
            true
        });
    }

    /// Wakes the receiver if `change` returns true.
    fn change(&self, change: impl FnOnce(&mut QueueState<T>) -> bool) {
        let mut state = self.0.state.lock();
        if change(&mut state)
            && let Some(receiver) = state.receiver.take()
        {
            drop(state);
            receiver.wake();
        }
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> QueueSender<T> {
        self.0.state.lock().senders += 1;
        QueueSender(self.0.clone())
    }
}

impl<T> Drop for QueueSender<T> {
    fn drop(&mut self) {
        self.change(|state| {
            state.senders -= 1;
            state.senders == 0
        });
    }
}

impl<T> QueueReceiver<T> {
    /// The next item; `None` when the queue is empty and has no sender. Dropping the future loses nothing.
    pub fn recv(&mut self) -> impl Future<Output = Option<T>> {
        poll_fn(|cx| self.poll_recv(Some(cx)))
    }

    /// The next item, if one is waiting. Removes the waker that [`QueueReceiver::recv`] has left.
    pub fn try_recv(&mut self) -> Option<T> {
        match self.poll_recv(None) {
            Poll::Ready(item) => item,
            Poll::Pending => None,
        }
    }

    fn poll_recv(&mut self, cx: Option<&Context<'_>>) -> Poll<Option<T>> {
        let mut state = self.0.state.lock();
        let Some(item) = state.items.pop_front() else {
            state.receiver = cx.map(|cx| cx.waker().clone());
            state.items = VecDeque::new();
            return if state.senders == 0 { Poll::Ready(None) } else { Poll::Pending };
        };
        drop(state);
        self.0.capacity.add_permits(1);
        Poll::Ready(Some(item))
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        self.0.capacity.close();
        while self.try_recv().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_sender_waits_while_the_queue_is_full_and_all_items_arrive_in_order() {
        let (sender, mut receiver) = bounded(2);
        assert_eq!([0, 1, 2].map(|item| sender.try_send(item)), [true, true, false]);
        tokio::spawn(async move {
            for item in 2..100 {
                assert!(sender.clone().send(item).await);
            }
            tokio::task::yield_now().await;
        });
        for item in 0..100 {
            assert_eq!(receiver.recv().await, Some(item));
        }
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test]
    async fn dropping_the_receiver_frees_the_items_and_ends_the_wait_of_a_sender() {
        let ((sender, receiver), item) = (bounded(1), Arc::new(()));
        assert!(sender.try_send(item.clone()));
        let (is_sent, ()) = tokio::join!(sender.send(item.clone()), async { drop(receiver) });
        assert_eq!((is_sent, Arc::strong_count(&item)), (false, 1));
    }
}
