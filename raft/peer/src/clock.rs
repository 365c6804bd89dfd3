//! The clock of this crate: the only file that reads one.
//!
//! Wall time is read once and then follows the monotonic clock, so changing the machine's clock has no effect
//! here. Callers must not compare it with another node's clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A wall clock that never jumps while the process runs.
#[derive(Debug, Clone, Copy)]
pub struct PeerClock {
    unix_at_start: Duration,
    start: Instant,
}

impl PeerClock {
    /// Reads the machine's clock, once.
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "this is the clock")]
    pub fn start() -> Self {
        let unix_at_start = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { unix_at_start, start: Instant::now() }
    }

    /// Milliseconds since 1970, as of the start plus the time passed since.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        millis(self.unix_at_start + self.start.elapsed())
    }

    /// The time passed since `uptime_ms` was the time.
    #[must_use]
    pub fn since(&self, uptime_ms: u64) -> Duration {
        Duration::from_millis(self.uptime_ms().saturating_sub(uptime_ms))
    }

    /// Milliseconds since the start of the process's clock.
    #[must_use]
    pub fn uptime_ms(&self) -> u64 {
        millis(self.start.elapsed())
    }
}

/// `time` in whole milliseconds.
#[must_use]
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
