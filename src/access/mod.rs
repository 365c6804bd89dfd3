//! Who may use the cluster, and what: API keys, and roles with their rules. Both come from the ledger.
//!
//! An [`Access`] is their state at one time. It turns a credential into a [`Principal`], and a principal into
//! its [`Rights`]. The router shows each principal only what its rights allow.

mod arguments;
mod keys;
mod rights;
mod roles;

use std::collections::HashMap;
use std::sync::Arc;

use erlmcp_ledger::{Ledger, NodeId, RolesFile};
use parking_lot::RwLock;

pub use keys::{KEY_PREFIX, Key, hash_of_key, new_key};
pub use rights::{Decision, Rights, Usable};
pub use roles::Roles;

use crate::auth::{Principal, bearer_token};
use crate::mcp::refusal::Refusal;
use crate::mcp::{RpcError, code};
use crate::util::clock;
use keys::Keys;

/// Principals whose rights are remembered. Each key has one at each endpoint.
const PRINCIPALS_MAX: usize = 100_000;

/// The keys and roles in effect.
#[derive(Default)]
pub struct Access {
    is_required: bool,
    /// The ledger of this node may still lack keys and roles that are in effect elsewhere.
    is_behind: bool,
    /// The last log entry in it.
    applied: u64,
    keys: Arc<Keys>,
    revision: Option<Arc<Revision>>,
}

/// One roles file, and the rights that were asked of it.
struct Revision {
    file: Arc<RolesFile>,
    roles: Roles,
    rights: RwLock<HashMap<Principal, Rights>>,
}

/// A client whose credential is checked.
#[derive(Clone, Debug)]
pub struct Authenticated {
    /// Who it is, and where.
    pub principal: Principal,
    /// Its key, unless it is anonymous.
    pub key: Option<Arc<Key>>,
}

impl Access {
    /// No keys and no roles. Unless a credential `is_required`, anonymous clients may use everything.
    #[must_use]
    pub fn new(is_required: bool) -> Access {
        Access { is_required, ..Access::default() }
    }

    /// The state of `ledger` at the log entry `applied`, on `node`; `None` if it is the same as this one.
    #[must_use]
    pub fn next(&self, ledger: &Ledger, applied: u64, node: NodeId) -> Option<Access> {
        // The entry that adds a member follows all keys and roles from before.
        let is_behind = !ledger.members().contains_key(&node);
        let keys = self.keys.next(ledger.keys());
        let is_same_file = self.revision.as_ref().map(|revision| &revision.file) == ledger.roles();
        if keys.is_none() && is_same_file && is_behind == self.is_behind {
            return None;
        }
        let revision = match is_same_file {
            true => self.revision.clone(),
            false => ledger.roles().map(|file| Arc::new(Revision::of(file))),
        };
        let keys = keys.map_or_else(|| self.keys.clone(), Arc::new);
        Some(Access { is_required: self.is_required, is_behind, applied, keys, revision })
    }

    /// Checks the value of a client's `Authorization` header, and the `endpoint` that it names.
    ///
    /// # Errors
    /// 401 for a credential that is wrong, or missing and required; then 404 for an unknown endpoint. 503 on a
    /// node that has not joined yet.
    pub fn authenticate(
        &self,
        authorization: Option<&str>,
        endpoint: Option<&str>,
    ) -> Result<Authenticated, RpcError> {
        if self.is_behind {
            return Err(Refusal::NoShare.into());
        }
        let find = |authorization| {
            let key =
                bearer_token(authorization).and_then(|token| self.keys.find(token, clock::unix_ms() / 1000));
            key.cloned().ok_or_else(Key::refusal)
        };
        let key = authorization.map(find).transpose()?;
        let principal = key.as_ref().map(|key| key.principal().clone()).unwrap_or_default().at(endpoint);
        self.admit(&principal)?;
        match endpoint.filter(|name| !self.has_endpoint(name)) {
            Some(_) => Err(RpcError::invalid_request("no endpoint has this name; the usual one is /mcp")
                .with_status(404)),
            None => Ok(Authenticated { principal, key }),
        }
    }

    /// Whether messages of `principal` are served at all.
    ///
    /// # Errors
    /// 401 if it is anonymous and a credential is required.
    pub fn admit(&self, principal: &Principal) -> Result<(), RpcError> {
        if self.is_required && principal.is_anonymous() {
            let text = "an API key is required: send \"Authorization: Bearer KEY\"";
            return Err(RpcError::new(code::NO_CREDENTIAL, text).with_status(401));
        }
        Ok(())
    }

    /// Whether `/mcp/NAME` is an endpoint.
    #[must_use]
    pub fn has_endpoint(&self, name: &str) -> bool {
        self.roles().is_some_and(|roles| roles.has_endpoint(name))
    }

    /// Whether the key and the endpoint of `principal` still exist.
    #[must_use]
    pub fn knows(&self, principal: &Principal) -> bool {
        let has_key = principal
            .name()
            .strip_prefix(KEY_PREFIX)
            .is_none_or(|name| self.keys.has(name, principal.credential()));
        has_key && principal.endpoint().is_none_or(|name| self.has_endpoint(name))
    }

    /// What `principal` may use. Before the first roles file that is everything.
    #[must_use]
    pub fn rights(&self, principal: &Principal) -> Rights {
        let Some(revision) = &self.revision else { return Rights::ALL };
        if let Some(rights) = revision.rights.read().get(principal) {
            return rights.clone();
        }
        let (rights, mut known) = (revision.roles.rights(principal), revision.rights.write());
        if known.len() >= PRINCIPALS_MAX {
            known.clear();
        }
        known.insert(principal.clone(), rights.clone());
        rights
    }

    /// The roles; `None` before the first roles file.
    #[must_use]
    pub fn roles(&self) -> Option<&Roles> {
        self.revision.as_ref().map(|revision| &revision.roles)
    }

    /// The number of the roles file; 0 before the first.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision.as_ref().map_or(0, |revision| revision.file.revision)
    }

    /// The log entry up to which it has all changes.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Ends the streams of keys that have expired.
    pub fn expire(&self) {
        self.keys.expire(clock::unix_ms() / 1000);
    }

    /// Ends the streams of keys that were in effect `before`, and are not now.
    pub fn revoke_since(&self, before: &Access) {
        self.keys.revoke_since(&before.keys);
    }
}

impl Revision {
    fn of(file: &Arc<RolesFile>) -> Revision {
        // The node that took the file has checked it, but it may be of a newer release.
        let roles = Roles::parse(&file.parts.concat()).unwrap_or_else(|reason| {
            let revision = file.revision;
            tracing::error!(revision, reason, "cannot read the roles of the cluster, so nothing is allowed");
            Roles::default()
        });
        Revision { file: file.clone(), roles, rights: RwLock::default() }
    }
}
