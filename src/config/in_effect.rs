//! The value of a limit that a node uses. It is lower than configured if open files or memory are short.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One limit as it applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitInEffect {
    /// Its key.
    pub key: String,
    /// The value in effect.
    pub value: u64,
    /// The value in the configuration.
    pub configured: u64,
    /// Why `value` is lower, if it is.
    pub lowered_because: Option<String>,
}

impl LimitInEffect {
    /// `reason` is kept only if `value` is below `configured`.
    #[must_use]
    pub fn new(key: &str, configured: u64, value: u64, reason: &str) -> LimitInEffect {
        let lowered_because = (value < configured).then(|| reason.to_owned());
        LimitInEffect { key: key.to_owned(), value, configured, lowered_because }
    }
}

impl fmt::Display for LimitInEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.key, self.value)?;
        let Some(reason) = &self.lowered_because else { return Ok(()) };
        write!(f, " (lowered from {}: {reason})", self.configured)
    }
}
