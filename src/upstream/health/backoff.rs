//! Backoffs between attempts to reach an upstream: doubling, bounded, with jitter so that nodes do not
//! start in step.
//!
//! Pure: chance is an argument. The owner decides when to call [`Backoff::reset`].

use std::time::Duration;

use erlmcp_peer::random;

/// Time after which a stream or a connection counts as one that works.
const LASTED: Duration = Duration::from_secs(5);

/// The backoff of one upstream.
#[derive(Debug)]
pub(crate) struct Backoff {
    min_ms: u64,
    max_ms: u64,
    next_ms: u64,
}

impl Backoff {
    /// Starts at `min_ms`, never passes `max_ms`.
    pub(crate) fn new((min_ms, max_ms): (u64, u64)) -> Backoff {
        Backoff { min_ms, max_ms, next_ms: min_ms }
    }

    /// The next backoff: between half of the current value and all of it. `chance` is any number.
    pub(crate) fn delay(&mut self, jitter: u64) -> Duration {
        let whole = self.next_ms;
        self.next_ms = whole.saturating_mul(2).min(self.max_ms);
        let half = whole / 2;
        Duration::from_millis(half + jitter % (whole - half + 1))
    }

    /// Notes the end of a stream or a connection after `age`. Only one that has lasted leads back to the first
    /// value, whatever it has brought.
    pub(crate) fn ended(&mut self, age: Duration) {
        if age >= LASTED {
            self.reset();
        }
    }

    /// Back to the first value.
    pub(crate) fn reset(&mut self) {
        self.next_ms = self.min_ms;
    }
}

/// An unpredictable number.
pub(crate) fn jitter() -> u64 {
    u64::from_ne_bytes(random::bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_longest_and_starts_again_after_a_reset() {
        let mut backoff = Backoff::new((100, 350));
        let delays: Vec<u128> = (0..4).map(|_| backoff.delay(u64::MAX - 15).as_millis()).collect();
        for (delay, whole) in delays.iter().zip([100_u128, 200, 350, 350]) {
            assert!((whole / 2..=whole).contains(delay), "{delay} of {whole}");
        }
        backoff.reset();
        assert!(backoff.delay(7).as_millis() <= 100);
    }
}
