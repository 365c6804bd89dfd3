//! Addresses that were refused for sending too much. Those that go on are blocked for a while: their new
//! connections get no response.
//!
//! Behind a proxy that is not named in `http.trusted_proxies` all clients have one address. Any client can
//! claim to be such a proxy, so it gets a warning in the log and is blocked like any other address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::api::{BlockedAddress, LimitsReport, RefusedAddress};
use crate::config::ServiceConfig;
use crate::util::clock;

/// Addresses that are remembered.
const KNOWN_MAX: usize = 10_000;
/// Time after its last refusal for which an address is remembered if there are many, in milliseconds.
const REMEMBERED_MS: u64 = 600_000;
/// Time between two searches for addresses to forget, in milliseconds.
const CLEAN_MS: u64 = 1_000;
/// Time over which refusals are counted, in milliseconds.
const COUNTED_MS: u64 = 60_000;
/// Addresses in the list of the most refused ones.
const LISTED: usize = 10;

/// The addresses that were refused, by address.
pub(super) struct Offenders {
    /// Refusals within a minute after which an address is blocked; 0 is never.
    block_after: u32,
    block_ms: u64,
    known: Mutex<HashMap<IpAddr, Offender>>,
    /// When old addresses were last forgotten.
    cleaned_ms: AtomicU64,
    /// End of the last block. After this time, checks skip the lock.
    last_end_ms: AtomicU64,
}

#[derive(Clone, Default)]
struct Offender {
    refused: u64,
    seen_ms: u64,
    /// Start of the time over which `recent` counts.
    since_ms: u64,
    recent: u32,
    blocked_until_ms: u64,
}

impl Offenders {
    /// As the section `limits` says.
    pub(super) fn new(config: &ServiceConfig) -> Offenders {
        Offenders {
            block_after: config.limits.block_after_violations,
            block_ms: u64::from(config.limits.block_s) * 1000,
            known: Mutex::default(),
            cleaned_ms: AtomicU64::new(0),
            last_end_ms: AtomicU64::new(0),
        }
    }

    /// Changes what is known of `address`, if there is room for one more.
    fn with(&self, address: IpAddr, act: impl FnOnce(&mut Offender, u64)) {
        let now_ms = clock::monotonic_ms();
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX && !known.contains_key(&address) {
            // A flood from many addresses must not search all of them each time.
            let is_time = now_ms >= self.cleaned_ms.load(Ordering::Relaxed) + CLEAN_MS;
            if is_time {
                self.cleaned_ms.store(now_ms, Ordering::Relaxed);
                known.retain(|_, one| now_ms < one.blocked_until_ms.max(one.seen_ms + REMEMBERED_MS));
            }
            if known.len() >= KNOWN_MAX {
                return;
            }
        }
        let offender = known.entry(address).or_default();
        offender.seen_ms = now_ms;
        act(offender, now_ms);
    }

    /// Counts a refusal.
    pub(super) fn refused(&self, address: IpAddr) {
        self.with(address, |offender, now_ms| {
            offender.refused += 1;
            if now_ms >= offender.since_ms + COUNTED_MS {
                (offender.since_ms, offender.recent) = (now_ms, 0);
            }
            offender.recent += 1;
            let is_too_much = self.block_after > 0 && offender.recent >= self.block_after;
            if is_too_much && now_ms >= offender.blocked_until_ms {
                offender.blocked_until_ms = now_ms + self.block_ms;
                self.last_end_ms.fetch_max(offender.blocked_until_ms, Ordering::Relaxed);
                let seconds = self.block_ms / 1000;
                tracing::warn!(%address, seconds, "blocking an address (limits.block_after_violations)");
            }
        });
    }

    /// Goes on with what `before` knows.
    pub(super) fn inherit(&self, before: &Offenders) {
        self.known.lock().clone_from(&before.known.lock());
        self.last_end_ms.store(before.last_end_ms.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Whether new connections of `address` get no response.
    pub(super) fn is_blocked(&self, address: IpAddr) -> bool {
        let now_ms = clock::monotonic_ms();
        now_ms < self.last_end_ms.load(Ordering::Relaxed)
            && self.known.lock().get(&address).is_some_and(|offender| now_ms < offender.blocked_until_ms)
    }

    /// Forgets an address; false if it was not blocked.
    pub(super) fn unblock(&self, address: IpAddr) -> bool {
        let now_ms = clock::monotonic_ms();
        self.known.lock().remove(&address).is_some_and(|offender| now_ms < offender.blocked_until_ms)
    }

    pub(super) fn report(&self) -> LimitsReport {
        let now_ms = clock::monotonic_ms();
        let known = self.known.lock();
        let blocked = known.iter().filter(|(_, offender)| now_ms < offender.blocked_until_ms);
        let mut blocked: Vec<_> = blocked
            .map(|(address, offender)| BlockedAddress {
                address: address.to_string(),
                ends_in_ms: offender.blocked_until_ms - now_ms,
            })
            .collect();
        blocked.sort_by(|one, other| one.address.cmp(&other.address));
        let mut refused: Vec<_> = known.iter().filter(|(_, offender)| offender.refused > 0).collect();
        refused.sort_by_key(|(address, offender)| (std::cmp::Reverse(offender.refused), **address));
        let refused = refused.into_iter().take(LISTED);
        let refused = refused.map(|(address, offender)| RefusedAddress {
            address: address.to_string(),
            refused: offender.refused,
        });
        LimitsReport { enabled: true, blocked, refused: refused.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offenders(block_after_violations: u32) -> Offenders {
        let mut config = ServiceConfig::default();
        config.limits.block_after_violations = block_after_violations;
        Offenders::new(&config)
    }

    #[test]
    fn an_address_that_goes_on_is_blocked_until_it_is_unblocked() {
        let (offenders, bad, other) = (offenders(3), [10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        offenders.refused(other);
        for is_blocked in [false, false, true] {
            offenders.refused(bad);
            assert_eq!(offenders.is_blocked(bad), is_blocked);
        }
        assert!(!offenders.is_blocked(other));
        let report = offenders.report();
        assert_eq!(report.blocked.len(), 1);
        let refused = report.refused.iter().map(|one| (one.address.as_str(), one.refused));
        assert_eq!(refused.collect::<Vec<_>>(), [("10.0.0.1", 3), ("10.0.0.2", 1)]);
        assert!(offenders.unblock(bad) && !offenders.is_blocked(bad));
        assert!(!offenders.unblock(bad), "it is not blocked");
    }

    #[test]
    fn a_flood_of_addresses_takes_bounded_memory_and_blocked_ones_stay_known() {
        let offenders = offenders(2);
        let address = |n: u32| IpAddr::from(n.to_be_bytes());
        offenders.refused(address(0));
        offenders.refused(address(0));
        (1..100_000).for_each(|n| offenders.refused(address(n)));
        assert_eq!(offenders.known.lock().len(), KNOWN_MAX);
        assert!(offenders.is_blocked(address(0)));
    }
}
