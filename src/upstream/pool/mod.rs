//! Connections to one upstream: those that clients share, and those of single sessions.

pub(super) mod connections;
pub(super) mod processes;
pub(super) mod sessions;
pub(super) mod single_call;
pub(super) mod subscriptions;
