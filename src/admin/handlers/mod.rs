//! Handlers of the admin requests under `/cluster`, one file for each resource.

pub(super) mod access;
pub(super) mod budget;
pub(super) mod keys;
pub(super) mod limits;
pub(super) mod nodes;
pub(super) mod quota;
pub(super) mod request;
pub(super) mod upstreams;
