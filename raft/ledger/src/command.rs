//! Commands: changes put to the ledger.
//!
//! A command names the state wanted rather than a step, so saying it twice is harmless: a write that timed
//! out may be repeated. A new command is a new variant, raises
//! [`crate::VERSION`], and is put only when every member reads it ([`crate::Ledger::reads`]).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::{ApiKey, RolesPart};
use crate::id::{BudgetName, Incarnation, NodeId};
use crate::limits::{Budget, Limits, is_whole};
use crate::members::MemberClaim;
use crate::share::{LeaseId, Opening, Renewal};
use crate::wire::{ACCESS_VERSION, LedgerError, PRESENCE_VERSION};

/// A change put to the ledger.
///
/// The derived form is the bare command; the traits of serde put its version around it, see
/// [`crate::VERSION`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Opens the ledger: the cluster's id, its first member and the numbers to begin with.
    Found {
        /// The cluster's lasting id.
        cluster_id: String,
        /// The founder.
        node: NodeId,
        /// Description that the founder gives of itself.
        claim: MemberClaim,
        /// The first limits.
        limits: Limits,
        /// The first budget.
        budget: Budget,
    },
    /// Adds a member, or records that it moved.
    PutMember {
        /// Its id.
        node: NodeId,
        /// Description that it gives of itself.
        claim: MemberClaim,
        /// The node was a member before. If the ledger does not contain it, it was removed.
        returning: bool,
    },
    /// Removes a member. The member must be drained, or `dead` must be set.
    RemoveMember {
        /// Its id.
        node: NodeId,
        /// The incarnation to remove; a newer one that joined meanwhile stays. `None` removes any
        /// incarnation, as earlier releases did.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incarnation: Option<Incarnation>,
        /// The operator confirms that the node will never return with its data.
        dead: bool,
        /// The operator also confirms that the node is not running: a share without an end is freed at once.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        now: bool,
    },
    /// Starts or ends the drain of a member.
    SetDraining {
        /// Its id.
        node: NodeId,
        /// The flag.
        draining: bool,
    },
    /// Sets the cluster's slots, or a named budget's; a named budget's `None` takes its own limit away.
    SetLimit {
        /// Name to which the limit applies; `None` is the cluster.
        #[serde(rename = "tenant")]
        budget_name: Option<BudgetName>,
        /// Slots.
        connections: Option<u32>,
    },
    /// Sets the terms of leases.
    SetLease {
        /// Length of the lease of a share, in milliseconds; `None` means it never ends.
        lease_ms: Option<u32>,
        /// Clock drift allowed for, in parts per million.
        drift_ppm: u32,
        /// Extra wait before expiry, in milliseconds.
        margin_ms: u32,
    },
    /// Sets the percentage of its even share that a node keeps without contact to the cluster.
    SetGuaranteed {
        /// Percent, at most [`crate::GUARANTEED_PERCENT_MAX`].
        percent: u32,
    },
    /// Sets the cluster's rate, or a named budget's; a named budget's `None` takes its own budget away.
    SetBudget {
        /// Name to which the budget applies; `None` is the cluster.
        #[serde(rename = "tenant")]
        budget_name: Option<BudgetName>,
        /// Rate and burst.
        budget: Option<Budget>,
    },
    /// Opens a lease for a node's share. It grants nothing; the first renewal does.
    Open(Opening),
    /// Renews shares, at most [`crate::RENEWALS_MAX`] of them.
    Renew {
        /// One a node.
        renewals: Vec<Renewal>,
    },
    /// Ends a share that was not renewed in time.
    Expire {
        /// The node.
        node: NodeId,
        /// Its lease.
        #[serde(rename = "session")]
        lease_id: LeaseId,
        /// Log index of the last renewal. A renewal that was committed meanwhile wins.
        renewed_at: u64,
    },
    /// Asks nodes to reduce their shares to these numbers of connections, or withdraws that.
    SetTargets {
        /// Connections by node.
        targets: BTreeMap<NodeId, Option<u32>>,
    },
    /// Adds an API key under a name that no other has.
    AddKey {
        /// Its name.
        name: String,
        /// Its hash and its times.
        key: ApiKey,
    },
    /// Removes an API key.
    RemoveKey {
        /// Its name.
        name: String,
    },
    /// Writes a part of the roles file.
    WriteRoles(RolesPart),
    /// Records that a member is up. Only that member writes it.
    SetUp {
        /// Its id.
        node: NodeId,
        /// A random number of its process, above 0.
        run: u32,
    },
    /// Records that a member is silent or stops.
    SetDown {
        /// Its id.
        node: NodeId,
    },
}

impl Command {
    /// A short name, for logs and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Found { .. } => "found",
            Self::PutMember { .. } => "put_member",
            Self::RemoveMember { .. } => "remove_member",
            Self::SetDraining { .. } => "set_draining",
            Self::SetLimit { .. } => "set_limit",
            Self::SetLease { .. } => "set_lease",
            Self::SetGuaranteed { .. } => "set_guaranteed",
            Self::SetBudget { .. } => "set_budget",
            Self::Open(_) => "open",
            Self::Renew { .. } => "renew",
            Self::Expire { .. } => "expire",
            Self::SetTargets { .. } => "set_targets",
            Self::AddKey { .. } => "add_key",
            Self::RemoveKey { .. } => "remove_key",
            Self::WriteRoles(_) => "write_roles",
            Self::SetUp { .. } => "set_up",
            Self::SetDown { .. } => "set_down",
        }
    }

    /// Whether nodes write this command by themselves, without an operator.
    #[must_use]
    pub const fn is_automatic(&self) -> bool {
        matches!(
            self,
            Self::Open(_)
                | Self::Renew { .. }
                | Self::Expire { .. }
                | Self::SetTargets { .. }
                | Self::SetUp { .. }
                | Self::SetDown { .. }
        )
    }

    /// Whether the command changes who may use what.
    #[must_use]
    pub const fn changes_access(&self) -> bool {
        matches!(
            self,
            Self::AddKey { .. } | Self::RemoveKey { .. } | Self::WriteRoles(RolesPart { is_last: true, .. })
        )
    }

    /// Whether the command sets a value that stays the same when it is set again, so that an attempt without
    /// a response may be repeated.
    #[must_use]
    pub const fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Self::SetDraining { .. }
                | Self::SetUp { .. }
                | Self::SetDown { .. }
                | Self::SetLimit { .. }
                | Self::SetLease { .. }
                | Self::SetGuaranteed { .. }
                | Self::SetBudget { .. }
        )
    }

    /// The oldest format that has this command. The command is written in that format, so that older members
    /// can follow a newer leader as long as only commands that they can read are used.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::AddKey { .. } | Self::RemoveKey { .. } | Self::WriteRoles(_) => ACCESS_VERSION,
            Self::SetUp { .. } | Self::SetDown { .. } => PRESENCE_VERSION,
            Self::SetGuaranteed { .. } | Self::Open(Opening { guaranteed: Some(_), .. }) => 3,
            // Older members could not keep to it.
            Self::SetBudget { budget: Some(budget), .. } if budget.is_limited() => 3,
            Self::Found { limits, .. } if !is_whole(&limits.guaranteed_percent) => 3,
            Self::Renew { renewals } if renewals.iter().any(Renewal::is_of_version_3) => 3,
            Self::RemoveMember { now: true, .. }
            | Self::Open(_)
            | Self::Renew { .. }
            | Self::Expire { .. }
            | Self::SetTargets { .. } => 2,
            Self::Found { .. }
            | Self::PutMember { .. }
            | Self::RemoveMember { .. }
            | Self::SetDraining { .. }
            | Self::SetLimit { .. }
            | Self::SetLease { .. }
            | Self::SetBudget { .. } => 1,
        }
    }

    /// Reads the JSON form.
    ///
    /// # Errors
    /// [`LedgerError`] when it is malformed or from a newer release.
    pub fn from_json(bytes: &[u8]) -> Result<Self, LedgerError> {
        crate::wire::command_from_json(bytes)
    }

    /// The JSON form, with its version.
    ///
    /// # Errors
    /// [`LedgerError`] never for a command made by this release.
    pub fn to_json(&self) -> Result<Vec<u8>, LedgerError> {
        crate::wire::command_to_json(self)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
