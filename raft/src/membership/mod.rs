//! Membership: joining, voters and learners, elections, leadership transfer and removal.

pub(crate) mod admin;
pub(crate) mod elect;
#[cfg(test)]
mod impersonation_tests;
pub(crate) mod join;
pub(crate) mod reconciler;
pub(crate) mod transfer_leader;
pub(crate) mod voters;
