//! The end of a TLS certificate, as `status`, `doctor` and the log show it.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::since::since;

/// Remaining time below which an operator is warned: 14 days. Automatic renewals usually happen before.
const NEAR_MS: u64 = 14 * 86_400_000;
/// The last second of the year 9999. Later dates cannot be written.
const LAST_UNIX_MS: u64 = 253_402_300_799_000;

/// The end of a certificate's validity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateEnd {
    /// Calendar time, in milliseconds since 1970.
    pub ends_at_unix_ms: u64,
    /// Milliseconds until then; 0 if it has expired.
    pub ends_in_ms: u64,
}

impl CertificateEnd {
    /// The end at `ends_at_unix_ms`, seen at `now_unix_ms`.
    #[must_use]
    pub fn new(ends_at_unix_ms: u64, now_unix_ms: u64) -> CertificateEnd {
        CertificateEnd { ends_at_unix_ms, ends_in_ms: ends_at_unix_ms.saturating_sub(now_unix_ms) }
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn is_past(self) -> bool {
        self.ends_in_ms == 0
    }

    /// Whether it has expired, or will soon.
    #[must_use]
    pub fn is_near(self) -> bool {
        self.ends_in_ms < NEAR_MS
    }
}

impl fmt::Display for CertificateEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = UNIX_EPOCH + Duration::from_millis(self.ends_at_unix_ms.min(LAST_UNIX_MS));
        let date = httpdate::fmt_http_date(date);
        if self.is_past() {
            write!(f, "expired on {date}")
        } else {
            write!(f, "expires in {}, on {date}", since(self.ends_in_ms))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_near_for_14_days_and_afterwards() {
        let at = |now_ms| CertificateEnd::new(NEAR_MS, now_ms);
        assert_eq!([0, 1, NEAR_MS + 1].map(|now_ms| at(now_ms).is_near()), [false, true, true]);
        assert_eq!(at(0).to_string(), "expires in 14 d 0 h, on Thu, 15 Jan 1970 00:00:00 GMT");
        assert_eq!(at(NEAR_MS).to_string(), "expired on Thu, 15 Jan 1970 00:00:00 GMT");
    }
}
