//! Memory limit for messages that are arriving or being served on this node, and for responses that clients
//! have not read. If it is exceeded, the client with the highest use loses a message, not the new one.
//!
//! Bytes count as they arrive, not as announced, until the call ends. Small messages that arrive in one
//! piece, as nearly all do, are not counted, so the lock hardly matters.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::auth::ClientKey;

/// The budget; a clone is the same.
#[derive(Clone, Debug)]
pub(super) struct BodyBudget(Arc<BudgetInner>);

#[derive(Debug)]
struct BudgetInner {
    bytes_max: usize,
    state: Mutex<BudgetState>,
}

#[derive(Debug, Default)]
struct BudgetState {
    /// Held, and not given up.
    bytes: usize,
    next: u64,
    holders: HashMap<ClientKey, Holder>,
}

/// The bodies of one client.
#[derive(Debug, Default)]
struct Holder {
    bytes: usize,
    /// Oldest first.
    bodies: BTreeMap<u64, CountedBody>,
}

#[derive(Debug)]
struct CountedBody {
    bytes: usize,
    /// Still arriving, so it can be refused.
    give_up: Option<CancellationToken>,
}

/// One body that is arriving or being served. Dropping it frees its bytes.
#[derive(Debug)]
pub(super) struct ChargedBody {
    budget: Arc<BudgetInner>,
    client: ClientKey,
    number: u64,
    give_up: CancellationToken,
}

impl BodyBudget {
    pub(super) fn new(bytes_max: usize) -> BodyBudget {
        BodyBudget(Arc::new(BudgetInner { bytes_max, state: Mutex::default() }))
    }

    /// The most that may be held.
    pub(super) fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// A body begins to arrive from `client`.
    pub(super) fn begin(&self, client: ClientKey) -> ChargedBody {
        let give_up = CancellationToken::new();
        let budget = self.0.clone();
        let mut state = budget.state.lock();
        state.next += 1;
        let number = state.next;
        let body = CountedBody { bytes: 0, give_up: Some(give_up.clone()) };
        state.holders.entry(client).or_default().bodies.insert(number, body);
        drop(state);
        ChargedBody { budget, client, number, give_up }
    }

    /// Bytes that are held now.
    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.0.state.lock().bytes
    }
}

impl BudgetState {
    /// Removes a body from the account, and returns the token that refuses it; `None` if it was removed
    /// before.
    fn remove(&mut self, client: ClientKey, number: u64) -> Option<CancellationToken> {
        let holder = self.holders.get_mut(&client)?;
        let body = holder.bodies.remove(&number)?;
        holder.bytes -= body.bytes;
        self.bytes -= body.bytes;
        if holder.bodies.is_empty() {
            self.holders.remove(&client);
        }
        body.give_up
    }

    /// The oldest arriving body of the client with the highest use. `None` if all messages of that client
    /// are being served: it gets no more, and others do.
    fn first_to_go(&self) -> Option<(ClientKey, u64)> {
        let (client, holder) = self.holders.iter().max_by_key(|(_, holder)| holder.bytes)?;
        let oldest = holder.bodies.iter().find(|(_, body)| body.bytes > 0 && body.give_up.is_some());
        oldest.map(|(number, _)| (*client, *number))
    }
}

impl ChargedBody {
    /// Counts further bytes that have arrived.
    pub(super) fn charge(&self, bytes: usize) {
        let mut state = self.budget.state.lock();
        let Some(holder) = state.holders.get_mut(&self.client) else { return };
        let Some(body) = holder.bodies.get_mut(&self.number) else { return };
        body.bytes += bytes;
        holder.bytes += bytes;
        state.bytes += bytes;
        while state.bytes > self.budget.bytes_max {
            let Some((client, number)) = state.first_to_go() else { return };
            if let Some(give_up) = state.remove(client, number) {
                give_up.cancel();
            }
        }
    }

    /// It has arrived, and is charged until this is dropped. False: it was given up.
    pub(super) fn arrived(&self) -> bool {
        let mut state = self.budget.state.lock();
        let body = state.holders.get_mut(&self.client).and_then(|of| of.bodies.get_mut(&self.number));
        body.map(|body| body.give_up = None).is_some()
    }

    /// Resolves when the memory of `body` is needed; never without one. The future does not borrow it.
    pub(super) fn given_up(body: Option<&ChargedBody>) -> impl Future<Output = ()> + use<> {
        let token = body.map(|body| body.give_up.clone());
        async move {
            match token {
                Some(token) => token.cancelled().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Cancelled when this body is to be given up.
    pub(super) fn give_up(&self) -> &CancellationToken {
        &self.give_up
    }
}

impl Drop for ChargedBody {
    fn drop(&mut self) {
        self.budget.state.lock().remove(self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> ClientKey {
        ClientKey::Address([127, 0, 0, last].into())
    }

    #[test]
    fn the_address_with_the_highest_use_loses_its_oldest_body() {
        let budget = BodyBudget::new(100);
        let first: Vec<_> = (0..3).map(|_| budget.begin(address(2))).collect();
        first.iter().for_each(|body| body.charge(20));
        let honest = budget.begin(address(1));
        honest.charge(40);
        assert_eq!(budget.bytes(), 100);
        honest.charge(10);
        let gone: Vec<_> = first.iter().map(|body| body.give_up.is_cancelled()).collect();
        assert_eq!((gone, budget.bytes()), (vec![true, false, false], 90));
        // The address with the highest use loses a body, even if it is the new one.
        honest.charge(51);
        assert!(honest.give_up.is_cancelled());
        honest.charge(50);
        assert_eq!(budget.bytes(), 40, "what was given up is charged no more");
        drop((first, honest));
        assert_eq!(budget.bytes(), 0);
        assert!(budget.0.state.lock().holders.is_empty());
    }

    #[test]
    fn an_address_whose_running_calls_fill_the_budget_gets_no_more_and_others_do() {
        let budget = BodyBudget::new(100);
        let served = budget.begin(address(2));
        served.charge(80);
        assert!(served.arrived());
        let more = budget.begin(address(2));
        more.charge(30);
        assert!(!more.arrived() && more.give_up.is_cancelled());
        let honest = budget.begin(address(1));
        honest.charge(30);
        assert!(honest.arrived());
        assert_eq!(budget.bytes(), 110, "what is being served stays");
        drop((served, honest));
        assert_eq!(budget.bytes(), 0);
    }

    #[test]
    fn addresses_of_one_block_are_one_holder() {
        let budget = BodyBudget::new(100);
        let bodies: Vec<_> = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"]
            .map(|text| budget.begin(crate::auth::Client::identify(text.parse().unwrap()).key()))
            .into();
        bodies[0].charge(30);
        bodies[1].charge(30);
        bodies[2].charge(41);
        assert!(bodies[0].give_up.is_cancelled(), "60 of one block are more than 41");
        assert!(!bodies[2].give_up.is_cancelled());
    }
}
