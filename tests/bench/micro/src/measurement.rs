//! One measured time and its limit.

use std::fmt;
use std::time::Duration;

/// Time of one operation.
pub(crate) struct Measurement {
    pub(crate) what: &'static str,
    pub(crate) time: Duration,
    /// `None`: it is only printed.
    pub(crate) limit: Option<Duration>,
}

impl Measurement {
    pub(crate) fn is_miss(&self) -> bool {
        self.limit.is_some_and(|limit| self.time > limit)
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Measurement { what, time, limit } = self;
        let verdict = if self.is_miss() { "MISS" } else { "ok" };
        match limit {
            Some(limit) => write!(f, "{verdict:4}  {what}: {time:.1?} (limit {limit:.1?})"),
            None => write!(f, "      {what}: {time:.1?}"),
        }
    }
}
