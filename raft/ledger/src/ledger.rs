//! The ledger's state and the one function that changes it.
//!
//! [`Ledger::apply`] is total and deterministic. It also returns the keys that changed, so that a store can
//! write one small batch for each command.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{ApiKey, RolesFile};
use crate::budgets::BUDGETS_MAX;
use crate::command::Command;
use crate::entries::{BUDGET, LIMITS, NAMED_BUDGET, NAMED_LIMIT};
use crate::id::{BudgetName, Incarnation, NodeId};
use crate::limits::{BUDGET_NAMES_MAX, Budget, Limits};
use crate::members::{self, MEMBERS_MAX, MemberClaim, MemberRecord};
use crate::receipt::{Reason, Receipt};
use crate::share::Share;
use crate::wire::{ACCESS_VERSION, GUARANTEE_VERSION, PRESENCE_VERSION, STATE_VERSION, value_to_json};

/// The longest cluster id, in bytes.
const CLUSTER_ID_BYTES_MAX: usize = 64;

/// A key of the state that changed; `None` means that it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key, in ASCII.
    pub key: String,
    /// The new value, in JSON.
    pub value: Option<String>,
}

/// Facts of the cluster as a whole; the first key that a ledger gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) v: u32,
    id: String,
    founded_at: u64,
    /// The incarnation that founded it. Two groups may bear one id, when a founder lost its data, but not
    /// this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    founder: Option<Incarnation>,
}

/// The replicated truth.
///
/// Cloning is cheap, because every reader of the state holds a clone. Tables are shared until they change, so
/// a command that changes one member does not copy a hundred thousand named budgets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledger {
    pub(crate) cluster: Option<Cluster>,
    pub(crate) members: Arc<BTreeMap<NodeId, MemberRecord>>,
    pub(crate) limits: Limits,
    pub(crate) budget: Budget,
    pub(crate) named_limits: Arc<BTreeMap<BudgetName, u32>>,
    pub(crate) named_budgets: Arc<BTreeMap<BudgetName, Budget>>,
    pub(crate) shares: Arc<BTreeMap<NodeId, Share>>,
    pub(crate) keys: Arc<BTreeMap<String, ApiKey>>,
    pub(crate) roles: Option<Arc<RolesFile>>,
    pub(crate) roles_draft: Option<Arc<RolesFile>>,
}

/// Changes of a command that was not refused.
pub(crate) type Outcome = Result<Vec<Change>, Reason>;

impl Ledger {
    /// The cluster's id, once founded.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.id.as_str())
    }

    /// Identifies the cluster among several with the same id: the incarnation of its founder's directory.
    /// `None` if the cluster was formed by a release that did not record it.
    #[must_use]
    pub fn group(&self) -> Option<Incarnation> {
        self.cluster.as_ref().and_then(|cluster| cluster.founder)
    }

    /// The members, by id.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<NodeId, MemberRecord> {
        &self.members
    }

    /// The newest form of commands that every member reads; a newer one may not be written yet.
    #[must_use]
    pub fn reads(&self) -> u32 {
        // Every release reads the first.
        self.members.values().map(|member| member.reads).min().unwrap_or_default().max(1)
    }

    /// The cluster's slots and the terms of leases.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The cluster's rate.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Named budgets with slots of their own.
    #[must_use]
    pub fn named_limits(&self) -> &BTreeMap<BudgetName, u32> {
        &self.named_limits
    }

    /// Named budgets with a rate of their own.
    #[must_use]
    pub fn named_budgets(&self) -> &BTreeMap<BudgetName, Budget> {
        &self.named_budgets
    }

    /// Applies the command at log index `index`: the only way the state changes.
    ///
    /// A refused command changes nothing. If the change was already made, the list of changes is empty.
    pub fn apply(&mut self, index: u64, command: &Command) -> (Receipt, Vec<Change>) {
        let (was_granted, was_over) = (self.granted(), self.is_over());
        match self.decide(index, command) {
            Ok((receipt, mut changes)) => {
                self.retarget(was_over, &mut changes);
                debug_assert_eq!(crate::invariants::broken(self), None, "after {command:?}");
                debug_assert!(crate::invariants::sum_is_lawful(was_granted, self), "after {command:?}");
                (receipt, changes)
            }
            Err(reason) => (Receipt::Refused(reason), Vec::new()),
        }
    }

    fn decide(&mut self, index: u64, command: &Command) -> Result<(Receipt, Vec<Change>), Reason> {
        let done = |changes| (Receipt::Done, changes);
        if let Command::Found { cluster_id, node, claim, limits, budget } = command {
            return self.found(index, cluster_id, *node, claim, limits, *budget).map(done);
        }
        if self.cluster.is_none() {
            return Err(Reason::NotFounded);
        }
        match command {
            Command::Open(opening) => self.open(index, opening),
            Command::Renew { renewals } => self.renew(index, renewals),
            Command::Expire { node, lease_id, renewed_at } => {
                self.expire(*node, *lease_id, *renewed_at).map(done)
            }
            Command::SetTargets { targets } => Ok(done(self.set_targets(targets))),
            other => self.decide_plain(index, other).map(done),
        }
    }

    /// Commands with an empty receipt.
    fn decide_plain(&mut self, index: u64, command: &Command) -> Outcome {
        match command {
            Command::PutMember { node, claim, returning } => self.put_member(index, *node, claim, *returning),
            Command::RemoveMember { node, incarnation, dead, now } => {
                self.remove_member(*node, *incarnation, *dead, *now)
            }
            Command::SetDraining { node, draining } => {
                self.change_member(*node, |it| it.draining = *draining)
            }
            Command::SetUp { node, run } => self.change_member(*node, |it| (it.down, it.run) = (false, *run)),
            Command::SetDown { node } => self.change_member(*node, |it| it.down = true),
            Command::SetLimit { budget_name: None, connections } => {
                let Some(connections) = *connections else {
                    return Err(out_of_range("the cluster's connection limit cannot be removed"));
                };
                self.set_limits(Limits { connections, ..self.limits.clone() })
            }
            Command::SetLimit { budget_name: Some(budget_name), connections } => {
                self.set_named_limit(budget_name, *connections)
            }
            Command::SetLease { lease_ms, drift_ppm, margin_ms } => self.set_limits(Limits {
                lease_ms: *lease_ms,
                drift_ppm: *drift_ppm,
                margin_ms: *margin_ms,
                ..self.limits.clone()
            }),
            Command::SetGuaranteed { percent } => {
                self.set_limits(Limits { guaranteed_percent: *percent, ..self.limits.clone() })
            }
            Command::SetBudget { budget_name: None, budget } => {
                let Some(budget) = *budget else {
                    return Err(out_of_range("the cluster's budget cannot be removed"));
                };
                self.set_budget(budget)
            }
            Command::SetBudget { budget_name: Some(budget_name), budget } => {
                self.set_named_budget(budget_name, *budget)
            }
            Command::AddKey { name, key } => self.add_key(name, key),
            Command::RemoveKey { name } => self.remove_key(name),
            Command::WriteRoles(part) => self.write_roles(part),
            Command::Found { .. }
            | Command::Open(_)
            | Command::Renew { .. }
            | Command::Expire { .. }
            | Command::SetTargets { .. } => Ok(Vec::new()),
        }
    }

    fn found(
        &mut self,
        index: u64,
        cluster_id: &str,
        node: NodeId,
        claim: &MemberClaim,
        limits: &Limits,
        budget: Budget,
    ) -> Outcome {
        if let Some(cluster) = &self.cluster {
            let is_same = cluster.id == cluster_id
                && self.members.get(&node).is_some_and(|member| member.incarnation == claim.incarnation);
            let refusal = Reason::Founded { cluster_id: cluster.id.clone() };
            return if is_same { Ok(Vec::new()) } else { Err(refusal) };
        }
        let is_id = |id: &str| id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if cluster_id.is_empty() || cluster_id.len() > CLUSTER_ID_BYTES_MAX || !is_id(cluster_id) {
            return Err(out_of_range("a cluster id has 1 to 64 letters, digits and dashes"));
        }
        if node == 0 {
            return Err(out_of_range("a node id is at least 1"));
        }
        if let Some(problem) = claim.problem().or(limits.problem()).or(budget.problem()) {
            return Err(out_of_range(problem));
        }
        let founder = Some(claim.incarnation);
        self.cluster =
            Some(Cluster { v: STATE_VERSION, id: cluster_id.to_owned(), founded_at: index, founder });
        self.limits = limits.clone();
        self.budget = budget;
        Arc::make_mut(&mut self.members).insert(node, MemberRecord::new(claim, index));
        Ok(self.entries().into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect())
    }

    fn put_member(&mut self, index: u64, node: NodeId, claim: &MemberClaim, returning: bool) -> Outcome {
        if node == 0 {
            return Err(out_of_range("a node id is at least 1"));
        }
        if let Some(problem) = claim.problem() {
            return Err(out_of_range(problem));
        }
        let has_access = !self.keys.is_empty() || self.roles.is_some();
        if self.shares.values().any(|share| share.start > 0) && claim.reads < GUARANTEE_VERSION
            || has_access && claim.reads < ACCESS_VERSION
            || self.members.values().any(|it| it.down || it.run > 0) && claim.reads < PRESENCE_VERSION
        {
            return Err(out_of_range(
                "this node's release is older than the cluster's; update this node first",
            ));
        }
        let record = match self.members.get(&node) {
            Some(known) if known.incarnation != claim.incarnation => {
                return Err(Reason::OtherIncarnation { node, known: known.incarnation });
            }
            Some(known) => known.moved(claim),
            None if returning => return Err(Reason::Removed { node }),
            None if self.members.len() >= MEMBERS_MAX => {
                return Err(Reason::Full { what: "members".to_owned(), max: MEMBERS_MAX as u64 });
            }
            None => MemberRecord::new(claim, index),
        };
        Ok(self.write_member(node, record))
    }

    fn remove_member(
        &mut self,
        node: NodeId,
        incarnation: Option<Incarnation>,
        dead: bool,
        now: bool,
    ) -> Outcome {
        let Some(member) = self.members.get(&node) else {
            return Err(Reason::NotAMember { node });
        };
        if incarnation.is_some_and(|incarnation| incarnation != member.incarnation) {
            return Err(Reason::OtherIncarnation { node, known: member.incarnation });
        }
        if self.members.len() == 1 {
            return Err(Reason::LastMember { node });
        }
        if !dead && !member.draining {
            return Err(Reason::NotDrained { node });
        }
        let share = self.release_member(node, dead && now)?;
        Arc::make_mut(&mut self.members).remove(&node);
        let member = Change { key: members::key(node), value: None };
        Ok(share.into_iter().chain([member]).collect())
    }

    fn change_member(&mut self, node: NodeId, change: impl FnOnce(&mut MemberRecord)) -> Outcome {
        let Some(member) = self.members.get(&node) else {
            return Err(Reason::NotAMember { node });
        };
        let mut record = member.clone();
        change(&mut record);
        Ok(self.write_member(node, record))
    }

    fn write_member(&mut self, node: NodeId, record: MemberRecord) -> Vec<Change> {
        if self.members.get(&node) == Some(&record) {
            return Vec::new();
        }
        let change = Change { key: members::key(node), value: Some(value_to_json(&record)) };
        Arc::make_mut(&mut self.members).insert(node, record);
        vec![change]
    }

    fn set_limits(&mut self, limits: Limits) -> Outcome {
        if let Some(problem) = limits.problem() {
            return Err(out_of_range(problem));
        }
        if let Some((budget_name, _)) =
            self.named_limits.iter().find(|(_, slots)| **slots > limits.connections)
        {
            return Err(above_cluster(budget_name, "connections", limits.connections));
        }
        let guaranteed = self.guaranteed_away();
        if guaranteed > 0 && guaranteed >= u64::from(limits.connections) {
            let away = self.shares.iter().filter(|(_, share)| share.away && share.guaranteed > 0);
            let nodes = away.map(|(node, _)| *node).collect();
            return Err(Reason::GuaranteedAway { nodes, guaranteed, connections: limits.connections });
        }
        if self.limits == limits {
            return Ok(Vec::new());
        }
        let change = Change { key: LIMITS.to_owned(), value: Some(value_to_json(&limits)) };
        self.limits = limits;
        Ok(vec![change])
    }

    fn set_named_limit(&mut self, budget_name: &BudgetName, connections: Option<u32>) -> Outcome {
        if connections.is_some_and(|slots| slots > self.limits.connections) {
            return Err(above_cluster(budget_name, "connections", self.limits.connections));
        }
        set_named(&mut self.named_limits, NAMED_LIMIT, budget_name, connections)
    }

    fn set_budget(&mut self, budget: Budget) -> Outcome {
        if let Some(problem) = budget.problem() {
            return Err(out_of_range(problem));
        }
        if self.budget == budget {
            return Ok(Vec::new());
        }
        self.budget = budget;
        Ok(vec![Change { key: BUDGET.to_owned(), value: Some(value_to_json(&budget)) }])
    }

    fn set_named_budget(&mut self, budget_name: &BudgetName, budget: Option<Budget>) -> Outcome {
        if let Some(problem) = budget.and_then(|own| own.problem()) {
            return Err(out_of_range(problem));
        }
        let is_new = budget.is_some() && !self.named_budgets.contains_key(budget_name);
        if is_new && self.named_budgets.len() >= BUDGETS_MAX {
            return Err(Reason::Full { what: "budgets".to_owned(), max: BUDGETS_MAX as u64 });
        }
        set_named(&mut self.named_budgets, NAMED_BUDGET, budget_name, budget)
    }
}

fn set_named<T: Clone + PartialEq + Serialize>(
    list: &mut Arc<BTreeMap<BudgetName, T>>,
    prefix: &str,
    budget_name: &BudgetName,
    value: Option<T>,
) -> Outcome {
    if list.get(budget_name) == value.as_ref() {
        return Ok(Vec::new());
    }
    if value.is_some() && !list.contains_key(budget_name) && list.len() >= BUDGET_NAMES_MAX {
        return Err(Reason::Full { what: "budgets".to_owned(), max: BUDGET_NAMES_MAX as u64 });
    }
    let change = Change { key: format!("{prefix}{budget_name}"), value: value.as_ref().map(value_to_json) };
    let list = Arc::make_mut(list);
    match value {
        Some(value) => list.insert(budget_name.clone(), value),
        None => list.remove(budget_name),
    };
    Ok(vec![change])
}

pub(crate) fn out_of_range(problem: &str) -> Reason {
    Reason::OutOfRange { problem: problem.to_owned() }
}

fn above_cluster(budget_name: &BudgetName, what: &str, whole: u32) -> Reason {
    Reason::AboveCluster { budget_name: budget_name.clone(), what: what.to_owned(), whole }
}
