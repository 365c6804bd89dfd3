//! Slots for TLS handshakes, which take CPU time and up to 64 KiB each before a client has sent a request.
//!
//! A connection waits for its slot. One client gets only a part of them, and only that part of its
//! connections waits in the common queue.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::auth::ClientKey;

/// Handshakes at the same time.
const HANDSHAKES_MAX: usize = 1_024;
/// Those of one client. With a round trip of 50 ms, that is 2,500 handshakes per second.
const OF_CLIENT_MAX: usize = 128;

/// The slots of the ports that share a connection limit.
pub(super) struct HandshakeSlots {
    all: Semaphore,
    /// The clients that have a slot or wait for one.
    by_client: Mutex<HashMap<ClientKey, Arc<Semaphore>>>,
}

impl HandshakeSlots {
    pub(super) fn new() -> HandshakeSlots {
        HandshakeSlots { all: Semaphore::new(HANDSHAKES_MAX), by_client: Mutex::default() }
    }

    /// Runs `handshake` once `client` has a slot. The caller limits the time.
    pub(super) async fn run<T>(&self, client: ClientKey, handshake: impl AsyncFnOnce() -> T) -> T {
        // Dropped last, after the clone that it would count.
        let _leaving = Leaving { slots: self, client };
        let new = || Arc::new(Semaphore::new(OF_CLIENT_MAX));
        let of_client = self.by_client.lock().entry(client).or_insert_with(new).clone();
        // The semaphores are never closed.
        let _of_client = of_client.acquire().await;
        let _of_all = self.all.acquire().await;
        handshake().await
    }
}

/// Forgets a client after its last handshake.
struct Leaving<'a> {
    slots: &'a HandshakeSlots,
    client: ClientKey,
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let mut by_client = self.slots.by_client.lock();
        if by_client.get(&self.client).is_some_and(|slots| Arc::strong_count(slots) == 1) {
            by_client.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;

    use super::*;

    fn client(number: u8) -> ClientKey {
        ClientKey::Address([10, 0, 0, number].into())
    }

    /// Starts `count` handshakes of a client that never end.
    fn stall(slots: &HandshakeSlots, number: u8, count: usize) -> Vec<impl Future<Output = ()>> {
        let mut all: Vec<_> =
            (0..count).map(|_| Box::pin(slots.run(client(number), async || pending::<()>().await))).collect();
        all.iter_mut().for_each(|one| assert!(one.now_or_never().is_none()));
        all
    }

    fn is_served(slots: &HandshakeSlots, number: u8) -> bool {
        slots.run(client(number), async || ()).now_or_never().is_some()
    }

    #[test]
    fn one_address_cannot_take_all_handshake_slots() {
        let slots = HandshakeSlots::new();
        let stalled = stall(&slots, 1, 2 * HANDSHAKES_MAX);
        assert!(!is_served(&slots, 1) && is_served(&slots, 2));
        drop(stalled);
        assert!(is_served(&slots, 1));
        assert!(slots.by_client.lock().is_empty());
    }

    #[test]
    fn handshakes_of_all_addresses_together_are_bounded() {
        let slots = HandshakeSlots::new();
        let mut stalled: Vec<_> =
            (0..16).flat_map(|number| stall(&slots, number, HANDSHAKES_MAX / 16)).collect();
        assert!(!is_served(&slots, 99));
        stalled.pop();
        assert!(is_served(&slots, 99));
    }
}
