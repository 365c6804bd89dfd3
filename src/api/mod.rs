//! Answers of a node under `/cluster/...`, and the orders that it takes there: one set of types for both
//! ends.
//!
//! The node writes these types, the command line reads them. Fields may be missing or unknown, so that the
//! command line works with nodes one version older or newer. A figure is an `Option`: `None` means that the
//! other side did not send it, which differs from 0. Each part formats itself as a line for people; a part
//! without data is an empty line. Independent of sockets and of the node.

mod budget;
mod figures;
mod limits;
mod members;
pub mod nodes;
mod orders;
mod quota;
mod since;
mod status;
#[cfg(test)]
mod tests;
mod upstreams;
mod words;

pub use budget::{BudgetEntry, BudgetNode, BudgetReport, Rate, SetBudget, UPSTREAM_BUDGET};
pub use erlmcp_peer::TurnedAway as PeerPort;
pub use erlmcp_raft::StoreStatus as Store;
pub use figures::{Connections, Latency, Quota, Serving, Throughput};
pub use limits::{BlockedAddress, LimitsReport, RefusedAddress, Unblock};
pub use members::{Member, Members};
pub use nodes::{Figures, InCluster, NodeFigures, Sums, WithNodes};
pub use orders::{
    Complaint, ComplaintText, Drain, Drained, Reload, Reloaded, Remove, Removed, Transfer, Transferred,
};
pub use quota::{NodeShare, QuotaChange, QuotaReport, SetQuota};
pub use status::{ClusterPart, NodePart, Status};
pub use upstreams::{HealthState, Upstream, UpstreamCounts};
pub use words::{Health, Standing, State};
