//! Permits for the requests that run at one upstream: a limit for all, and one for each client, so
//! that no client can block the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::auth::ClientKey;

/// All permits of one upstream.
pub(super) struct RequestPermits {
    pub(super) max: usize,
    pub(super) of_client_max: usize,
    taken: Mutex<TakenPermits>,
}

/// Clients without a permit that are kept besides the active ones, because a client usually calls again.
const IDLE_MAX: usize = 64;

#[derive(Default)]
struct TakenPermits {
    all: usize,
    by_client: BTreeMap<ClientKey, usize>,
}

/// The reason why there is no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoPermit {
    /// All are taken.
    Full,
    /// This client has all that one may have.
    ClientFull,
}

/// A permit for one running request. Dropping the last copy frees it.
#[derive(Clone)]
pub(super) struct RequestPermit {
    _held: Arc<HeldPermit>,
}

struct HeldPermit {
    permits: Arc<RequestPermits>,
    client: ClientKey,
}

impl RequestPermits {
    /// `max` permits, of which one client has at most `percent`, but always one.
    pub(super) fn new(max: usize, percent: u32) -> Arc<RequestPermits> {
        Arc::new(RequestPermits { max, of_client_max: part_of(max, percent), taken: Mutex::default() })
    }

    /// Number of permits in use.
    pub(super) fn taken(&self) -> usize {
        self.taken.lock().all
    }

    /// One for the `client`.
    pub(super) fn take(self: &Arc<RequestPermits>, client: ClientKey) -> Result<RequestPermit, NoPermit> {
        let mut taken = self.taken.lock();
        if taken.all >= self.max {
            return Err(NoPermit::Full);
        }
        let of_client = taken.by_client.entry(client).or_default();
        if *of_client >= self.of_client_max {
            return Err(NoPermit::ClientFull);
        }
        *of_client += 1;
        taken.all += 1;
        Ok(RequestPermit { _held: Arc::new(HeldPermit { permits: self.clone(), client }) })
    }
}

impl Drop for HeldPermit {
    fn drop(&mut self) {
        let mut taken = self.permits.taken.lock();
        taken.all -= 1;
        if let Some(of_client) = taken.by_client.get_mut(&self.client) {
            *of_client -= 1;
        }
        if taken.by_client.len() > taken.all + IDLE_MAX {
            taken.by_client.retain(|_, of_client| *of_client > 0);
        }
    }
}

/// The part of `max` that is one client's, at least one.
pub(super) fn part_of(max: usize, percent: u32) -> usize {
    (max.saturating_mul(percent as usize) / 100).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_permits_and_returns_its_own() {
        let (hostile, honest) = (
            ClientKey::Address("127.0.0.2".parse().unwrap()),
            ClientKey::Address("127.0.0.1".parse().unwrap()),
        );
        let permits = RequestPermits::new(4, 50);
        let mut held = vec![permits.take(hostile).unwrap(), permits.take(hostile).unwrap()];
        assert_eq!(permits.take(hostile).err(), Some(NoPermit::ClientFull));
        held.extend([permits.take(honest).unwrap(), permits.take(honest).unwrap()]);
        assert_eq!(permits.take(ClientKey::Address("::1".parse().unwrap())).err(), Some(NoPermit::Full));
        assert_eq!(permits.taken(), 4);
        let copy = held[0].clone();
        held.clear();
        assert_eq!(permits.taken(), 1, "a copy holds it");
        drop(copy);
        assert_eq!(permits.taken(), 0);
        assert_eq!(RequestPermits::new(1, 1).of_client_max, 1);
    }

    #[test]
    fn addresses_without_a_permit_are_dropped() {
        let permits = RequestPermits::new(4, 50);
        for last in 0..200 {
            drop(permits.take(ClientKey::Address([10, 0, 0, last].into())).unwrap());
        }
        assert!(permits.taken.lock().by_client.len() <= IDLE_MAX + 1);
    }
}
