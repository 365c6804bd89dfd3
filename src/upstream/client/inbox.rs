//! Inbox of one running request: messages of the upstream before its response, in bounded space.
//!
//! The reader of the upstream never waits for a client: messages without room are refused and counted.
//! Notifications that wait behind others are charged to the client of the request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::forwarder::Inbound;
use crate::mcp::{RawJson, Request};
use crate::memory::Charge;
use crate::util::queue;
use crate::util::queue::{QueueReceiver, QueueSender};

/// Messages that may wait for one running request.
const INBOX_MAX: usize = 1_024;
/// Bytes of params that may wait for one running request; a single message may be longer.
const INBOX_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Puts messages in; never waits.
#[derive(Clone)]
pub(super) struct InboxSender {
    sender: QueueSender<(Inbound, Option<Charge>)>,
    charge: Option<Arc<Charge>>,
    waiting_bytes: Arc<AtomicUsize>,
    /// The client's progress token.
    pub(super) token: Option<RawJson>,
}

/// Takes messages out.
pub(super) struct Inbox {
    receiver: QueueReceiver<(Inbound, Option<Charge>)>,
    waiting_bytes: Arc<AtomicUsize>,
}

/// An empty inbox for `request`.
pub(super) fn inbox(request: &Request) -> (InboxSender, Inbox) {
    let (sender, receiver) = queue::bounded(INBOX_MAX);
    let waiting_bytes = Arc::new(AtomicUsize::new(0));
    let (token, charge) = (request.meta.progress_token.clone(), request.meta.charge.clone());
    (
        InboxSender { sender, charge, waiting_bytes: waiting_bytes.clone(), token },
        Inbox { receiver, waiting_bytes },
    )
}

impl InboxSender {
    /// Adds a message if there is room.
    pub(super) fn put(&self, inbound: Inbound) -> bool {
        let bytes = inbound.weight();
        let before = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = before == 0 || before + bytes <= INBOX_BYTES_MAX;
        let is_charged = before > 0 && matches!(inbound, Inbound::Notification { .. });
        let charge =
            self.charge.as_ref().filter(|_| fits && is_charged).map(|charge| charge.reserve_beside(bytes));
        let put = fits
            && !matches!(charge, Some(None))
            && self.sender.try_send((inbound.detached(), charge.flatten()));
        if !put {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        put
    }
}

impl Inbox {
    /// The next message. Pends while there is none.
    pub(super) async fn next(&mut self) -> Inbound {
        match self.receiver.recv().await {
            Some((inbound, _)) => self.count_out(inbound),
            None => std::future::pending().await,
        }
    }

    /// A message that is already there.
    pub(super) fn ready(&mut self) -> Option<Inbound> {
        self.receiver.try_recv().map(|(inbound, _)| self.count_out(inbound))
    }

    fn count_out(&self, inbound: Inbound) -> Inbound {
        self.waiting_bytes.fetch_sub(inbound.weight(), Ordering::Relaxed);
        inbound
    }
}
