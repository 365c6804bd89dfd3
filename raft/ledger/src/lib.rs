//! The ledger: the replicated truth, as a pure function.
//!
//! Every node applies the same commands in the same order and so holds the same state. To keep that true this
//! crate has no clock, no randomness, no I/O, no floats and no hash-ordered maps, and [`Ledger::apply`] is
//! total: any command in any state gives a receipt, never a panic.
#![warn(clippy::expect_used)]

mod access;
mod budgets;
mod command;
mod entries;
mod id;
pub mod invariants;
mod ledger;
mod limits;
mod members;
mod policy;
mod receipt;
mod share;
mod shares;
mod wire;

pub use access::{ApiKey, KEYS_MAX, ROLES_PART_BYTES_MAX, ROLES_PARTS_MAX, RolesFile, RolesPart};
pub use budgets::{BUDGETS_MAX, BudgetShare, CLUSTER_BUDGET, Division, Fraction, WHOLE};
pub use command::Command;
pub use id::{BUDGET_NAME_BYTES_MAX, BudgetName, IdError, Incarnation, NodeId};
pub use ledger::{Change, Ledger};
pub use limits::{
    BUDGET_NAMES_MAX, Budget, CONNECTIONS_MAX, DRIFT_PPM_MAX, GUARANTEED_PERCENT_MAX, LEASE_MS_MAX,
    LEASE_MS_MIN, Limits, MARGIN_MS_MAX, RATE_MAX,
};
pub use members::{MEMBERS_MAX, MemberClaim, MemberRecord};
pub use policy::{CHUNK_MAX, LITTLE_FREE};
pub use receipt::{Reason, Receipt};
pub use share::{
    Amount, Grant, Guarantee, Instance, LeaseId, Opening, RENEWALS_MAX, Renewal, Share, longer_lease,
};
pub use wire::{GUARANTEE_VERSION, LedgerError, PRESENCE_VERSION, VERSION};
