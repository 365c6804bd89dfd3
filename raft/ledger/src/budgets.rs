//! Shares of budgets: how much of the cluster's rates each node may use until its lease ends.
//!
//! A share is counted in millionths of the budget, so a budget can change without a new division. The sum of
//! all shares is at most the whole, and a node lets through only what its share allows. So all nodes together
//! stay within the budget, whatever the division is. Unlike connections, a share can be lowered at once: no
//! client has to leave for it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{BudgetName, NodeId};
use crate::ledger::Ledger;
use crate::limits::Budget;
use crate::share::Share;

/// The whole of a budget, in the unit of [`Fraction`].
pub const WHOLE: u32 = 1_000_000;

/// Name of the budget of all messages of clients.
pub const CLUSTER_BUDGET: &str = "cluster";

/// The most budgets: each node names all of them in each renewal.
pub const BUDGETS_MAX: usize = 64;

/// Divisor of [`WHOLE`]: this part of the rate is left to idle nodes together.
const IDLE_PART: u32 = 20;

/// Rate and burst, each in millionths of those of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Fraction {
    /// Messages in the long run.
    pub rate: u32,
    /// Messages at once after a pause.
    pub burst: u32,
}

impl Fraction {
    /// One fraction for both.
    #[must_use]
    pub const fn of(both: u32) -> Self {
        Self { rate: both, burst: both }
    }

    /// Combines two fractions number by number.
    #[must_use]
    pub fn with(self, other: Self, combine: impl Fn(u32, u32) -> u32) -> Self {
        Self { rate: combine(self.rate, other.rate), burst: combine(self.burst, other.burst) }
    }
}

/// The share that one node has of one budget. In JSON a list of its six numbers in this order: a log entry
/// has room for little, and a renewal names every budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(into = "[u32; 6]", from = "[u32; 6]")]
pub struct BudgetShare {
    /// Held until the lease ends.
    pub held: Fraction,
    /// Fraction of `held` that the node keeps after that.
    pub guaranteed: Fraction,
    /// Rate that its clients ask for, in millionths of the budget's. Guides the division, as do the wants of
    /// connections; no rule of safety reads it.
    pub want: u32,
    /// Messages that it let through in the last 10 s, for people.
    pub used: u32,
}

impl From<BudgetShare> for [u32; 6] {
    fn from(BudgetShare { held, guaranteed, want, used }: BudgetShare) -> Self {
        [held.rate, held.burst, guaranteed.rate, guaranteed.burst, want, used]
    }
}

impl From<[u32; 6]> for BudgetShare {
    fn from([rate, burst, guaranteed_rate, guaranteed_burst, want, used]: [u32; 6]) -> Self {
        let guaranteed = Fraction { rate: guaranteed_rate, burst: guaranteed_burst };
        Self { held: Fraction { rate, burst }, guaranteed, want, used }
    }
}

/// Facts that decide which share of a budget a node should have, but for its own demand.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Division {
    /// The budget. If there are several nodes, its burst is larger than their number: each of them needs one
    /// message of it.
    pub budget: Budget,
    /// Fraction that no other node holds.
    pub left: Fraction,
    /// Another node lacks at least this much of the rate that its clients ask for; 0 if none does.
    pub lack: u32,
    /// Fraction to divide: all but what nodes hold that are away.
    whole: Fraction,
    /// Wants of the other nodes.
    others: Vec<u32>,
}

impl Division {
    /// The share for a node whose clients ask for `want`: what it asks for, and an even share of the rest. If
    /// there is too little for all, those who ask for most get the same.
    #[must_use]
    pub fn budget_share(&self, want: u32) -> Fraction {
        let nodes = u32::try_from(self.others.len()).unwrap_or(u32::MAX).saturating_add(1);
        let floors = Fraction { rate: WHOLE / IDLE_PART / nodes, burst: WHOLE.div_ceil(self.budget.burst) };
        self.whole.with(floors, |whole, floor| fill(whole, floor, want, &self.others))
    }
}

/// Divides `whole` among wants of at least `floor`: the share of the node that wants `own`.
fn fill(whole: u32, floor: u32, own: u32, others: &[u32]) -> u32 {
    let own = own.max(floor);
    let mut wants: Vec<u32> = others.iter().map(|want| (*want).max(floor)).chain([own]).collect();
    wants.sort_unstable();
    let (mut left, mut nodes) = (whole, u32::try_from(wants.len()).unwrap_or(u32::MAX));
    for want in wants {
        if want > left / nodes {
            return own.min(left / nodes);
        }
        left -= want;
        nodes -= 1;
    }
    own + left / u32::try_from(others.len() + 1).unwrap_or(u32::MAX)
}

impl Ledger {
    fn named_budget(&self, name: &BudgetName) -> Option<Budget> {
        match name.as_str() {
            CLUSTER_BUDGET => Some(self.budget).filter(Budget::is_limited),
            _ => self.named_budgets.get(name).copied(),
        }
    }

    /// Every budget by name: that of all messages, if there is one, and those of upstreams.
    #[must_use]
    pub fn budgets(&self) -> BTreeMap<BudgetName, Budget> {
        let names = self.named_budgets.keys().cloned().chain(CLUSTER_BUDGET.parse());
        names.filter_map(|name| Some((name.clone(), self.named_budget(&name)?))).collect()
    }

    /// The facts that decide which share of the budget `name` a node gets; `None` if there is no such budget.
    #[must_use]
    pub fn division(&self, name: &BudgetName, node: NodeId) -> Option<Division> {
        let mut budget = self.named_budget(name)?;
        let nodes = self.shares.values().map(|share| share.nodes_expected);
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let nodes = nodes.fold(members, u32::max);
        budget.burst = budget.burst.max(if nodes > 1 { nodes + 1 } else { 1 });
        let mut division = Division {
            budget,
            left: Fraction::of(WHOLE),
            lack: 0,
            whole: Fraction::of(WHOLE),
            others: Vec::new(),
        };
        for (_, share) in self.shares.iter().filter(|(other, _)| **other != node) {
            let budget_share = share.budgets.get(name).copied().unwrap_or_default();
            division.left = division.left.with(budget_share.held, u32::saturating_sub);
            if share.orphan || share.away {
                division.whole = division.whole.with(budget_share.held, u32::saturating_sub);
            } else {
                division.others.push(budget_share.want);
                division.lack = division.lack.max(budget_share.want.saturating_sub(budget_share.held.rate));
            }
        }
        Some(division)
    }

    /// The shares of a node after its renewal: what it still holds, and what it lacks, as far as that is
    /// free. A share that it does not name any more is given back.
    pub(crate) fn renew_budgets(
        &self,
        node: NodeId,
        known: &Share,
        asked: &BTreeMap<BudgetName, BudgetShare>,
    ) -> BTreeMap<BudgetName, BudgetShare> {
        let renewed = asked.iter().take(BUDGETS_MAX).filter_map(|(name, asked)| {
            let division = self.division(name, node)?;
            let budget_share = known.budgets.get(name).copied().unwrap_or_default();
            let held = budget_share.held.with(asked.held, u32::min);
            let wanted = division.budget_share(asked.want).with(division.left, u32::min);
            let held = held.with(wanted, u32::max);
            let guaranteed = budget_share.guaranteed.with(asked.guaranteed, u32::min);
            let guaranteed = guaranteed.with(Fraction::of(self.guaranteed_fraction(node, known)), u32::max);
            Some((name.clone(), BudgetShare { held, guaranteed: guaranteed.with(held, u32::min), ..*asked }))
        });
        renewed.collect()
    }
}

/// The shares that a node keeps when its lease ends.
pub(crate) fn guaranteed(budgets: &BTreeMap<BudgetName, BudgetShare>) -> BTreeMap<BudgetName, BudgetShare> {
    let guaranteed =
        budgets.iter().filter(|(_, budget_share)| budget_share.guaranteed != Fraction::default());
    guaranteed
        .map(|(name, budget_share)| {
            (
                name.clone(),
                BudgetShare {
                    held: budget_share.guaranteed,
                    guaranteed: budget_share.guaranteed,
                    want: 0,
                    used: 0,
                },
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shares of nodes with these wants, of a whole of 100.
    fn divide(floor: u32, wants: &[u32]) -> Vec<u32> {
        let others = |at: usize| [&wants[..at], &wants[at + 1..]].concat();
        (0..wants.len()).map(|at| fill(100, floor, wants[at], &others(at))).collect()
    }

    #[test]
    fn a_budget_is_divided_by_demand() {
        assert_eq!(divide(1, &[0, 0, 0, 0]), [25, 25, 25, 25], "idle nodes have even shares");
        assert_eq!(divide(1, &[100, 100, 100, 100]), [25, 25, 25, 25]);
        assert_eq!(divide(1, &[100, 0, 0, 0]), [97, 1, 1, 1], "one node gets almost all");
        assert_eq!(divide(1, &[100, 80, 10, 0]), [44, 44, 10, 1], "those who ask for little get it");
        assert_eq!(divide(1, &[60, 20]), [70, 30], "what nobody asks for is divided evenly");
        for wants in [[100, 99, 3, 7], [50, 50, 1, 1], [33, 33, 33, 33]] {
            assert!(divide(2, &wants).iter().sum::<u32>() <= 100, "{wants:?}");
        }
    }
}
