//! The state as keys and values, for the store and for snapshots.
//!
//! An unknown key is an error: this release never drops data that a newer release wrote.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{API_KEY, ROLES, ROLES_DRAFT, RolesFile};
use crate::id::BudgetName;
use crate::ledger::{Cluster, Ledger};
use crate::members;
use crate::share;
use crate::wire::{LedgerError, STATE_VERSION, value_from_json, value_to_json};

const CLUSTER: &str = "cluster";
pub(crate) const LIMITS: &str = "limits";
pub(crate) const BUDGET: &str = "budget";
const MEMBER: &str = "member/";
pub(crate) const NAMED_LIMIT: &str = "tenant_limit/";
pub(crate) const NAMED_BUDGET: &str = "tenant_budget/";

impl Ledger {
    /// The whole state as keys and values, in key order; empty before the group is founded.
    #[must_use]
    pub fn entries(&self) -> BTreeMap<String, String> {
        let Some(cluster) = &self.cluster else {
            return BTreeMap::new();
        };
        let mut all = BTreeMap::from([
            (CLUSTER.to_owned(), value_to_json(cluster)),
            (LIMITS.to_owned(), value_to_json(&self.limits)),
            (BUDGET.to_owned(), value_to_json(&self.budget)),
        ]);
        all.extend(self.members.iter().map(|(node, record)| (members::key(*node), value_to_json(record))));
        let limits = self.named_limits.iter();
        all.extend(
            limits.map(|(budget_name, slots)| (format!("{NAMED_LIMIT}{budget_name}"), value_to_json(slots))),
        );
        let budgets = self.named_budgets.iter();
        all.extend(
            budgets.map(|(budget_name, own)| (format!("{NAMED_BUDGET}{budget_name}"), value_to_json(own))),
        );
        all.extend(self.shares.iter().map(|(node, share)| (share::key(*node), value_to_json(share))));
        all.extend(self.keys.iter().map(|(name, key)| (format!("{API_KEY}{name}"), value_to_json(key))));
        for (key, file) in [(ROLES, &self.roles), (ROLES_DRAFT, &self.roles_draft)] {
            all.extend(file.iter().flat_map(|file| file.entries(key)));
        }
        all
    }

    /// Rebuilds the state from the keys and values of [`Ledger::entries`], in their order.
    ///
    /// # Errors
    /// [`LedgerError`] when they are of a newer release or malformed.
    pub fn from_entries<'a>(
        entries: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, LedgerError> {
        let mut ledger = Self::default();
        for (key, text) in entries {
            ledger.read_entry(key, text)?;
        }
        Ok(ledger)
    }

    fn read_entry(&mut self, key: &str, text: &str) -> Result<(), LedgerError> {
        match key {
            CLUSTER => {
                let cluster: Cluster = value_from_json(key, text)?;
                if cluster.v > STATE_VERSION {
                    return Err(LedgerError::Newer { what: "the state", version: cluster.v });
                }
                self.cluster = Some(cluster);
            }
            LIMITS => self.limits = value_from_json(key, text)?,
            BUDGET => self.budget = value_from_json(key, text)?,
            _ if let Some(file) = self.roles_file(key) => match key.contains('/') {
                true => file.parts.push(value_from_json(key, text)?),
                false => file.revision = value_from_json(key, text)?,
            },
            _ => self.read_list_entry(key, text)?,
        }
        Ok(())
    }

    /// The roles file or draft to which `key` belongs.
    fn roles_file(&mut self, key: &str) -> Option<&mut RolesFile> {
        let file = match key.split('/').next()? {
            ROLES => &mut self.roles,
            ROLES_DRAFT => &mut self.roles_draft,
            _ => return None,
        };
        Some(Arc::make_mut(file.get_or_insert_default()))
    }

    fn read_list_entry(&mut self, key: &str, text: &str) -> Result<(), LedgerError> {
        let unknown = || LedgerError::UnknownKey(key.to_owned());
        let read_name = |name: &str| name.parse::<BudgetName>().map_err(|_| unknown());
        if let Some(node) = key.strip_prefix(MEMBER) {
            Arc::make_mut(&mut self.members)
                .insert(node.parse().map_err(|_| unknown())?, value_from_json(key, text)?);
        } else if let Some(node) = key.strip_prefix(share::KEY) {
            Arc::make_mut(&mut self.shares)
                .insert(node.parse().map_err(|_| unknown())?, value_from_json(key, text)?);
        } else if let Some(name) = key.strip_prefix(NAMED_LIMIT) {
            Arc::make_mut(&mut self.named_limits).insert(read_name(name)?, value_from_json(key, text)?);
        } else if let Some(name) = key.strip_prefix(NAMED_BUDGET) {
            Arc::make_mut(&mut self.named_budgets).insert(read_name(name)?, value_from_json(key, text)?);
        } else if let Some(name) = key.strip_prefix(API_KEY) {
            Arc::make_mut(&mut self.keys).insert(name.to_owned(), value_from_json(key, text)?);
        } else {
            return Err(unknown());
        }
        Ok(())
    }
}
