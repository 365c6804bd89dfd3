//! The report on the connection limit: each share in the ledger, and why a node does not get more.
//!
//! Pure. Times that only a clock knows, such as the time since a renewal, are passed in by node and may be
//! missing.

use std::collections::{BTreeMap, BTreeSet};

use erlmcp_ledger::{Ledger, Share};
use erlmcp_quota::grace_ms;

use crate::api::{NodeShare, Quota, QuotaReport};

/// The report; `renewed_ago_ms` is by node, as far as this process has seen renewals.
pub(super) fn report(ledger: &Ledger, renewed_ago_ms: &BTreeMap<u64, u64>) -> QuotaReport {
    let (limits, shares) = (ledger.limits(), ledger.shares());
    let nodes: BTreeSet<u64> = ledger.members().keys().chain(shares.keys()).copied().collect();
    let of_node = |node: u64| NodeShare {
        node,
        name: ledger.members().get(&node).map(|member| member.name.clone()).filter(|name| !name.is_empty()),
        share_state: state(ledger, node).to_owned(),
        ..shares.get(&node).map_or_else(no_share, |share| {
            let ago_ms = renewed_ago_ms.get(&node).copied();
            row(ledger, node, share, ago_ms)
        })
    };
    QuotaReport {
        limits: Quota { connections: Some(limits.connections.into()) },
        lease_ms: Some(limits.lease_ms.into()),
        guaranteed_percent: Some(limits.guaranteed_percent.into()),
        granted: Some(ledger.granted()),
        free: Some(ledger.free().into()),
        in_use: Some(in_use(ledger)),
        is_over: Some(ledger.is_over()),
        nodes: nodes.into_iter().map(of_node).collect(),
    }
}

/// Connections in use, as of each node's last renewal.
pub(super) fn in_use(ledger: &Ledger) -> u64 {
    ledger.shares().values().map(|share| u64::from(share.in_use.connections)).sum()
}

fn no_share() -> NodeShare {
    NodeShare {
        granted: Some(0),
        guaranteed: Some(0),
        in_use: Some(0),
        wanted: Some(0),
        ..NodeShare::default()
    }
}

fn row(ledger: &Ledger, node: u64, share: &Share, renewed_ago_ms: Option<u64>) -> NodeShare {
    let grace = grace_ms(ledger.limits(), share.lease_ms);
    NodeShare {
        granted: Some(share.granted.connections.into()),
        guaranteed: Some(share.guaranteed.into()),
        in_use: Some(share.in_use.connections.into()),
        wanted: Some(share.want.connections.into()),
        ceiling: Some(share.ceiling.into()),
        target: share.target.map(u64::from),
        lease_ms: Some(share.lease_ms.into()),
        renewed_ago_ms,
        expires_in_ms: grace
            .zip(renewed_ago_ms)
            .filter(|_| !share.away)
            .map(|(grace, ago)| grace.saturating_sub(ago)),
        reason: reason(ledger, node, share),
        ..NodeShare::default()
    }
}

fn state(ledger: &Ledger, node: u64) -> &'static str {
    let is_draining = ledger.members().get(&node).is_some_and(|member| member.draining);
    match ledger.shares().get(&node) {
        Some(share) if share.orphan => "orphan",
        Some(share) if share.away => "away",
        _ if is_draining => "draining",
        Some(_) => "live",
        None => "none",
    }
}

/// The reason why the next renewal of the node will not be granted more, although it wants more.
fn reason(ledger: &Ledger, node: u64, share: &Share) -> Option<String> {
    let granted = share.granted.connections;
    if share.orphan || share.away || share.want.connections <= granted {
        return None;
    }
    let words = if state(ledger, node) == "draining" {
        "it is drained"
    } else if ledger.unmet(node, share) == 0 {
        "its own limit is reached (connections.per_node, or open files)"
    } else if ledger.is_over() {
        "the limit was lowered below what is granted"
    } else if let Some(target) = share.target {
        return Some(format!("it must first come down to {target}"));
    } else if ledger.free() == 0 {
        "the limit is used up"
    } else if granted >= ledger.fair_share(share) && ledger.reserved(node) >= ledger.free() {
        "other nodes that have less are served first"
    } else {
        return None;
    };
    Some(words.to_owned())
}

#[cfg(test)]
#[path = "quota_report_tests.rs"]
mod tests;
