//! A budget of the cluster, as messages on this node use it.

use erlmcp_ledger::CLUSTER_BUDGET;

use super::Gate;
use crate::api::UPSTREAM_BUDGET;
use crate::auth::Principal;

/// One budget. Without a cluster nothing is limited by it.
#[derive(Clone, Default)]
pub struct SharedBudget(Option<(Gate, String)>);

impl SharedBudget {
    /// The budget of requests to this upstream. `gate` has the node's share of it.
    #[must_use]
    pub fn of_upstream(gate: &Gate, upstream: &str) -> SharedBudget {
        SharedBudget(Some((gate.clone(), format!("{UPSTREAM_BUDGET}{upstream}"))))
    }

    /// The budget of all messages of clients.
    #[must_use]
    pub fn of_cluster(gate: &Gate) -> SharedBudget {
        SharedBudget(Some((gate.clone(), CLUSTER_BUDGET.to_owned())))
    }

    /// Counts a message.
    ///
    /// # Errors
    /// Milliseconds until the next one is allowed.
    pub fn take(&self) -> Result<(), u64> {
        self.0.as_ref().map_or(Ok(()), |(gate, name)| gate.take(name))
    }

    /// Counts a message against the budget that has the name of `principal`, in the cluster of this one.
    ///
    /// # Errors
    /// Milliseconds until the next one is allowed.
    pub fn take_of(&self, principal: &Principal) -> Result<(), u64> {
        let gate = self.0.as_ref().filter(|_| !principal.is_anonymous());
        gate.map_or(Ok(()), |(gate, _)| gate.take(principal.name()))
    }
}
