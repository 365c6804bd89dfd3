//! The durable store of one node: its log, votes, applied state and snapshots, over sled.
//!
//! sled offers ordered trees and atomic batches, but no guarantee after a power loss. So this crate adds its
//! own `fdatasync`, checksums, a detector for lost tails, and plain snapshot files. It is the only crate that
//! uses sled. It is independent of Raft and has no async code. It must never start empty without an error.
#![warn(clippy::expect_used)]

mod check;
mod clock;
mod commit;
mod condition;
mod db;
#[cfg(test)]
mod durable_tests;
mod engine;
mod error;
mod faults;
mod files;
mod key;
mod lock;
mod log;
mod meta;
mod record;
mod recover;
mod snapshot;
mod space;
mod state;
mod store;
mod tip;

pub use condition::StoreHealth;
pub use db::{exists, quarantine};
pub use error::StorageError;
pub use faults::Faults;
pub use files::write_durably;
pub use key::{ENTRY_BYTES_MAX, META_BYTES_MAX, MetaKey, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX};
pub use log::LogBounds;
pub use snapshot::{SNAPSHOT_BYTES_MAX, StoredSnapshot};
pub use state::{StatePair, StateWrite};
pub use store::{Done, FsyncStats, Options, Store};
