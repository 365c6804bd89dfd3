//! Bytes that sessions keep, for the whole node and for each client: descriptions of clients, URIs they
//! subscribe to, and events kept for replay.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::auth::ClientKey;

/// Above this fraction of the budget, sessions are ended to free memory.
const HIGH: (usize, usize) = (15, 16);
/// Down to this part.
const LOW: (usize, usize) = (14, 16);
/// Part of the budget from which a client is a cause of a shortage.
const LARGE: (usize, usize) = (1, 4);

/// Bytes kept by all sessions of the node.
#[derive(Debug)]
pub(super) struct Budget {
    used: AtomicUsize,
    /// The part of `used` that is stored events.
    events: AtomicUsize,
    max: usize,
    high: Notify,
}

/// Bytes kept by the sessions of one client.
#[derive(Debug)]
pub(super) struct HolderBytes {
    pub(super) client: ClientKey,
    bytes: AtomicUsize,
}

/// The account of one session's bytes.
#[derive(Clone, Debug)]
pub(super) struct Account {
    budget: Arc<Budget>,
    holder: Arc<HolderBytes>,
}

impl Budget {
    pub(super) fn new(max: usize) -> Arc<Budget> {
        Arc::new(Budget { used: AtomicUsize::new(0), events: AtomicUsize::new(0), max, high: Notify::new() })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether `more` bytes fit.
    pub(super) fn has_room(&self, more: usize) -> bool {
        self.used().saturating_add(more) <= self.max
    }

    /// Whether enough has been given back.
    pub(super) fn is_low(&self) -> bool {
        self.used() <= part(self.max, LOW)
    }

    /// Whether it would be if there were no stored events.
    pub(super) fn is_low_without_events(&self) -> bool {
        self.used().saturating_sub(self.events.load(Ordering::Relaxed)) <= part(self.max, LOW)
    }

    /// Resolves when sessions should be ended to free memory.
    pub(super) async fn high(&self) {
        self.high.notified().await;
    }
}

impl HolderBytes {
    pub(super) fn new(client: ClientKey) -> HolderBytes {
        HolderBytes { client, bytes: AtomicUsize::new(0) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Account {
    pub(super) fn new(budget: Arc<Budget>, holder: Arc<HolderBytes>) -> Account {
        Account { budget, holder }
    }

    pub(super) fn client(&self) -> ClientKey {
        self.holder.client
    }

    pub(super) fn charge(&self, bytes: usize) {
        self.holder.bytes.fetch_add(bytes, Ordering::Relaxed);
        let used = self.budget.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if used > part(self.budget.max, HIGH) {
            self.budget.high.notify_one();
        }
    }

    pub(super) fn free(&self, bytes: usize) {
        self.holder.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn charge_event(&self, bytes: usize) {
        self.budget.events.fetch_add(bytes, Ordering::Relaxed);
        self.charge(bytes);
    }

    pub(super) fn free_event(&self, bytes: usize) {
        self.free(bytes);
        self.budget.events.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether its client uses at least half of the budget.
    pub(super) fn has_half(&self) -> bool {
        self.holder.bytes() >= self.budget.max / 2
    }

    /// Whether the sessions of the node use more than the limit, and this client a large part of it. Its
    /// sessions then drop events at once. Those of other clients keep theirs.
    pub(super) fn is_spent(&self) -> bool {
        !self.budget.has_room(0) && self.holder.bytes() >= part(self.budget.max, LARGE)
    }
}

fn part(whole: usize, (numerator, denominator): (usize, usize)) -> usize {
    whole / denominator * numerator
}
