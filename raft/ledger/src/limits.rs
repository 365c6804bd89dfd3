//! Limits and budgets: the cluster's ceilings, in whole numbers.
//!
//! Slots of connections and tokens of a rate, for the whole cluster and for single named budgets. A named
//! budget's number is never above the cluster's.

use serde::{Deserialize, Serialize};

/// The largest rate or burst; leaves room to multiply by a microsecond in 64 bits.
pub const RATE_MAX: u32 = 1_000_000_000;

/// The most named budgets with numbers of their own; bounds the state.
pub const BUDGET_NAMES_MAX: usize = 100_000;

/// The largest limit of connections.
pub const CONNECTIONS_MAX: u32 = 1_000_000_000;

/// The shortest lease: below it a share ends before a slow renewal returns.
pub const LEASE_MS_MIN: u32 = 3_000;

/// The longest lease: an hour. Longer is spelled "never".
pub const LEASE_MS_MAX: u32 = 3_600_000;

/// The largest clock drift that a lease can allow for: 10 %.
pub const DRIFT_PPM_MAX: u32 = 100_000;

/// The largest guaranteed share, in percent: with it a node keeps all that it has, in a cluster of any size.
pub const GUARANTEED_PERCENT_MAX: u32 = 6_400;

/// The largest extra wait before a share expires.
pub const MARGIN_MS_MAX: u32 = 60_000;

/// The ceiling of connection slots and the terms of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Limits {
    /// Slots of the whole cluster.
    pub connections: u32,
    /// Length of the lease of a share, in milliseconds; `None` means it never ends.
    pub lease_ms: Option<u32>,
    /// The difference of clock rates that leases allow for, in parts per million.
    pub drift_ppm: u32,
    /// Extra wait before a share expires, in milliseconds.
    pub margin_ms: u32,
    /// Percentage of its even share of `connections` that a node keeps without contact to the cluster, in
    /// percent.
    #[serde(default = "whole", skip_serializing_if = "is_whole")]
    pub guaranteed_percent: u32,
}

const fn whole() -> u32 {
    100
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
pub(crate) const fn is_whole(percent: &u32) -> bool {
    *percent == whole()
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 100_000,
            lease_ms: Some(30_000),
            drift_ppm: 10_000,
            margin_ms: 500,
            guaranteed_percent: whole(),
        }
    }
}

impl Limits {
    /// The first value that is out of range, as text.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        if self.connections == 0 || self.connections > CONNECTIONS_MAX {
            return Some("connections must be between 1 and 1000000000");
        }
        if self.lease_ms.is_some_and(|ms| !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&ms)) {
            return Some("lease_ms must be between 3000 and 3600000");
        }
        if self.drift_ppm > DRIFT_PPM_MAX {
            return Some("drift_ppm must be at most 100000");
        }
        if self.margin_ms > MARGIN_MS_MAX {
            return Some("margin_ms must be at most 60000");
        }
        if self.guaranteed_percent > GUARANTEED_PERCENT_MAX {
            return Some("guaranteed_percent must be between 0 and 6400");
        }
        None
    }
}

/// The longest time over which a budget counts: a day.
const BUDGET_S_MAX: u32 = 86_400;

/// A limit on a rate of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Budget {
    /// Messages in `per_s` seconds, in the long run.
    pub messages_per_second: u32,
    /// Messages that may arrive at the same time beyond the rate.
    pub burst: u32,
    /// Length of the time over which it counts, in seconds.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub per_s: u32,
}

const fn one() -> u32 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
pub(crate) const fn is_one(seconds: &u32) -> bool {
    *seconds == 1
}

impl Default for Budget {
    /// No limit: the budget of a cluster that has none.
    fn default() -> Self {
        Self::new(RATE_MAX, 1)
    }
}

impl Budget {
    /// A budget whose burst is a tenth of its messages.
    #[must_use]
    pub fn new(messages: u32, per_s: u32) -> Self {
        Self { messages_per_second: messages, burst: (messages / 10).max(1), per_s }
    }

    /// Whether it limits anything.
    #[must_use]
    pub const fn is_limited(&self) -> bool {
        self.messages_per_second < RATE_MAX
    }

    /// The first value that is out of range, as text.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        if self.messages_per_second == 0 || self.messages_per_second > RATE_MAX {
            return Some("messages_per_second must be between 1 and 1000000000");
        }
        if self.burst == 0 || self.burst > RATE_MAX {
            return Some("burst must be between 1 and 1000000000");
        }
        if self.per_s == 0 || self.per_s > BUDGET_S_MAX {
            return Some("a budget counts over 1 to 86400 seconds");
        }
        None
    }
}
