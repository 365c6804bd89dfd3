//! Commands about shares: opening, renewing, expiring, recalling.
//!
//! Five rules make it safe: a lease is replaced only if its process is known to be gone; a renewal counts
//! only in its lease and in order; a grant uses only free connections; a share ends only if it was not
//! renewed since its end was decided; and what a node keeps becomes less only when the node says so. The
//! policy chooses the size of grants, and no rule of safety depends on it. See docs/internals/quota.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::budgets;
use crate::id::{Incarnation, NodeId};
use crate::ledger::{Change, Ledger};
use crate::members::MemberRecord;
use crate::receipt::{Reason, Receipt};
use crate::share::{self, Amount, Grant, LeaseId, Opening, RENEWALS_MAX, Renewal, Share, longer_lease};
use crate::wire::value_to_json;

impl Ledger {
    /// The shares, by node.
    #[must_use]
    pub fn shares(&self) -> &BTreeMap<NodeId, Share> {
        &self.shares
    }

    /// The sum of all grants; above the limit only after the limit was lowered.
    #[must_use]
    pub fn granted(&self) -> u64 {
        self.shares.values().map(|share| u64::from(share.granted.connections)).sum()
    }

    /// Connections that are not granted to any node; 0 while more is granted than a lowered limit.
    #[must_use]
    pub fn free(&self) -> u32 {
        let free = u64::from(self.limits.connections).saturating_sub(self.granted());
        u32::try_from(free).unwrap_or(u32::MAX)
    }

    /// Whether more is granted than the limit.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.granted() > u64::from(self.limits.connections)
    }

    pub(crate) fn open(&mut self, index: u64, opening: &Opening) -> Result<(Receipt, Vec<Change>), Reason> {
        let Opening { node, incarnation, instance, attempt, previous_lease_id, guaranteed, .. } = *opening;
        let start = guaranteed.map_or(0, |guaranteed| guaranteed.start);
        let served = |of: u32| guaranteed.map_or(0, |guaranteed| of.min(guaranteed.connections));
        let mut carried = (0, 0);
        let Some(member) = self.members.get(&node) else {
            return Err(Reason::NotAMember { node });
        };
        if member.incarnation != incarnation {
            return Err(Reason::OtherIncarnation { node, known: member.incarnation });
        }
        if let Some(share) = self.shares.get(&node) {
            let is_own = !share.orphan && share.instance == instance;
            if is_own && share.attempt == attempt && share.seq == 0 {
                return Ok((Receipt::Granted(self.grant_of(share)), Vec::new()));
            }
            let is_late = share.instance == instance && attempt <= share.attempt
                || !share.orphan && start < share.start;
            // The requesting process asks again, or holds the lock of the directory in which the process of
            // that lease ran, so that process no longer exists.
            let is_proven =
                !share.orphan && (start > share.start || previous_lease_id == Some(share.lease_id));
            let is_empty = share.is_empty();
            if is_late || !(is_empty || is_proven || is_own) {
                return Err(Reason::Busy { node, lease_id: share.lease_id });
            }
            if !share.orphan {
                carried = (served(share.granted.connections), served(share.guaranteed));
            }
        }
        let share = Share {
            lease_id: index,
            incarnation,
            instance,
            attempt,
            seq: 0,
            granted: Amount::of_connections(carried.0),
            guaranteed: carried.1,
            start,
            away: false,
            in_use: Amount::default(),
            want: Amount::default(),
            budgets: BTreeMap::new(),
            ceiling: opening.ceiling,
            nodes_expected: opening.nodes_expected,
            renewed_at: index,
            lease_ms: self.limits.lease_ms,
            target: None,
            orphan: false,
        };
        let receipt = Receipt::Granted(self.grant_of(&share));
        Ok((receipt, vec![self.write_share(node, Some(share))]))
    }

    fn grant_of(&self, share: &Share) -> Grant {
        Grant {
            lease_id: share.lease_id,
            seq: share.seq,
            share: share.granted,
            guaranteed: share.guaranteed,
            budgets: share.budgets.clone(),
            target: share.target,
            lease_ms: self.limits.lease_ms,
        }
    }

    pub(crate) fn renew(
        &mut self,
        index: u64,
        renewals: &[Renewal],
    ) -> Result<(Receipt, Vec<Change>), Reason> {
        if renewals.len() > RENEWALS_MAX {
            return Err(Reason::Full {
                what: "renewals in one command".to_owned(),
                max: RENEWALS_MAX as u64,
            });
        }
        let mut written = BTreeSet::new();
        let mut responses = Vec::with_capacity(renewals.len());
        for renewal in renewals {
            let response = self.renew_one(index, renewal);
            if response.is_ok() {
                written.insert(renewal.node);
            }
            responses.push(response);
        }
        let changes = written.into_iter().map(|node| self.share_change(node)).collect();
        Ok((Receipt::Renewed(responses), changes))
    }

    fn renew_one(&mut self, index: u64, renewal: &Renewal) -> Result<Grant, Reason> {
        let node = renewal.node;
        let mut share = match self.shares.get(&node) {
            Some(share) if share.lease_id == renewal.lease_id && !share.orphan => share.clone(),
            other => {
                let lease_id = other.map_or(0, |share| share.lease_id);
                return Err(Reason::StaleLease { node, lease_id });
            }
        };
        if renewal.seq <= share.seq {
            return Err(Reason::StaleSeq { node, seq: share.seq });
        }
        let is_first = share.seq == 0;
        let has_released = renewal.held.connections < share.granted.connections;
        let held = share.granted.connections.min(renewal.held.connections);
        share.seq = renewal.seq;
        share.granted = Amount::of_connections(held);
        share.guaranteed = share
            .guaranteed
            .min(held)
            .min(renewal.guaranteed.map_or(u32::MAX, |guaranteed| guaranteed.connections));
        share.start = renewal.guaranteed.map_or(share.start, |guaranteed| guaranteed.start);
        share.away = false;
        share.in_use = renewal.in_use;
        share.want = renewal.want;
        share.budgets = self.renew_budgets(node, &share, &renewal.budgets);
        share.ceiling = renewal.ceiling;
        share.renewed_at = index;
        share.lease_ms = longer_lease(renewal.lease_ms, self.limits.lease_ms);
        let had_target = share.target.is_some();
        share.target = share.target.filter(|target| held > *target);
        // The release is in force before anything is added.
        self.insert_share(node, share.clone());
        let is_draining = self.members.get(&node).is_none_or(|member| member.draining);
        if !had_target && !is_draining {
            let added = if is_first {
                self.first_grant(&share)
            } else {
                self.increase(node, &share).max(if has_released { 0 } else { self.top_up(&share) })
            };
            share.granted = Amount::of_connections(held.saturating_add(added));
        }
        if renewal.guaranteed.is_some() {
            share.guaranteed =
                share.guaranteed.max(self.guaranteed(node, &share).min(share.granted.connections));
        }
        let grant = self.grant_of(&share);
        self.insert_share(node, share);
        Ok(grant)
    }

    pub(crate) fn expire(
        &mut self,
        node: NodeId,
        lease_id: LeaseId,
        renewed_at: u64,
    ) -> Result<Vec<Change>, Reason> {
        match self.shares.get(&node) {
            Some(share) if share.lease_id == lease_id && share.renewed_at == renewed_at => {
                // A process that does not report its start keeps nothing, and opens another lease.
                let is_over = share.orphan || share.start == 0;
                let left = (!is_over).then(|| Share {
                    granted: Amount::of_connections(share.guaranteed),
                    away: true,
                    budgets: budgets::guaranteed(&share.budgets),
                    target: None,
                    ..share.clone()
                });
                Ok(vec![self.write_share(node, left)])
            }
            Some(share) if share.lease_id == lease_id => {
                Err(Reason::Renewed { node, renewed_at: share.renewed_at })
            }
            other => Err(Reason::StaleLease { node, lease_id: other.map_or(0, |share| share.lease_id) }),
        }
    }

    pub(crate) fn set_targets(&mut self, targets: &BTreeMap<NodeId, Option<u32>>) -> Vec<Change> {
        let is_over = self.is_over();
        let mut changes = Vec::new();
        for (node, target) in targets {
            let share = self.shares.get(node).filter(|share| !share.orphan && !share.away);
            let Some(share) = share else { continue };
            let target = target.filter(|target| *target < share.granted.connections);
            // While more is granted than the limit, every share keeps its target.
            if target == share.target || target.is_none() && is_over {
                continue;
            }
            let share = Share { target, ..share.clone() };
            changes.push(self.write_share(*node, Some(share)));
        }
        changes
    }

    /// Ends the share of a member that is removed, or makes it an orphan.
    ///
    /// # Errors
    /// [`Reason::ShareHeld`] if its process may serve for ever.
    pub(crate) fn release_member(&mut self, node: NodeId, is_gone: bool) -> Result<Option<Change>, Reason> {
        let Some(share) = self.shares.get(&node).filter(|share| !share.orphan) else {
            return Ok(None);
        };
        let connections = share.granted.connections;
        let (is_empty, is_lasting) = (share.is_empty(), share.is_lasting());
        if is_empty || is_lasting && is_gone {
            return Ok(Some(self.write_share(node, None)));
        }
        if is_lasting {
            return Err(Reason::ShareHeld { node, connections });
        }
        let share = Share { orphan: true, target: None, ..share.clone() };
        Ok(Some(self.write_share(node, Some(share))))
    }

    /// Connections reserved for nodes that are away. They cannot be asked to give any back.
    #[must_use]
    pub fn guaranteed_away(&self) -> u64 {
        let away = self.shares.values().filter(|share| share.away);
        away.map(|share| u64::from(share.granted.connections)).sum()
    }

    /// Gives every share a target while more is granted than the limit, and takes the targets back when that
    /// is over. Nodes that are away have none: the others leave room for what these keep. `was_over` is how
    /// it stood before this command.
    pub(crate) fn retarget(&mut self, was_over: bool, changes: &mut Vec<Change>) {
        let is_over = self.is_over();
        if !is_over && !was_over {
            return;
        }
        let away = self.guaranteed_away();
        let limit = u64::from(self.limits.connections).saturating_sub(away);
        let sum = self.granted().saturating_sub(away).max(1);
        let target_of = |share: &Share| {
            if !is_over || share.orphan || share.away || share.granted.connections == 0 {
                return None;
            }
            // Both factors have at most 30 bits. Below the share, as the limit is below the sum.
            let budget_share = u64::from(share.granted.connections) * limit / sum;
            let budget_share = u32::try_from(budget_share).unwrap_or(u32::MAX);
            // What others give back raises the share: a target is lowered only for a node that went away, or
            // a limit that was lowered again.
            Some(share.target.map_or(budget_share, |target| target.min(budget_share)))
        };
        let shares = self.shares.iter().map(|(node, share)| (*node, target_of(share), share));
        let moved = shares.filter(|(_, target, share)| *target != share.target);
        let moved = moved.map(|(node, target, share)| (node, Share { target, ..share.clone() }));
        for (node, share) in moved.collect::<Vec<_>>() {
            changes.push(self.write_share(node, Some(share)));
        }
    }

    fn insert_share(&mut self, node: NodeId, share: Share) {
        Arc::make_mut(&mut self.shares).insert(node, share);
    }

    fn share_change(&self, node: NodeId) -> Change {
        Change { key: share::key(node), value: self.shares.get(&node).map(value_to_json) }
    }

    fn write_share(&mut self, node: NodeId, share: Option<Share>) -> Change {
        match share {
            Some(share) => self.insert_share(node, share),
            None => drop(Arc::make_mut(&mut self.shares).remove(&node)),
        }
        self.share_change(node)
    }

    /// Whether a live share is of the member on record.
    pub(crate) fn is_of_its_member(&self, node: NodeId, share: &Share) -> bool {
        let incarnation = |member: &MemberRecord| -> Incarnation { member.incarnation };
        share.orphan || self.members.get(&node).map(incarnation) == Some(share.incarnation)
    }
}
