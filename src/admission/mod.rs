//! Admission: which connections and messages this node lets in. It spends the node's share of the cluster's
//! limit, and never waits.

mod budgets;
mod client_counts;
pub mod drain;
mod gate;
mod offenders;
mod rate;

pub use budgets::SharedBudget;
pub use client_counts::{ClientCounts, Counted};
pub use gate::{Gate, Slot, Turn, Use};
pub use rate::{AcceptRate, ClientRates, CurrentRates, TooFast, TurnedAway};
