//! The open connections, and the signals to close them: because they are idle, because new clients need their
//! slots, because the node drains, or because it has lost its share.
//!
//! For an eviction, the one that has been idle longest is closed first. The order is approximate: requests do
//! not update it. A new client triggers a search through all connections, at most ten times a second, and the
//! result also serves later clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::activity::{Activity, CloseReason};
use super::admitted::Admitted;

/// The shortest time between two looks through all connections, in milliseconds.
const LOOK_MS: u64 = 100;

/// Connections that one look finds at most.
const FOUND_MAX: usize = 256;

/// The connections of a node.
#[derive(Default)]
pub(super) struct OpenConnections {
    next: AtomicU64,
    all: Mutex<HashMap<u64, Admitted>>,
    found: Mutex<Found>,
}

/// Connections that the last look found.
#[derive(Default)]
struct Found {
    /// Longest idle last.
    idle: Vec<Arc<Activity>>,
    looked_ms: Option<u64>,
}

/// A connection that may be asked to close. Drop it once its socket is closed and its slot is free.
pub(super) struct Listed {
    connections: Arc<OpenConnections>,
    number: u64,
    pub(super) activity: Arc<Activity>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.connections.all.lock().remove(&self.number);
        self.activity.notify_closed();
    }
}

impl OpenConnections {
    /// Lists a connection.
    pub(super) fn enter(self: &Arc<Self>, connection: &Admitted) -> Listed {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.all.lock().insert(number, connection.clone());
        Listed { connections: self.clone(), number, activity: connection.activity.clone() }
    }

    /// The requests of all connections.
    pub(super) fn all(&self) -> Vec<Arc<Activity>> {
        self.all.lock().values().map(|connection| connection.activity.clone()).collect()
    }

    /// Closes the connections that have been idle for `idle_ms`, and those whose share has ended. Returns the
    /// next time at which one ends, if one is known.
    pub(super) fn close_ended(&self, now_ms: u64, idle_ms: u64) -> Option<u64> {
        let mut next_ms = None;
        for connection in self.all.lock().values() {
            match connection.slot.ends_ms() {
                Some(ends_ms) if ends_ms <= now_ms => connection.activity.cut(),
                Some(ends_ms) => next_ms = Some(next_ms.unwrap_or(ends_ms).min(ends_ms)),
                None => {}
            }
            let quiet = connection.activity.quiet_since_ms();
            if quiet.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= idle_ms) {
                connection.activity.close(CloseReason::Idle);
            }
        }
        next_ms
    }

    /// Asks the connection to close that has been idle longest, if that is at least `idle_ms`. The receiver
    /// resolves once its slot is free. `None`: no idle connection is known.
    pub(super) fn evict_one(&self, now_ms: u64, idle_ms: u64) -> Option<oneshot::Receiver<()>> {
        let idle_since_ms = |activity: &Activity| {
            activity.quiet_since_ms().filter(|since| now_ms.saturating_sub(*since) >= idle_ms)
        };
        let mut found = self.found.lock();
        loop {
            while let Some(activity) = found.idle.pop() {
                // It may have been used since, or be closed.
                if idle_since_ms(&activity).is_some() {
                    return Some(activity.evict());
                }
            }
            if found.looked_ms.is_some_and(|looked_ms| now_ms < looked_ms + LOOK_MS) {
                return None;
            }
            found.looked_ms = Some(now_ms);
            let all = self.all.lock();
            let idle = all.values().map(|one| &one.activity);
            let mut idle: Vec<_> = idle.filter_map(|it| Some((idle_since_ms(it)?, it.clone()))).collect();
            drop(all);
            idle.sort_unstable_by_key(|(since_ms, _)| *since_ms);
            idle.truncate(FOUND_MAX);
            found.idle.extend(idle.into_iter().rev().map(|(_, activity)| activity));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Gate;
    use crate::util::clock;

    fn connected(at_ms: u64) -> Admitted {
        let slot = Gate::alone(1).admit().unwrap();
        Admitted {
            slot: Arc::new(slot),
            activity: Arc::new(Activity::at(at_ms)),
            arrival: Default::default(),
        }
    }

    #[test]
    fn the_longest_idle_connection_is_closed_first_and_one_in_use_never() {
        let connections = Arc::new(OpenConnections::default());
        let now_ms = clock::monotonic_ms();
        let at = |age_ms: u64| {
            let connection = connected(now_ms - age_ms);
            (connections.enter(&connection), connection.activity)
        };
        let (young, busy, old, older) = (at(10), at(900), at(500), at(700));
        let serving = busy.1.begin();
        let is_told = |activity: &Activity| activity.quiet_since_ms().is_none();
        let mut first = connections.evict_one(now_ms, 100).unwrap();
        assert!(is_told(&older.1) && !is_told(&old.1));
        assert!(first.try_recv().is_err(), "its slot is not free yet");
        drop(older);
        assert!(first.try_recv().is_ok());
        let _second = connections.evict_one(now_ms, 100).unwrap();
        assert!(is_told(&old.1) && !is_told(&young.1));
        assert!(connections.evict_one(now_ms, 100).is_none());
        drop(serving);
        assert!(connections.evict_one(now_ms + 200, 100).is_some(), "the young one has aged");
        assert!(is_told(&young.1) && !is_told(&busy.1), "that was used just now");
    }

    #[test]
    fn a_connection_that_was_used_or_closed_since_the_search_is_skipped() {
        let connections = Arc::new(OpenConnections::default());
        let now_ms = clock::monotonic_ms();
        let mut all: Vec<_> = [700, 600, 500, 400]
            .map(|age_ms| {
                let connection = connected(now_ms - age_ms);
                (connections.enter(&connection), connection.activity)
            })
            .into();
        connections.evict_one(now_ms, 100).unwrap();
        drop(all[1].1.begin());
        drop(all.remove(2));
        connections.evict_one(now_ms, 100).unwrap();
        assert!(all[1].1.quiet_since_ms().is_some(), "it was used");
        assert!(all[2].1.quiet_since_ms().is_none(), "the next in line");
    }
}
