//! Handlers of the admin requests under `/cluster`, one file for each resource.

pub(super) mod budget;
pub(super) mod nodes;
pub(super) mod quota;
