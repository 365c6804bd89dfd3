//! A memory limit that all clients share, and the charges against it.
//!
//! If it is exceeded, the client that uses the most is evicted from, never one that uses less than the client
//! that asks. What cannot be evicted, a request being served, is granted only while its client leaves room
//! for others: a dynamic threshold (Choudhury and Hahne, 1998).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Evict;
use crate::auth::ClientKey;

/// Largest request that may use three quarters of the budget for its client. Larger ones may use half, so the
/// large requests of a client do not stop its small ones.
const SMALL_BYTES: usize = 16 * 1024;
/// Those three quarters, in relation to the rest.
const SMALL_FACTOR: usize = 3;
/// Largest copy of a message that needs no charge of its own.
const SMALL_COPY_BYTES: usize = 1024;
/// Bytes that each client may have served even while many others fill the budget.
const GUARANTEED_BYTES: usize = 64 * 1024;
/// These together may exceed the budget by this part of it.
const EXCESS_PART: usize = 4;
/// Accounts without a charge that are kept besides the used ones, because a client usually calls again.
const UNUSED_MAX: usize = 64;

/// The order of eviction among the charges of one client. Within a rank the oldest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Data that a client can do without.
    Notification,
    /// Data whose loss ends a message, a stream or a connection.
    Essential,
}

/// One budget; a clone is the same.
#[derive(Clone)]
pub struct MemoryBudget(Arc<Shared>);

struct Shared {
    key: &'static str,
    bytes_max: usize,
    state: Mutex<Accounts>,
}

#[derive(Default)]
struct Accounts {
    bytes: usize,
    /// The part of `bytes` that cannot be evicted.
    reserved: usize,
    last: u64,
    unused: usize,
    by_client: BTreeMap<ClientKey, Account>,
}

#[derive(Default)]
struct Account {
    bytes: usize,
    reserved: usize,
    loans: BTreeMap<LoanId, Loan>,
}

type LoanId = (Rank, u64);

struct Loan {
    bytes: usize,
    holder: Weak<dyn Evict>,
}

/// Bytes that count for one client until this is dropped or evicted.
pub struct Charge {
    budget: MemoryBudget,
    client: ClientKey,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Reserved(usize),
    Lent(LoanId),
}

impl MemoryBudget {
    /// A budget of `bytes_max` bytes, which the configuration sets with `key`.
    #[must_use]
    pub fn new(key: &'static str, bytes_max: usize) -> MemoryBudget {
        MemoryBudget(Arc::new(Shared { key, bytes_max, state: Mutex::default() }))
    }

    /// Its size in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Bytes that are charged now.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.state.lock().bytes
    }

    /// Charges `bytes` that are never evicted. `None` if `client` has its share already.
    #[must_use]
    pub fn reserve(&self, client: ClientKey, bytes: usize) -> Option<Charge> {
        self.reserve_within(client, bytes, if bytes <= SMALL_BYTES { SMALL_FACTOR } else { 1 })
    }

    /// The same for a message that a call waits for. A small one always passes, because each call waits for
    /// few. A large one passes where a small request would.
    #[must_use]
    pub fn reserve_awaited(&self, client: ClientKey, bytes: usize) -> Option<Charge> {
        if bytes <= SMALL_BYTES {
            Some(self.force(client, bytes))
        } else {
            self.reserve_within(client, bytes, SMALL_FACTOR)
        }
    }

    /// Reserves if `client` holds at most `factor` times as much as stays free.
    fn reserve_within(&self, client: ClientKey, bytes: usize, factor: usize) -> Option<Charge> {
        let (mut state, max) = (self.0.state.lock(), self.0.bytes_max);
        let before = state.add(client, bytes, bytes);
        let charge = Charge { budget: self.clone(), client, kind: Kind::Reserved(bytes) };
        let margin = before / factor;
        let is_guaranteed = before + bytes <= GUARANTEED_BYTES && state.reserved <= max + max / EXCESS_PART;
        let fits = match state.reserved + margin <= max {
            true => self.make_room(state, client, max - margin),
            false => {
                drop(state);
                false
            }
        };
        (fits || is_guaranteed).then_some(charge)
    }

    /// Charges `bytes` that are never evicted, whatever `client` holds.
    fn force(&self, client: ClientKey, bytes: usize) -> Charge {
        self.0.state.lock().add(client, bytes, bytes);
        Charge { budget: self.clone(), client, kind: Kind::Reserved(bytes) }
    }

    /// Charges `bytes` until `holder` is told to drop them. `None` if that has happened at once.
    #[must_use]
    pub fn lend(
        &self,
        client: ClientKey,
        bytes: usize,
        rank: Rank,
        holder: Weak<dyn Evict>,
    ) -> Option<Charge> {
        let mut state = self.0.state.lock();
        state.add(client, bytes, 0);
        state.last += 1;
        let id = (rank, state.last);
        state.by_client.entry(client).or_default().loans.insert(id, Loan { bytes, holder });
        let charge = Charge { budget: self.clone(), client, kind: Kind::Lent(id) };
        if state.bytes <= self.0.bytes_max {
            drop(state);
            return Some(charge);
        }
        self.make_room(state, client, self.0.bytes_max);
        let is_kept = self.0.state.lock().loan(client, id).is_some();
        is_kept.then_some(charge)
    }

    /// As [`MemoryBudget::lend`], but only clients that use more lose something for it.
    #[must_use]
    pub fn try_lend(&self, client: ClientKey, bytes: usize, holder: Weak<dyn Evict>) -> Option<Charge> {
        let state = self.0.state.lock();
        let own = state.by_client.get(&client).map_or(0, |account| account.bytes) + bytes;
        let has_room = state.bytes + bytes <= self.0.bytes_max
            || state.by_client.values().any(|account| account.bytes >= own + bytes);
        drop(state);
        has_room.then(|| self.lend(client, bytes, Rank::Essential, holder))?
    }

    /// Evicts until at most `bytes_max` are charged; false if `client` would need the memory of smaller ones.
    fn make_room<'a>(
        &'a self,
        mut state: MutexGuard<'a, Accounts>,
        client: ClientKey,
        bytes_max: usize,
    ) -> bool {
        while state.bytes > bytes_max {
            let own = state.by_client.get(&client).map_or(0, |account| account.bytes);
            let larger = state.by_client.iter_mut().filter(|(_, it)| it.bytes >= own && !it.loans.is_empty());
            let largest = larger.max_by_key(|(_, account)| account.bytes);
            let first = largest.and_then(|(client, account)| Some((*client, account.loans.pop_first()?.1)));
            let Some((victim, loan)) = first else { return false };
            state.subtract(victim, loan.bytes, 0);
            // The holder may drop other charges.
            MutexGuard::unlocked(&mut state, || {
                drop(loan.holder.upgrade().inspect(|it| it.evict(self.0.key)))
            });
        }
        true
    }
}

impl Accounts {
    /// Returns the bytes that `client` had reserved before.
    fn add(&mut self, client: ClientKey, bytes: usize, reserved: usize) -> usize {
        let account = self.by_client.entry(client).or_insert_with(|| {
            self.unused += 1;
            Account::default()
        });
        self.unused -= usize::from(account.bytes == 0 && bytes > 0);
        (self.bytes, self.reserved) = (self.bytes + bytes, self.reserved + reserved);
        (account.bytes, account.reserved) = (account.bytes + bytes, account.reserved + reserved);
        account.reserved - reserved
    }

    fn subtract(&mut self, client: ClientKey, bytes: usize, reserved: usize) {
        let Some(account) = self.by_client.get_mut(&client).filter(|_| bytes > 0) else { return };
        (self.bytes, self.reserved) = (self.bytes - bytes, self.reserved - reserved);
        (account.bytes, account.reserved) = (account.bytes - bytes, account.reserved - reserved);
        if account.bytes == 0 && self.unused >= UNUSED_MAX {
            self.by_client.remove(&client);
        } else {
            self.unused += usize::from(account.bytes == 0);
        }
    }

    fn loan(&mut self, client: ClientKey, id: LoanId) -> Option<&mut Loan> {
        self.by_client.get_mut(&client)?.loans.get_mut(&id)
    }
}

impl Charge {
    /// The client that it counts for.
    #[must_use]
    pub fn client(&self) -> ClientKey {
        self.client
    }

    /// Raises a loan to `bytes`, which may evict it. A smaller number changes nothing.
    pub fn grow_to(&self, bytes: usize) {
        let (Kind::Lent(id), mut state) = (self.kind, self.budget.0.state.lock()) else { return };
        let Some(loan) = state.loan(self.client, id).filter(|loan| loan.bytes < bytes) else { return };
        let more = bytes - std::mem::replace(&mut loan.bytes, bytes);
        state.add(self.client, more, 0);
        self.budget.make_room(state, self.client, self.budget.0.bytes_max);
    }

    /// Reserves `bytes` more for the same client, see [`MemoryBudget::reserve`].
    #[must_use]
    pub fn reserve_beside(&self, bytes: usize) -> Option<Charge> {
        self.budget.reserve(self.client, bytes)
    }

    /// A loan of `bytes` to the same client, see [`MemoryBudget::lend`].
    #[must_use]
    pub fn lend_beside(&self, bytes: usize, holder: Weak<dyn Evict>) -> Option<Charge> {
        self.budget.lend(self.client, bytes, Rank::Essential, holder)
    }

    /// The same `data`; the charge ends when its last clone or slice is dropped.
    #[must_use]
    pub fn attach(self, data: Bytes) -> Bytes {
        struct Charged(Bytes, #[allow(dead_code, reason = "it is only dropped")] Charge);
        impl AsRef<[u8]> for Charged {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        Bytes::from_owner(Charged(data, self))
    }

    /// Charges `copy`, which was made from the data of this charge, to the same client. A small one is part
    /// of the fixed cost of a call.
    #[must_use]
    pub fn of_copy(&self, copy: Bytes) -> Bytes {
        if copy.len() <= SMALL_COPY_BYTES {
            copy
        } else {
            self.budget.force(self.client, copy.len()).attach(copy)
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = self.budget.0.state.lock();
        match self.kind {
            Kind::Reserved(bytes) => state.subtract(self.client, bytes, bytes),
            Kind::Lent(id) => {
                let loan =
                    state.by_client.get_mut(&self.client).and_then(|account| account.loans.remove(&id));
                state.subtract(self.client, loan.map_or(0, |loan| loan.bytes), 0);
            }
        }
    }
}

impl fmt::Debug for MemoryBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.0.key, self.0.bytes_max)
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Charge({:?})", self.client)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::memory::Eviction;

    const MB: usize = 1 << 20;

    fn address(last: u8) -> ClientKey {
        ClientKey::Address([127, 0, 0, last].into())
    }

    struct Lent(Option<Charge>, Arc<Eviction>);

    impl Lent {
        fn new(budget: &MemoryBudget, last: u8, bytes: usize, rank: Rank) -> Lent {
            let signal = Arc::<Eviction>::default();
            Lent(budget.lend(address(last), bytes, rank, Arc::downgrade(&signal) as _), signal)
        }

        fn is_evicted(&self) -> bool {
            self.1.poll(&Context::from_waker(Waker::noop())).is_ready()
        }
    }

    #[test]
    fn the_client_that_uses_most_loses_its_notifications_first_and_then_its_oldest_data() {
        let budget = MemoryBudget::new("key", 100);
        let ranks = [Rank::Essential, Rank::Essential, Rank::Notification];
        let large = ranks.map(|rank| Lent::new(&budget, 2, 25, rank));
        let honest = Lent::new(&budget, 1, 25, Rank::Notification);
        let grow = |bytes| {
            honest.0.as_ref().unwrap().grow_to(bytes);
            (large.each_ref().map(Lent::is_evicted), honest.is_evicted())
        };
        assert_eq!(grow(26), ([false, false, true], false));
        assert_eq!(grow(51), ([false, false, true], true), "now it uses the most");
        assert_eq!(budget.used(), 50, "what is evicted is not charged");
        let newest = Lent::new(&budget, 2, 60, Rank::Essential);
        assert!(large[0].is_evicted() && !large[1].is_evicted() && newest.0.is_some());
        assert!(Lent::new(&budget, 3, 101, Rank::Essential).0.is_none());
        drop((large, honest, newest));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn the_requests_of_one_client_leave_room_for_others_and_for_its_own_small_ones() {
        let budget = MemoryBudget::new("key", 48 * MB);
        let fill = |last, bytes| Vec::from_iter(std::iter::from_fn(|| budget.reserve(address(last), bytes)));
        let large = fill(2, 4 * MB);
        assert_eq!(large.len(), 6);
        let small = fill(2, 1024);
        assert!((35 * MB..37 * MB).contains(&budget.used()), "{}", budget.used());
        assert!(budget.reserve(address(1), 4 * MB).is_some());
        drop((large, small));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_small_request_is_served_while_many_clients_fill_the_budget_but_not_without_end() {
        let budget = MemoryBudget::new("key", MB);
        let _full = budget.reserve(address(0), MB).unwrap();
        let small: Vec<_> = (1..=255).filter_map(|last| budget.reserve(address(last), 4096)).collect();
        assert_eq!(small.len(), MB / EXCESS_PART / 4096);
    }

    #[test]
    fn a_request_evicts_unfinished_messages_of_a_larger_client_and_never_of_a_smaller_one() {
        let budget = MemoryBudget::new("key", 10 * MB);
        let unfinished = Lent::new(&budget, 2, 4 * MB, Rank::Essential);
        assert!(budget.reserve(address(3), 7 * MB).is_none() && !unfinished.is_evicted());
        let _more = Lent::new(&budget, 2, 5 * MB, Rank::Essential);
        assert!(budget.reserve(address(1), 2 * MB).is_some() && unfinished.is_evicted());
    }

    #[test]
    fn a_charge_ends_with_the_last_slice_of_its_data() {
        let budget = MemoryBudget::new("key", MB);
        let slice = budget.force(address(1), 3).attach("abc".into()).slice(1..2);
        assert_eq!((budget.used(), &*slice), (3, b"b".as_slice()));
        drop(slice);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn clients_without_a_charge_are_forgotten() {
        let budget = MemoryBudget::new("key", MB);
        drop(Vec::from_iter((0..=255).map(|last| budget.reserve(address(last), 1))));
        assert_eq!(budget.0.state.lock().by_client.len(), UNUSED_MAX);
    }
}
