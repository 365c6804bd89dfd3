//! Processes and sessions at one upstream that belong to sessions of clients, and their limits.
//!
//! There is a limit for all, and one for each client. Without a free slot, the client that
//! has reached its limit, or the one with most slots, loses its least recently used one. A slot with a
//! running request stays. The eviction of a slot with state is remembered until its session is told or ends.

use std::collections::HashMap;
use std::num::NonZero;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::permits::{NoPermit, part_of};
use crate::auth::ClientKey;
use crate::util::affinity;

/// Time for which one start or end delays the next one: most programs need the CPU only at first.
const TURN: Duration = Duration::from_millis(250);

/// Content of a slot.
pub(super) trait SlotContent {
    /// Whether its session needs it although no request runs: then no other session gets its slot.
    fn is_needed(&self) -> bool;
    /// Whether its session must be told if it is evicted.
    fn has_state(&self) -> bool;
}

/// All slots of one upstream, by the key of the client's session.
pub(super) struct SessionSlots<T> {
    pub(super) max: usize,
    pub(super) of_client_max: usize,
    turns: Arc<AtomicU64>,
    /// Starts at the same time, of all clients.
    starts: Arc<Semaphore>,
    held: Mutex<SlotTable<T>>,
}

struct SlotTable<T> {
    by_key: HashMap<Box<str>, Arc<SessionSlot<T>>>,
    by_client: HashMap<ClientKey, OfClient>,
    /// Sessions that have lost a slot with state, and the limit that caused it. Each is a live session, so
    /// `session.per_node_max` bounds them.
    evicted: HashMap<Box<str>, NoPermit>,
}

struct OfClient {
    count: usize,
    next: Arc<Semaphore>,
}

/// The slot of one session, and its content.
pub(super) struct SessionSlot<T> {
    value: T,
    client: ClientKey,
    /// One session of each client is next in line for a start.
    next: Arc<Semaphore>,
    starts: Arc<Semaphore>,
    running: AtomicUsize,
    last_used: AtomicU64,
}

/// A slot in use: it stays as long as this is held.
pub(super) struct InUse<T> {
    slot: Arc<SessionSlot<T>>,
    turns: Arc<AtomicU64>,
}

/// Why a session gets no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoSlot {
    /// This limit is reached, and no slot is idle.
    Refused(NoPermit),
    /// Its slot was evicted because of this limit, and it was not told yet.
    Evicted(NoPermit),
}

/// A slot, and the one that was ended for it with the limit that was reached.
pub(super) struct TakenSlot<T> {
    pub(super) slot: InUse<T>,
    pub(super) evicted: Option<(Arc<SessionSlot<T>>, NoPermit)>,
}

impl<T: SlotContent> SessionSlots<T> {
    /// `max` slots, of which one client has at most `percent`, but always one.
    pub(super) fn new(max: usize, percent: u32) -> SessionSlots<T> {
        let held = SlotTable { by_key: HashMap::new(), by_client: HashMap::new(), evicted: HashMap::new() };
        let of_client_max = part_of(max, percent);
        // One CPU is left for clients.
        let processors = affinity::unpinned(std::thread::available_parallelism).map_or(1, NonZero::get);
        let starts = Arc::new(Semaphore::new(processors.saturating_sub(1).max(1)));
        SessionSlots { max, of_client_max, turns: Arc::default(), starts, held: Mutex::new(held) }
    }

    /// Number of slots in use.
    pub(super) fn count(&self) -> usize {
        self.held.lock().by_key.len()
    }

    /// The slot of the session, if it has one.
    pub(super) fn get(&self, key: &str) -> Option<Arc<SessionSlot<T>>> {
        self.held.lock().by_key.get(key).cloned()
    }

    /// The slot of the session, to use it; a new one if it has none.
    pub(super) fn take(
        &self,
        key: &str,
        client: ClientKey,
        new: impl FnOnce() -> T,
    ) -> Result<TakenSlot<T>, NoSlot> {
        let mut held = self.held.lock();
        if let Some(slot) = held.by_key.get(key) {
            return Ok(TakenSlot { slot: self.in_use(slot.clone()), evicted: None });
        }
        if let Some(limit) = held.evicted.get(key) {
            return Err(NoSlot::Evicted(*limit));
        }
        let of_client = held.by_client.get(&client).map_or(0, |of| of.count);
        let evicted = if of_client >= self.of_client_max {
            Some(held.evict(Some(client), NoPermit::ClientFull)?)
        } else if held.by_key.len() >= self.max {
            let most = held.by_client.iter().max_by_key(|(_, of)| of.count).map(|(client, _)| *client);
            Some(held.evict(most, NoPermit::Full)?)
        } else {
            None
        };
        let of = held.by_client.entry(client);
        let of = of.or_insert_with(|| OfClient { count: 0, next: Arc::new(Semaphore::new(1)) });
        of.count += 1;
        let slot = Arc::new(SessionSlot {
            value: new(),
            client,
            next: of.next.clone(),
            starts: self.starts.clone(),
            running: AtomicUsize::new(0),
            last_used: AtomicU64::new(0),
        });
        held.by_key.insert(key.into(), slot.clone());
        Ok(TakenSlot { slot: self.in_use(slot), evicted })
    }

    fn in_use(&self, slot: Arc<SessionSlot<T>>) -> InUse<T> {
        slot.running.fetch_add(1, Ordering::Relaxed);
        InUse { slot, turns: self.turns.clone() }
    }

    /// The session is over.
    pub(super) fn remove(&self, key: &str) -> Option<Arc<SessionSlot<T>>> {
        let mut held = self.held.lock();
        held.evicted.remove(key);
        held.remove(key)
    }

    /// The session was told of its eviction, and may take a slot again.
    pub(super) fn forget_eviction(&self, key: &str) {
        self.held.lock().evicted.remove(key);
    }
}

impl<T: SlotContent> SlotTable<T> {
    /// Takes an idle slot from `client`, because `limit` is reached.
    fn evict(
        &mut self,
        client: Option<ClientKey>,
        limit: NoPermit,
    ) -> Result<(Arc<SessionSlot<T>>, NoPermit), NoSlot> {
        let key = client.and_then(|client| self.idle_longest(client)).ok_or(NoSlot::Refused(limit))?;
        let slot = self.remove(&key).ok_or(NoSlot::Refused(limit))?;
        if slot.has_state() {
            self.evicted.insert(key, limit);
        }
        Ok((slot, limit))
    }

    /// The least recently used session of `client`.
    fn idle_longest(&self, client: ClientKey) -> Option<Box<str>> {
        let of_client = self.by_key.iter().filter(|(_, slot)| slot.client == client);
        let idle = of_client.filter(|(_, slot)| !slot.is_in_use() && !slot.is_needed());
        idle.min_by_key(|(_, slot)| slot.last_used.load(Ordering::Relaxed)).map(|(key, _)| key.clone())
    }

    fn remove(&mut self, key: &str) -> Option<Arc<SessionSlot<T>>> {
        let slot = self.by_key.remove(key)?;
        if let Some(of) = self.by_client.get_mut(&slot.client) {
            of.count -= 1;
            if of.count == 0 {
                self.by_client.remove(&slot.client);
            }
        }
        Some(slot)
    }
}

impl<T> SessionSlot<T> {
    /// Whether a request uses it.
    pub(super) fn is_in_use(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }

    /// Runs a start in its turn. A start costs CPU time, so there are few at once, and the clients that
    /// wait take turns. A long start does not delay the others.
    pub(super) async fn in_turn<R>(&self, start: impl Future<Output = R>) -> R {
        let next = self.next.acquire().await;
        let turn = self.starts.acquire().await;
        drop(next);
        in_turn_of(turn, start).await
    }
}

/// Runs `work` when one of the `turns` is free; long work gives its turn back early.
pub(super) async fn in_turn<R>(turns: &Semaphore, work: impl Future<Output = R>) -> R {
    in_turn_of(turns.acquire().await, work).await
}

async fn in_turn_of<T, R>(turn: T, work: impl Future<Output = R>) -> R {
    let mut work = std::pin::pin!(work);
    if let Ok(done) = tokio::time::timeout(TURN, work.as_mut()).await {
        return done;
    }
    drop(turn);
    work.await
}

impl<T> Deref for SessionSlot<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Deref for InUse<T> {
    type Target = SessionSlot<T>;

    fn deref(&self) -> &SessionSlot<T> {
        &self.slot
    }
}

impl<T> Drop for InUse<T> {
    fn drop(&mut self) {
        let now = self.turns.fetch_add(1, Ordering::Relaxed);
        self.slot.last_used.store(now, Ordering::Relaxed);
        self.slot.running.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Slots = SessionSlots<&'static str>;

    impl SlotContent for &'static str {
        fn is_needed(&self) -> bool {
            self.starts_with("needed")
        }

        fn has_state(&self) -> bool {
            self.starts_with("state")
        }
    }

    fn take(slots: &Slots, key: &'static str, address: &str) -> Result<TakenSlot<&'static str>, NoSlot> {
        slots.take(key, ClientKey::Address(address.parse().unwrap()), || key)
    }

    fn evicted(taken: &TakenSlot<&'static str>) -> Option<&'static str> {
        taken.evicted.as_ref().map(|(slot, _)| ***slot)
    }

    #[test]
    fn a_client_at_its_limit_loses_its_least_recently_used_session() {
        let slots = Slots::new(4, 50);
        let (a, b) = (take(&slots, "a", "127.0.0.2").unwrap(), take(&slots, "b", "127.0.0.2").unwrap());
        assert_eq!(
            take(&slots, "c", "127.0.0.2").err(),
            Some(NoSlot::Refused(NoPermit::ClientFull)),
            "both are in use"
        );
        drop((b, a));
        drop(take(&slots, "b", "127.0.0.2").unwrap());
        let c = take(&slots, "c", "127.0.0.2").unwrap();
        assert_eq!((evicted(&c), slots.count()), (Some("a"), 2));
        assert_eq!(evicted(&take(&slots, "d", "127.0.0.1").unwrap()), None);
    }

    #[test]
    fn an_eviction_is_remembered_until_its_session_is_told_or_ends() {
        let slots = Slots::new(2, 50);
        for key in ["state a", "state b", "c", "d"] {
            drop(take(&slots, key, "127.0.0.2").unwrap());
        }
        assert_eq!(take(&slots, "state a", "127.0.0.2").err(), Some(NoSlot::Evicted(NoPermit::ClientFull)));
        assert!(slots.get("d").is_some(), "the error evicts no other session");
        slots.forget_eviction("state a");
        slots.remove("state b");
        assert!(slots.held.lock().evicted.is_empty());
    }

    #[test]
    fn a_session_that_listens_or_has_a_task_keeps_its_slot() {
        let slots = Slots::new(2, 100);
        for key in ["needed", "b"] {
            drop(take(&slots, key, "127.0.0.2").unwrap());
        }
        let c = take(&slots, "c", "127.0.0.2").unwrap();
        assert_eq!(evicted(&c), Some("b"), "although it was used last");
        assert_eq!(take(&slots, "d", "127.0.0.2").err(), Some(NoSlot::Refused(NoPermit::ClientFull)));
    }

    #[test]
    fn if_all_slots_are_taken_the_address_with_most_loses_one() {
        let slots = Slots::new(3, 100);
        for key in ["a", "b"] {
            drop(take(&slots, key, "127.0.0.2").unwrap());
        }
        drop(take(&slots, "c", "127.0.0.3").unwrap());
        assert_eq!(evicted(&take(&slots, "d", "127.0.0.1").unwrap()), Some("a"));
        assert!(slots.remove("d").is_some() && slots.remove("d").is_none());
        assert_eq!(slots.count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_starts_of_one_address_take_turns_and_a_long_one_does_not_block_them() {
        let slots = Slots::new(4, 100);
        let (a, b) = (take(&slots, "a", "127.0.0.2").unwrap(), take(&slots, "b", "127.0.0.2").unwrap());
        let other = take(&slots, "c", "127.0.0.1").unwrap();
        let hangs = a.slot.in_turn(std::future::pending::<()>());
        let others = async { tokio::join!(b.slot.in_turn(async {}), other.slot.in_turn(async {})) };
        tokio::select! {
            biased;
            () = hangs => unreachable!("it never ends"),
            _ = others => {}
            () = tokio::time::sleep(2 * TURN) => panic!("a long start blocks the others"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn twenty_agents_of_one_address_that_begin_together_are_served_soon() {
        let slots = Slots::new(20, 100);
        let began = tokio::time::Instant::now();
        let agents = (0..20).map(|at: usize| {
            let slot = slots
                .take(&at.to_string(), ClientKey::Address("127.0.0.2".parse().unwrap()), || "")
                .unwrap()
                .slot;
            async move { slot.in_turn(tokio::time::sleep(Duration::from_secs(2))).await }
        });
        futures_util::future::join_all(agents).await;
        assert!(began.elapsed() < Duration::from_secs(8), "{:?}", began.elapsed());
    }
}
