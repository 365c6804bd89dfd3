//! Queue of one client's notifications to its session at the upstream: sent one after the other, and no more
//! than a few of them wait.
//!
//! A client may send as many as it likes; the sockets they take at the upstream are ours.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::transport::HttpSession;

/// Notifications that wait for one client. Beyond it the oldest is dropped, because the newest progress or
/// list change matters most.
const WAITING_MAX: usize = 16;

/// Waiting notifications of one client.
#[derive(Default)]
pub(super) struct NotificationQueue(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    messages: VecDeque<Bytes>,
    /// A task sends them.
    is_sending: bool,
}

impl NotificationQueue {
    /// Adds `message`, unless an equal one is waiting. Returns whether a task must be started to send the
    /// queue, and whether the oldest was dropped.
    fn put(&self, message: Bytes) -> (bool, bool) {
        let mut waiting = self.0.lock();
        if waiting.messages.contains(&message) {
            return (false, false);
        }
        let is_full = waiting.messages.len() >= WAITING_MAX;
        if is_full {
            waiting.messages.pop_front();
        }
        waiting.messages.push_back(message);
        (!std::mem::replace(&mut waiting.is_sending, true), is_full)
    }

    fn next(&self) -> Option<Bytes> {
        let mut waiting = self.0.lock();
        let next = waiting.messages.pop_front();
        waiting.is_sending = next.is_some();
        next
    }
}

/// Sends `message` in `session` in its order; false if the oldest waiting one was dropped for it.
pub(super) fn send(session: &Arc<HttpSession>, message: Bytes) -> bool {
    let (starts, is_full) = session.notifications.put(message);
    if starts {
        let session = session.clone();
        // Ends with the session or with the last message.
        tokio::spawn(async move {
            let all = async {
                while let Some(message) = session.notifications.next() {
                    let Ok(_turn) = session.notifications_at_once.acquire().await else { return };
                    let _ = session.post(message).await;
                }
            };
            session.ended.run_until_cancelled(all).await;
        });
    }
    !is_full
}
