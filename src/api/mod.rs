//! Responses of a node under `/cluster/...`, and the admin requests that it takes there: one set of types for
//! both ends.
//!
//! The node writes these types, the command line reads them. Fields may be missing or unknown, so that the
//! command line works with nodes one version older or newer. A metric is an `Option`: `None` means that the
//! other side did not send it, which differs from 0. Each part formats itself as a line for people; a part
//! without data is an empty line. Independent of sockets and of the node.

mod access;
mod budget;
mod certificate;
mod limits;
mod members;
mod metrics;
mod nodes;
mod quota;
mod requests;
mod since;
mod states;
mod status;
#[cfg(test)]
mod tests;
mod upstreams;

pub use access::{
    AccessSummary, AddKey, AppliedRoles, ApplyRoles, Explain, Explanation, KeyEntry, KeyList, RemoveKey,
    RightsChange, RolesReport,
};
pub use budget::{BudgetEntry, BudgetNode, BudgetReport, Rate, SetBudget, TIME_UNITS, UPSTREAM_BUDGET};
pub use certificate::CertificateEnd;
pub use erlmcp_peer::{LinkReport as Link, TurnedAway as PeerPort};
pub use erlmcp_raft::StoreStatus as Store;
pub use limits::{BlockedAddress, LimitsReport, RefusedAddress, Unblock};
pub use members::{Load, Member, MemberReport, Members};
pub use metrics::{Connections, Latency, Quota, Serving, Throughput};
pub use nodes::{InCluster, MetricValues, NodeMetrics, Sums, WithNodes};
pub use quota::{NodeShare, QuotaChange, QuotaReport, SetQuota};
pub use requests::{
    Drain, Drained, ErrorBody, ErrorText, Reload, Reloaded, Remove, Removed, Transfer, Transferred,
};
pub use states::{Health, MemberRole, State};
pub use status::{ClusterSummary, NodeCounts, NodeSummary, Status};
pub use upstreams::{HealthState, Tool, Upstream, UpstreamCounts};
