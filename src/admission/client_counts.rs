//! How many of one shared resource each client holds now, so that no client can hold all.
//!
//! A client that holds none has no entry.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::auth::ClientKey;

/// The counts; a clone is the same table.
#[derive(Clone, Default)]
pub struct ClientCounts(Arc<Mutex<HashMap<ClientKey, u32>>>);

/// One unit that counts for its client until it is dropped.
pub struct Counted {
    counts: ClientCounts,
    client: ClientKey,
}

impl ClientCounts {
    /// Counts one more for `client`; `None` if it holds `max` already. The first is always granted.
    #[must_use]
    pub fn take(&self, client: ClientKey, max: u32) -> Option<Counted> {
        let mut counts = self.0.lock();
        let count = counts.entry(client).or_default();
        if *count >= max.max(1) {
            return None;
        }
        *count += 1;
        Some(Counted { counts: self.clone(), client })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.counts.0.lock().entry(self.client) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_holds_at_most_its_limit_and_is_forgotten_when_it_holds_none() {
        let counts = ClientCounts::default();
        let take = |host: u8| counts.take(ClientKey::Address([10, 0, 0, host].into()), 2);
        let held = [take(1), take(1), take(1), take(2)];
        assert_eq!(held.each_ref().map(Option::is_some), [true, true, false, true]);
        drop(held);
        assert!(counts.0.lock().is_empty());
    }
}
