//! Invariants: conditions that hold in every state that the ledger can reach.
//!
//! They are functions, so that property tests, simulations and `debug_assert` in `apply` check the same
//! conditions. An invariant never changes anything.

use std::collections::BTreeMap;

use crate::budgets::{Fraction, WHOLE};
use crate::command::Command;
use crate::id::BudgetName;
use crate::ledger::{Change, Ledger};
use crate::receipt::Receipt;
use crate::share::Share;

/// The first invariant that `ledger` breaks, as text; `None` if all hold.
#[must_use]
pub fn broken(ledger: &Ledger) -> Option<&'static str> {
    if !named_budgets_stay_within_the_cluster(ledger) {
        return Some("a named budget's number is above the cluster's");
    }
    if !a_founded_group_has_members(ledger) {
        return Some("members and founding disagree");
    }
    if !numbers_are_in_range(ledger) {
        return Some("a number is out of its range");
    }
    if !shares_are_in_order(ledger) {
        return Some("a share has no member, no target above the limit, or numbers that do not fit");
    }
    if !budgets_are_divided(ledger) {
        return Some("the shares of a budget are more than the whole");
    }
    None
}

/// No named budget's slots are above the cluster's.
#[must_use]
pub fn named_budgets_stay_within_the_cluster(ledger: &Ledger) -> bool {
    ledger.named_limits().values().all(|slots| *slots <= ledger.limits().connections)
}

/// A formed cluster has at least one member; a cluster that is not formed has none.
#[must_use]
pub fn a_founded_group_has_members(ledger: &Ledger) -> bool {
    ledger.cluster_id().is_some() != ledger.members().is_empty()
}

/// Limits, rates and member addresses are within their ranges.
#[must_use]
pub fn numbers_are_in_range(ledger: &Ledger) -> bool {
    ledger.limits().problem().is_none()
        && ledger.budget().problem().is_none()
        && ledger.members().iter().all(|(node, member)| *node > 0 && !member.peer_address.is_empty())
}

/// Shares are of members or orphans, and while more is granted than the limit every share has a target.
#[must_use]
pub fn shares_are_in_order(ledger: &Ledger) -> bool {
    let is_over = ledger.is_over();
    ledger.shares().iter().all(|(node, share)| {
        let is_recalled =
            share.orphan || share.away || share.granted.connections == 0 || share.target.is_some();
        let keeps_its_own =
            share.guaranteed <= share.granted.connections && (!share.orphan || share.guaranteed == 0);
        let is_below = share.target.is_none_or(|target| target < share.granted.connections);
        ledger.is_of_its_member(*node, share)
            && (is_recalled || !is_over)
            && keeps_its_own
            && is_below
            && share.lease_id <= share.renewed_at
    })
}

/// The shares of each budget are at most the whole, and nodes keep no more than they hold.
#[must_use]
pub fn budgets_are_divided(ledger: &Ledger) -> bool {
    let mut sums: BTreeMap<&BudgetName, Fraction> = BTreeMap::new();
    let budget_shares = ledger.shares().values().flat_map(|share| &share.budgets);
    let is_guarantee_held = budget_shares.clone().all(|(_, budget_share)| {
        budget_share.guaranteed.with(budget_share.held, u32::min) == budget_share.guaranteed
    });
    for (name, budget_share) in budget_shares {
        let sum = sums.entry(name).or_default();
        *sum = sum.with(budget_share.held, u32::saturating_add);
    }
    is_guarantee_held && sums.values().all(|sum| sum.rate.max(sum.burst) <= WHOLE)
}

/// The sum of all grants is within the limit, or has not grown from `was_granted` while a lowered limit takes
/// effect.
#[must_use]
pub fn sum_is_lawful(was_granted: u64, after: &Ledger) -> bool {
    after.granted() <= u64::from(after.limits().connections).max(was_granted)
}

/// Leases, starts and renewal numbers only grow; only a renewal raises a grant; and what a node keeps
/// becomes less only when the node reports it.
#[must_use]
pub fn shares_step_is_lawful(before: &Ledger, command: &Command, after: &Ledger) -> bool {
    let of_before = |node| before.shares().get(node);
    let is_expired =
        |new: &Share| matches!(command, Command::Expire { .. }) && new.granted.connections == new.guaranteed;
    sum_is_lawful(before.granted(), after)
        && after.shares().iter().all(|(node, new)| {
            let Some(old) = of_before(node) else {
                return matches!(command, Command::Open(_)) && new.granted.connections == 0;
            };
            let is_renewed = matches!(command, Command::Renew { .. }) && new.seq > old.seq;
            if new.lease_id == old.lease_id {
                new.instance == old.instance
                    && (new.orphan || !old.orphan)
                    && (is_renewed || new.renewed_at == old.renewed_at && new.seq == old.seq)
                    && (is_renewed || new.guaranteed == old.guaranteed)
                    && (is_renewed || new.granted.connections == old.granted.connections || is_expired(new))
                    && (is_renewed || new.budgets == old.budgets || is_expired(new))
            } else {
                new.lease_id > old.lease_id.max(old.renewed_at)
                    && matches!(command, Command::Open(_))
                    && new.granted.connections <= old.granted.connections
                    && (old.orphan || new.start >= old.start)
            }
        })
}

/// Checks one step from `before` to `after` by `command`: a refusal changes nothing; a member is removed only
/// if it was drained or declared dead; and a member never changes its incarnation in place.
#[must_use]
pub fn step_is_lawful(before: &Ledger, command: &Command, receipt: &Receipt, after: &Ledger) -> bool {
    if matches!(receipt, Receipt::Refused(_)) {
        return before == after;
    }
    let members = before.members().iter().all(|(node, old)| match after.members().get(node) {
        Some(new) => new.incarnation == old.incarnation && new.joined_at == old.joined_at,
        None => match command {
            Command::RemoveMember { node: gone, incarnation, dead, .. } => {
                let is_meant = incarnation.is_none_or(|incarnation| incarnation == old.incarnation);
                gone == node && is_meant && (*dead || old.draining)
            }
            _ => false,
        },
    });
    members && shares_step_is_lawful(before, command, after)
}

/// The changes of a step, written over the keys of `before`, give the keys of `after`.
#[must_use]
pub fn changes_tell_the_step(before: &Ledger, changes: &[Change], after: &Ledger) -> bool {
    let mut keys = before.entries();
    for change in changes {
        match &change.value {
            Some(value) => keys.insert(change.key.clone(), value.clone()),
            None => keys.remove(&change.key),
        };
    }
    keys == after.entries()
}
