//! Limits on the requests that this node forwards to other nodes for one client.
//!
//! Each takes a connection to the other node, and all clients share these. A client can replay a
//! valid `requestState`, so the limits hold for every address, also for loopback.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use super::rate::Limit;
use super::{ClientCounts, Counted};
use crate::auth::ClientKey;
use crate::config::ServiceConfig;
use crate::mcp::RpcError;
use crate::mcp::refusal::Refusal;

/// Burst of the rate, in seconds of it.
const BURST_S: u32 = 2;
/// Requests between two searches for clients to forget.
const CLEAN_AFTER: u64 = 4_096;

/// The forwarded requests of all clients.
pub struct Forwards {
    rate: Limit,
    in_flight: ClientCounts,
    in_flight_max: u32,
    seen: AtomicU64,
}

impl Forwards {
    /// None yet.
    #[must_use]
    pub fn new(config: &ServiceConfig) -> Forwards {
        let limits = &config.limits;
        Forwards {
            rate: Limit::new("limits.forwards_per_second", limits.forwards_per_second, BURST_S),
            in_flight: ClientCounts::default(),
            in_flight_max: limits.forwards_in_flight,
            seen: AtomicU64::new(0),
        }
    }

    /// Counts a request of `client`. It is in flight until the result is dropped.
    ///
    /// # Errors
    /// The refusal, with the key of the limit.
    pub fn admit(&self, client: ClientKey) -> Result<Counted, RpcError> {
        if self.seen.fetch_add(1, Ordering::Relaxed).is_multiple_of(CLEAN_AFTER) {
            self.rate.clean();
        }
        let counted = self.in_flight.take(client, self.in_flight_max).ok_or(Refusal::ForwardsFull)?;
        self.rate.check(&client).map_err(|exceeded| {
            let data = json!({ "retryAfterMs": exceeded.retry_after_ms });
            RpcError::from(Refusal::ForwardsTooFast).with_data(&data)
        })?;
        Ok(counted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(host: u8) -> ClientKey {
        ClientKey::Address([127, 0, 0, host].into())
    }

    #[test]
    fn a_client_at_its_limit_in_flight_is_refused_and_another_is_not() {
        let forwards = Forwards::new(&ServiceConfig::default());
        let mut held: Vec<_> = (0..100).map(|_| forwards.admit(local(1)).unwrap()).collect();
        assert!(forwards.admit(local(1)).err().unwrap().message.contains("limits.forwards_in_flight"));
        assert!(forwards.admit(local(2)).is_ok());
        held.pop();
        assert!(forwards.admit(local(1)).is_ok());
    }

    #[test]
    fn a_client_that_replays_a_request_is_refused_and_another_is_not() {
        let forwards = Forwards::new(&ServiceConfig::default());
        let refused = (0..100_000).find_map(|_| forwards.admit(local(1)).err()).unwrap();
        assert!(refused.message.contains("limits.forwards_per_second") && refused.data.is_some());
        assert!(forwards.admit(local(2)).is_ok());
    }
}
