//! Memory that the node holds for clients. Every byte is charged to one client, from the first byte read
//! until it is dropped. Sessions keep their own accounts, see `session`.

mod budget;
mod eviction;

pub use budget::{Charge, MemoryBudget, Rank};
pub use eviction::{Evict, Eviction};

use crate::config::ServiceConfig;

/// The budgets of one node; a clone is the same.
#[derive(Clone, Debug)]
pub struct ClientMemory {
    /// Messages that are arriving, waiting or being served: `http.bodies_bytes_max`.
    pub requests: MemoryBudget,
    /// Output that clients have not read: `http.responses_bytes_max`.
    pub responses: MemoryBudget,
    /// `subscriptions/listen` streams: `session.listen_bytes_max`.
    pub listeners: MemoryBudget,
}

impl ClientMemory {
    /// Empty budgets of the sizes in `config`.
    #[must_use]
    pub fn new(config: &ServiceConfig) -> ClientMemory {
        ClientMemory {
            requests: MemoryBudget::new("http.bodies_bytes_max", config.http.bodies_bytes_max),
            responses: MemoryBudget::new("http.responses_bytes_max", config.http.responses_bytes_max),
            listeners: MemoryBudget::new("session.listen_bytes_max", config.session.listen_bytes_max),
        }
    }
}
