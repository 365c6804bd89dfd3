//! Consensus: the ledger replicated over peers.
//!
//! [`Replica`] is one node's part: it founds or joins the group, keeps the membership in line with the
//! ledger, and puts commands to the ledger from any node. Only this crate names openraft.
#![warn(clippy::expect_used)]

mod error;
mod files;
mod identity;
mod lease_expiry;
mod membership;
mod network;
mod replica;
#[cfg(test)]
mod replica_for_tests;
mod replica_inner;
mod routes;
mod status;
mod store;
mod timing;
#[cfg(test)]
mod timing_for_tests;
mod types;
mod view;
mod write;

pub use error::{AdminError, ProposeError, RaftError};
pub use files::replace_file;
pub use identity::{Init, NodeIdentity};
pub use replica::{Replica, ReplicaOptions};
pub use replica_inner::{Fatal, ReplicaHandle, ReplicaInner};
pub use status::{Formation, PeerStatus, ReplicaStatus, Role, StoreStatus};
pub use timing::Timing;
pub use types::COMMAND_BYTES_MAX;
pub use view::View;
pub use write::attempt::Committed;
