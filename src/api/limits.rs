//! The limits on rates: addresses that a node has refused most, and those that it blocks.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::since::since;

/// Response to `GET /cluster/limits`, of the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsReport {
    /// Whether the node applies them (`limits.enabled`).
    pub enabled: bool,
    /// Addresses whose new connections get no response.
    pub blocked: Vec<BlockedAddress>,
    /// Addresses with most refusals, at most ten.
    pub refused: Vec<RefusedAddress>,
}

/// A blocked address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockedAddress {
    /// The address, or the first one of its IPv6 /64.
    pub address: String,
    /// Milliseconds until it is served again.
    pub ends_in_ms: u64,
}

/// An address with refusals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedAddress {
    /// The address, or the first one of its IPv6 /64.
    pub address: String,
    /// Messages and connections that were refused.
    pub refused: u64,
}

/// Body of `POST /cluster/limits`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unblock {
    /// The address to serve again.
    pub unblock: String,
}

impl fmt::Display for LimitsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.enabled {
            return writeln!(f, "this node limits no rates; to change that set limits.enabled = true");
        }
        if self.blocked.is_empty() && self.refused.is_empty() {
            return writeln!(f, "no address was refused");
        }
        for BlockedAddress { address, ends_in_ms } in &self.blocked {
            writeln!(f, "{address} is blocked for {} more", since(*ends_in_ms))?;
        }
        for RefusedAddress { address, refused } in &self.refused {
            writeln!(f, "{address} was refused {refused} times")?;
        }
        Ok(())
    }
}
