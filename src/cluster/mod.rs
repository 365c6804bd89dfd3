//! Tasks that connect this node to its cluster: its share of the quota, drain, and the exchange of metrics.

pub(crate) mod config_drift;
pub(crate) mod drain;
pub(crate) mod forwarding;
pub(crate) mod leader_log;
pub(crate) mod metrics_sync;
pub(crate) mod presence;
pub mod quota;
pub(crate) mod reconciler;
