//! Budgets on one node: what its shares of them let through, and how much of each it needs.
//!
//! Each budget has a bucket of messages. It fills by the node's share of the rate, up to its share of the
//! burst, and each message takes one out. A bucket begins empty, and a larger share puts nothing into it:
//! otherwise all nodes together would exceed the budget whenever shares move. As with connections, a share
//! becomes smaller before the request that says so is sent, and larger with the response.

use std::collections::BTreeMap;

use erlmcp_ledger::{Budget, BudgetName, BudgetShare, CLUSTER_BUDGET, Division, Fraction, WHOLE};

/// One message in a bucket: small enough a unit for one message a day.
const MESSAGE: u128 = 1_000_000_000_000_000;

/// Time between two looks at whether shares should move, while there are messages; in milliseconds.
const LOOK_MS: u64 = 100;

/// A share is moved between two renewals only if it changes by more than this.
const GRAIN: u32 = WHOLE / 20;

/// The shortest and the longest time over which the demand is measured, in milliseconds.
const DEMAND_MS: (u64, u64) = (500, 60_000);

/// Time over which used messages are counted, in milliseconds.
const USED_MS: u64 = 10_000;

/// Time after which a client should try again if the node has no share yet, in milliseconds.
const NO_PART_MS: u64 = 1_000;

/// Every budget of the cluster, as far as this node uses it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Budgets {
    /// The ledger was read since the start.
    is_known: bool,
    by_name: BTreeMap<BudgetName, Spending>,
    /// When to look next at whether shares should move; `u64::MAX` is not before the next message.
    look_ms: u64,
}

/// One budget on this node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Spending {
    division: Division,
    budget_share: BudgetShare,
    /// Fraction that the next renewal keeps of it.
    keep: Fraction,
    /// Content of the bucket at `filled_ms`, what a millisecond adds to it, and the most that it holds, in
    /// the unit of [`MESSAGE`].
    content: u128,
    speed: u128,
    most: u128,
    filled_ms: u64,
    /// Messages that came, let through or not.
    asked: Recent,
    used: Recent,
}

impl Budgets {
    /// Whether a message has to be counted.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        !self.is_known || !self.by_name.is_empty()
    }

    /// Takes over the budgets of the ledger.
    pub fn follow(&mut self, now_ms: u64, divisions: BTreeMap<BudgetName, Division>) {
        self.is_known = true;
        self.by_name.retain(|name, _| divisions.contains_key(name));
        for (name, division) in divisions {
            match self.by_name.get_mut(&name) {
                Some(spending) => {
                    spending.fill(now_ms);
                    if spending.division.budget != division.budget {
                        spending.asked = Recent::new(demand_ms(&division.budget));
                    }
                    spending.division = division;
                    spending.resize();
                }
                None => {
                    let mut spending = Spending::new(now_ms, division);
                    if name.as_str() == CLUSTER_BUDGET {
                        // A node that starts without contact to the cluster must serve its clients.
                        spending.budget_share.held = spending.division.budget_share(0);
                        spending.resize();
                    }
                    self.by_name.insert(name, spending);
                }
            }
        }
        self.look_ms = now_ms;
    }

    /// Lets a message through, or tells how long to wait, in milliseconds.
    pub(crate) fn take(&mut self, now_ms: u64, name: &str) -> Result<(), u64> {
        if !self.is_known {
            return Err(NO_PART_MS);
        }
        let Some(spending) = self.by_name.get_mut(name) else { return Ok(()) };
        self.look_ms = self.look_ms.min(now_ms + LOOK_MS);
        spending.take(now_ms)
    }

    /// Chooses what the next renewal keeps of each share, and what it asks for.
    pub(crate) fn choose(&mut self, now_ms: u64) {
        for spending in self.by_name.values_mut() {
            let want = spending.want(now_ms);
            (spending.keep, spending.budget_share.want) = (spending.division.budget_share(want), want);
        }
        self.plan_look(now_ms);
    }

    /// Sets that choice for one budget; `want` is in millionths of its rate.
    pub fn set_wish(&mut self, name: &str, keep: Fraction, want: u32) {
        if let Some(spending) = self.by_name.get_mut(name) {
            (spending.keep, spending.budget_share.want) = (keep, want);
        }
    }

    /// Lowers each share to what is to be kept; the shares for a renewal.
    pub(crate) fn renew(&mut self, now_ms: u64) -> BTreeMap<BudgetName, BudgetShare> {
        let renewed = self.by_name.iter_mut().map(|(name, spending)| (name.clone(), spending.renew(now_ms)));
        renewed.collect()
    }

    /// Takes over the shares that were granted.
    pub(crate) fn grant(&mut self, now_ms: u64, granted: &BTreeMap<BudgetName, BudgetShare>) {
        for (name, spending) in &mut self.by_name {
            let BudgetShare { held, guaranteed, .. } = granted.get(name).copied().unwrap_or_default();
            spending.change(now_ms, held, guaranteed);
        }
    }

    /// The lease has ended at `end_ms`: what was kept is left.
    pub(crate) fn fall(&mut self, end_ms: u64) {
        for spending in self.by_name.values_mut() {
            spending.change(end_ms, spending.budget_share.guaranteed, spending.budget_share.guaranteed);
        }
    }

    /// Keeps nothing beyond the lease.
    pub(crate) fn keep_nothing(&mut self) {
        for spending in self.by_name.values_mut() {
            spending.budget_share.guaranteed = Fraction::default();
        }
    }

    /// The shares are another process's now.
    pub(crate) fn end(&mut self) {
        for spending in self.by_name.values_mut() {
            spending.budget_share = BudgetShare::default();
            spending.resize();
        }
        self.look_ms = u64::MAX;
    }

    /// When [`Budgets::is_due`] should be asked.
    pub(crate) fn look_ms(&self) -> u64 {
        self.look_ms
    }

    /// Whether a renewal before its time would help: this node lacks something that is free or that others do
    /// not know of, or it has what another one lacks.
    pub(crate) fn is_due(&mut self, now_ms: u64) -> bool {
        if now_ms < self.look_ms {
            return false;
        }
        self.plan_look(now_ms);
        self.by_name.values().any(|spending| spending.is_due(now_ms))
    }

    /// While no messages come, the next look is at the next one, or when the ledger changes.
    fn plan_look(&mut self, now_ms: u64) {
        let is_busy = self.by_name.values().any(|spending| spending.asked.sum(now_ms) > 0);
        self.look_ms = if is_busy { now_ms + LOOK_MS } else { u64::MAX };
    }

    /// The share that this node has of a budget, and its use.
    #[must_use]
    pub fn budget_share(&self, name: &str) -> Option<BudgetShare> {
        self.by_name.get(name).map(|spending| spending.budget_share)
    }
}

impl Spending {
    fn new(now_ms: u64, division: Division) -> Self {
        Self {
            asked: Recent::new(demand_ms(&division.budget)),
            used: Recent::new(USED_MS),
            division,
            budget_share: BudgetShare::default(),
            keep: Fraction::default(),
            content: 0,
            speed: 0,
            most: 0,
            filled_ms: now_ms,
        }
    }

    /// Messages in a millisecond with this fraction of the rate, in the unit of [`MESSAGE`].
    fn speed_of(&self, rate: u32) -> u128 {
        let budget = &self.division.budget;
        // MESSAGE / WHOLE / 1000 ms
        u128::from(budget.messages_per_second) * u128::from(rate) * 1_000_000 / u128::from(budget.per_s)
    }

    /// Fills the bucket up to `now_ms`.
    fn fill(&mut self, now_ms: u64) {
        let passed_ms = now_ms.saturating_sub(self.filled_ms);
        self.filled_ms = self.filled_ms.max(now_ms);
        self.content = (self.content + u128::from(passed_ms) * self.speed).min(self.most);
    }

    /// Fits the bucket to the share, and takes out what it holds no more.
    fn resize(&mut self) {
        let burst = u128::from(self.division.budget.burst) * u128::from(self.budget_share.held.burst);
        self.most = burst / u128::from(WHOLE) * MESSAGE;
        self.speed = self.speed_of(self.budget_share.held.rate);
        self.content = self.content.min(self.most);
    }

    fn change(&mut self, now_ms: u64, held: Fraction, guaranteed: Fraction) {
        self.fill(now_ms);
        (self.budget_share.held, self.budget_share.guaranteed) = (held, guaranteed);
        self.resize();
    }

    fn take(&mut self, now_ms: u64) -> Result<(), u64> {
        self.fill(now_ms);
        self.asked.count(now_ms);
        if let Some(left) = self.content.checked_sub(MESSAGE) {
            self.content = left;
            self.used.count(now_ms);
            return Ok(());
        }
        // The share may grow before that.
        let rate = self.budget_share.held.rate.max(self.division.budget_share(self.want(now_ms)).rate);
        let wait_ms = (MESSAGE - self.content).div_ceil(self.speed_of(rate).max(1));
        Err(if self.budget_share.held.rate == 0 {
            NO_PART_MS
        } else {
            u64::try_from(wait_ms).unwrap_or(u64::MAX)
        })
    }

    /// The rate that clients ask for and a quarter more, in millionths of the budget's.
    fn want(&self, now_ms: u64) -> u32 {
        let budget = &self.division.budget;
        let asked = u128::from(self.asked.sum(now_ms)) * u128::from(budget.per_s) * 1_000 * u128::from(WHOLE);
        let all = u128::from(self.asked.window_ms) * u128::from(budget.messages_per_second);
        u32::try_from(asked * 5 / 4 / all.max(1)).unwrap_or(WHOLE).min(WHOLE)
    }

    fn renew(&mut self, now_ms: u64) -> BudgetShare {
        let held = self.budget_share.held.with(self.keep, u32::min);
        let guaranteed = self.budget_share.guaranteed.with(held, u32::min);
        self.change(now_ms, held, guaranteed);
        self.budget_share.used = u32::try_from(self.used.sum(now_ms)).unwrap_or(u32::MAX);
        self.budget_share
    }

    fn is_due(&self, now_ms: u64) -> bool {
        let (held, want) = (self.budget_share.held.rate, self.want(now_ms));
        let is_more = |one: u32, other: u32| one > other.saturating_add(GRAIN);
        let target = self.division.budget_share(want).rate;
        let is_free = is_more(self.division.left.rate.min(target), held);
        let is_lacking = is_more(want, held) && (is_free || is_more(want, self.budget_share.want));
        let is_lacked = self.division.lack > GRAIN && is_more(held, target);
        is_lacking || is_lacked || held == 0 && self.division.left.rate > 0
    }
}

/// Time in which four messages of a budget come at its whole rate, within [`DEMAND_MS`].
fn demand_ms(budget: &Budget) -> u64 {
    let some_ms = 4_000 * u64::from(budget.per_s) / u64::from(budget.messages_per_second);
    some_ms.clamp(DEMAND_MS.0, DEMAND_MS.1)
}

/// Messages of the last while: those of this window, and of the one before as far as it reaches.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Recent {
    window_ms: u64,
    begin_ms: u64,
    count: u64,
    before: u64,
}

impl Recent {
    fn new(window_ms: u64) -> Self {
        Self { window_ms, begin_ms: 0, count: 0, before: 0 }
    }

    fn count(&mut self, now_ms: u64) {
        let windows = now_ms.saturating_sub(self.begin_ms) / self.window_ms;
        if windows > 0 {
            self.before = if windows == 1 { self.count } else { 0 };
            self.count = 0;
            self.begin_ms += windows * self.window_ms;
        }
        self.count += 1;
    }

    fn sum(&self, now_ms: u64) -> u64 {
        let passed_ms = now_ms.saturating_sub(self.begin_ms);
        let reaching = |count: u64, until_ms: u64| {
            count * until_ms.saturating_sub(passed_ms).min(self.window_ms) / self.window_ms
        };
        reaching(self.before, self.window_ms) + reaching(self.count, 2 * self.window_ms)
    }
}
