//! Sections `budget` and `quota`: values with which the cluster is formed, beside `connections.global`.
//!
//! The ranges are those of the ledger, which would refuse to be founded with anything else.

use erlmcp_ledger::{GUARANTEED_PERCENT_MAX, LEASE_MS_MAX, LEASE_MS_MIN, RATE_MAX};

use super::key::section;

section! {
    /// Message rate of the whole cluster.
    Budget: Default = "budget";

    /// Messages that all clients together may send per second. 1000000000 means no limit. After a pause, a
    /// tenth of the number may come at once. The cluster takes this value when it is formed. To change it
    /// later, run `erlmcp-node budget set cluster`.
    messages_per_second: u32 = 1_000_000_000, 1..=RATE_MAX as i64, "messages";
}

section! {
    /// Division of the connection limit.
    Quota: Default = "quota";

    /// Time for which a node without contact to the cluster keeps the connections above its guaranteed share.
    /// Used only when the cluster is formed; later change it with `erlmcp-node quota set`.
    lease_ms: u64 = 30_000, LEASE_MS_MIN as i64..=LEASE_MS_MAX as i64, "milliseconds";
    /// Connections that a node keeps serving without contact to the cluster, in percent of its even share
    /// of `connections.global`. They stay reserved for a node that is lost until it is removed. Used only
    /// when the cluster is formed; later change it with `erlmcp-node quota set`.
    guaranteed_percent: u32 = 100, 0..=GUARANTEED_PERCENT_MAX as i64, "percent";
}
