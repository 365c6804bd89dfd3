//! The write path: a command is proposed on any node, forwarded to the leader, and committed.

pub(crate) mod attempt;
pub(crate) mod forward;
pub(crate) mod propose;
pub(crate) mod renewals;
