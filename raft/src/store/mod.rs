//! Storage for openraft: the log, the vote and the state machine.

pub(crate) mod disk_full;
#[cfg(test)]
mod durability_tests;
pub(crate) mod log_store;
pub(crate) mod state_machine;
