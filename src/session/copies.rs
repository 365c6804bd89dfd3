//! The copies of sessions that this node holds, and the sessions whose state it still has to send.
//!
//! Copies are bounded in bytes: the client that uses most loses its oldest one.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::copy::SessionCopy;
use crate::auth::ClientKey;
use crate::telemetry::metrics::{Metric, Registry};

/// All copies of one node.
pub struct Copies {
    bytes_max: usize,
    metrics: Arc<Registry>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// Each with its number among the copies of its client.
    by_id: HashMap<Arc<str>, (u64, Arc<SessionCopy>)>,
    by_client: HashMap<ClientKey, OfClient>,
    by_bytes: BTreeSet<(usize, ClientKey)>,
    bytes: usize,
    last: u64,
    /// Each is the id of a session or of a copy on this node, until the next round of sending.
    pending: HashSet<Arc<str>>,
    /// Those that are being sent.
    sending: HashSet<Arc<str>>,
}

#[derive(Default)]
struct OfClient {
    bytes: usize,
    /// Oldest first.
    ids: BTreeMap<u64, Arc<str>>,
}

impl Copies {
    pub(super) fn new(bytes_max: usize, metrics: Arc<Registry>) -> Copies {
        Copies { bytes_max, metrics, table: Mutex::default() }
    }

    /// The copy of the session `id`.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<SessionCopy>> {
        self.table.lock().by_id.get(id).map(|(_, copy)| copy.clone())
    }

    /// Keeps `copy`, unless it has one with the same or a higher counter. Returns whether it does.
    pub fn put(&self, copy: SessionCopy) -> bool {
        self.change(|table| {
            if table.by_id.get(&*copy.id).is_some_and(|(_, known)| known.counter >= copy.counter) {
                return false;
            }
            table.remove(&copy.id);
            table.insert(copy);
            while table.bytes > self.bytes_max
                && let Some(id) = table.next_to_evict()
            {
                table.remove(&id);
                table.pending.remove(&id);
                self.metrics.add(Metric::SessionCopiesEvicted, 1);
            }
            true
        })
    }

    /// Drops the copy of the session `id`, whose state is in the session again.
    pub fn remove(&self, id: &str) {
        self.change(|table| table.remove(id));
    }

    /// Drops the copies of sessions that were opened before `unix_ms`.
    pub fn expire(&self, unix_ms: u64) {
        self.change(|table| {
            let old = table.by_id.iter().filter(|(_, (_, copy))| copy.created_unix_ms < unix_ms);
            old.map(|(id, _)| id.clone()).collect::<Vec<_>>().iter().for_each(|id| table.remove(id));
        });
    }

    /// The ids of all copies.
    #[must_use]
    pub fn ids(&self) -> Vec<Arc<str>> {
        self.table.lock().by_id.keys().cloned().collect()
    }

    /// Notes that the state of the session `id` has to be sent.
    pub fn mark_pending(&self, id: Arc<str>) {
        self.change(|table| table.pending.insert(id));
    }

    /// The sessions whose state has to be sent. They count as pending until [`Copies::sent`].
    #[must_use]
    pub fn take_pending(&self) -> Vec<Arc<str>> {
        let table = &mut *self.table.lock();
        table.sending.extend(std::mem::take(&mut table.pending));
        table.sending.iter().cloned().collect()
    }

    /// Ends a round of sending, in which these sessions have `failed`.
    pub fn sent(&self, failed: impl IntoIterator<Item = Arc<str>>) {
        self.change(|table| {
            table.pending.extend(failed);
            table.sending = HashSet::new();
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let table = &mut *self.table.lock();
        let outcome = change(table);
        self.metrics.set(Metric::SessionCopies, table.by_id.len() as u64);
        self.metrics.set(Metric::SessionCopiesPending, (table.pending.len() + table.sending.len()) as u64);
        outcome
    }
}

impl Table {
    fn insert(&mut self, copy: SessionCopy) {
        let (id, bytes) = (Arc::<str>::from(&*copy.id), copy.bytes());
        self.last += 1;
        self.bytes += bytes;
        let number = self.last;
        self.change_client(copy.client.key(), |of| {
            of.bytes += bytes;
            of.ids.insert(number, id.clone());
        });
        self.by_id.insert(id, (number, Arc::new(copy)));
    }

    fn remove(&mut self, id: &str) {
        let Some((number, copy)) = self.by_id.remove(id) else { return };
        let bytes = copy.bytes();
        self.bytes -= bytes;
        self.change_client(copy.client.key(), |of| {
            of.bytes -= bytes;
            of.ids.remove(&number);
        });
    }

    fn change_client(&mut self, client: ClientKey, change: impl FnOnce(&mut OfClient)) {
        let of = self.by_client.entry(client).or_default();
        self.by_bytes.remove(&(of.bytes, client));
        change(of);
        if of.ids.is_empty() {
            self.by_client.remove(&client);
        } else {
            self.by_bytes.insert((of.bytes, client));
        }
    }

    fn next_to_evict(&self) -> Option<Arc<str>> {
        self.by_client.get(&self.by_bytes.last()?.1)?.ids.values().next().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Client;
    use crate::session::{CopiedState, Counter};

    fn copy(id: &str, client: u8, counter: Counter) -> SessionCopy {
        let (id, client) = (id.to_owned(), Client::identify([10, 0, 0, client].into()));
        SessionCopy { id, client, created_unix_ms: 5, counter, state: CopiedState::default() }
    }

    #[test]
    fn the_higher_counter_wins_in_any_order_and_the_end_wins_over_all() {
        let counter = |is_set_by_client, turn, changes| Counter { is_set_by_client, turn, changes };
        let counters = [counter(false, 7, 7), counter(true, 0, 9), counter(true, 1, 1), Counter::ENDED];
        for (first, second) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)] {
            let copies = Copies::new(usize::MAX, Arc::default());
            copies.put(copy("a", 1, counters[first]));
            assert_eq!(copies.put(copy("a", 1, counters[second])), second > first);
            assert_eq!(copies.get("a").unwrap().counter, counters[first.max(second)]);
        }
    }

    #[test]
    fn a_client_that_fills_the_copies_loses_only_its_own_oldest_ones() {
        let copies = Copies::new(10 * copy("000", 1, Counter::ENDED).bytes(), Arc::default());
        copies.put(copy("own", 1, Counter::ENDED));
        (100..200).for_each(|id| _ = copies.put(copy(&id.to_string(), 2, Counter::ENDED)));
        assert_eq!(copies.ids().len(), 10);
        assert_eq!(["own", "190", "191"].map(|id| copies.get(id).is_some()), [true, false, true]);
        copies.expire(6);
        let table = copies.table.lock();
        assert_eq!(
            (table.bytes, table.by_id.len(), table.by_client.len(), table.by_bytes.len()),
            (0, 0, 0, 0)
        );
    }
}
