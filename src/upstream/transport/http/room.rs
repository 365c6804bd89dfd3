//! Memory for the large responses of one upstream while they arrive. Further ones wait, unread.
//!
//! Each size has a lane of its own, so a response never waits behind far larger ones. One client gets half of
//! a lane, so it never waits behind those of a single other client.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::auth::ClientKey;

const KIB: usize = 1024;
/// Part of a response that needs no room, in bytes.
pub(super) const FREE_BYTES: usize = 32 * KIB;
/// For each lane its largest response and its size, in KiB. Larger responses count as the last of these.
const LANES: [(usize, usize); 3] = [(256, 16 * KIB), (2 * KIB, 16 * KIB), (16 * KIB, 32 * KIB)];

type Lanes = [Arc<Semaphore>; LANES.len()];

/// The room of one upstream.
pub(super) struct Room {
    lanes: Lanes,
    by_client: Mutex<HashMap<Option<ClientKey>, Weak<Lanes>>>,
}

/// The room of one response, until this is dropped.
pub(super) struct HeldRoom {
    room: Arc<Room>,
    /// `None` for the node itself.
    client: Option<ClientKey>,
    bytes: usize,
    permits: Option<([OwnedSemaphorePermit; 2], Arc<Lanes>)>,
}

fn lanes(part: usize) -> Lanes {
    LANES.map(|(_, kib)| Arc::new(Semaphore::new(kib / part)))
}

impl Room {
    pub(super) fn new() -> Arc<Room> {
        Arc::new(Room { lanes: lanes(1), by_client: Mutex::default() })
    }

    /// No room yet, for a response to `client`.
    pub(super) fn of(self: &Arc<Room>, client: Option<ClientKey>) -> HeldRoom {
        HeldRoom { room: self.clone(), client, bytes: FREE_BYTES, permits: None }
    }

    fn halves(&self, client: Option<ClientKey>) -> Arc<Lanes> {
        let mut by_client = self.by_client.lock();
        by_client.get(&client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let halves = Arc::new(lanes(2));
            by_client.retain(|_, halves| halves.strong_count() > 0);
            by_client.insert(client, Arc::downgrade(&halves));
            halves
        })
    }
}

impl HeldRoom {
    /// Waits for room for `bytes`. Unless that `is_whole`, the response may grow, and gets all that its lane
    /// allows. It only ever waits for a later lane than the one that it holds, so there is no deadlock.
    pub(super) async fn grow_to(&mut self, bytes: usize, is_whole: bool) {
        if bytes <= self.bytes {
            return;
        }
        let lane = LANES.iter().position(|(largest, _)| bytes <= largest * KIB).unwrap_or(LANES.len() - 1);
        let kib = if is_whole { bytes.div_ceil(KIB).min(LANES[lane].0) } else { LANES[lane].0 };
        let (halves, permits) = (self.room.halves(self.client), u32::try_from(kib).unwrap_or(u32::MAX));
        let Ok(own) = halves[lane].clone().acquire_many_owned(permits).await else { return };
        let Ok(shared) = self.room.lanes[lane].clone().acquire_many_owned(permits).await else { return };
        self.permits = Some(([own, shared], halves));
        self.bytes = if lane + 1 == LANES.len() { usize::MAX } else { LANES[lane].0 * KIB };
    }

    /// The response is complete.
    pub(super) fn free(&mut self) {
        (self.bytes, self.permits) = (FREE_BYTES, None);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn large_responses_of_one_client_delay_neither_its_smaller_ones_nor_those_of_another_client() {
        let room = Room::new();
        let take = |last: u8, bytes| {
            let mut held = room.of(Some(ClientKey::Address([127, 0, 0, last].into())));
            held.grow_to(bytes, true).now_or_never().map(|()| held)
        };
        let first = take(2, 12_000_000).unwrap();
        assert!(take(2, 12_000_000).is_none());
        assert!(take(2, 200_000).is_some() && take(1, 16_000_000).is_some());
        drop(first);
        assert!(take(2, 12_000_000).is_some());
    }
}
