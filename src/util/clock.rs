//! The clocks: the only file of this crate that reads one.
//!
//! Code that decides by time takes it as an argument, so that tests control it. There are two clocks.
//! Durations use a monotonic clock that also counts while the machine sleeps, because a lease must end during
//! a suspend. Dates use the calendar, which may jump; no lease or expiry may depend on it.

use std::time::Duration;

use rustix::time::{ClockId, Timespec, clock_gettime};

/// Milliseconds since the machine started, including suspended time (`CLOCK_BOOTTIME`). Never goes back.
#[must_use]
pub fn monotonic_ms() -> u64 {
    millis(clock_gettime(ClockId::Boottime))
}

/// Microseconds on the same clock, for measuring latencies.
#[must_use]
pub fn monotonic_us() -> u64 {
    u64::try_from(since_zero(clock_gettime(ClockId::Boottime)).as_micros()).unwrap_or(u64::MAX)
}

/// CPU time that this process has used, in microseconds.
#[must_use]
pub fn cpu_us() -> u64 {
    u64::try_from(since_zero(clock_gettime(ClockId::ProcessCPUTime)).as_micros()).unwrap_or(u64::MAX)
}

/// Milliseconds since 1970 UTC by the calendar, which may jump.
#[must_use]
pub fn unix_ms() -> u64 {
    millis(clock_gettime(ClockId::Realtime))
}

fn millis(time: Timespec) -> u64 {
    u64::try_from(since_zero(time).as_millis()).unwrap_or(u64::MAX)
}

/// A calendar before 1970 reads as 1970.
fn since_zero(time: Timespec) -> Duration {
    Duration::try_from(time).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monotonic_time_never_goes_back() {
        let mut last = monotonic_us();
        for _ in 0..1000 {
            let now = monotonic_us();
            assert!(now >= last, "{now} came after {last}");
            last = now;
        }
    }

    #[test]
    fn the_units_agree_with_each_other() {
        let (before_ms, us, after_ms) = (monotonic_ms(), monotonic_us(), monotonic_ms());
        assert!((before_ms..=after_ms).contains(&(us / 1000)), "{before_ms} ms, {us} us, {after_ms} ms");
        let unix_ms = unix_ms();
        assert!(unix_ms > 1_700_000_000_000, "the calendar reads {unix_ms}, before this was written");
    }
}
