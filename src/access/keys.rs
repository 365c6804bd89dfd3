//! API keys: their form, and the table in which a node finds them by their hash.
//!
//! A key has 256 random bits, so one SHA-256 protects it as well as a slow hash would.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use erlmcp_ledger::ApiKey;
use erlmcp_peer::random;
use ring::digest::{SHA256, digest};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::auth::Principal;
use crate::mcp::{RpcError, code};

/// Begins the principal of a key, and the name of its budget.
pub const KEY_PREFIX: &str = "key:";

/// A new key. Scanners of source code can find it by its prefix.
#[must_use]
pub fn new_key() -> String {
    format!("erlmcp_{}", random::hex::<32>())
}

/// The hash that the ledger keeps of `key`.
#[must_use]
pub fn hash_of_key(key: &str) -> String {
    HEXLOWER.encode(digest(&SHA256, key.as_bytes()).as_ref())
}

/// One key.
#[derive(Debug)]
pub struct Key {
    principal: Principal,
    expires_s: Option<u64>,
    ended: CancellationToken,
}

impl Key {
    pub(super) fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Resolves when the key is removed or has expired.
    pub fn ended(&self) -> WaitForCancellationFutureOwned {
        self.ended.clone().cancelled_owned()
    }

    /// The error for a credential that is no key in effect. It does not say why.
    #[must_use]
    pub fn refusal() -> RpcError {
        RpcError::new(code::BAD_CREDENTIAL, "the API key is wrong, removed or expired").with_status(401)
    }

    fn has_expired(&self, now_s: u64) -> bool {
        self.expires_s.is_some_and(|expires_s| now_s >= expires_s)
    }
}

/// The number by which a principal names `key`: the start of its hash.
fn number(key: &ApiKey) -> u64 {
    key.hash.get(..16).and_then(|start| u64::from_str_radix(start, 16).ok()).unwrap_or_default()
}

/// All keys.
#[derive(Default)]
pub(super) struct Keys {
    by_name: Arc<BTreeMap<String, ApiKey>>,
    by_hash: HashMap<Vec<u8>, Arc<Key>>,
}

impl Keys {
    /// The keys `by_name`; `None` if they are these. A key that stays keeps its streams.
    pub(super) fn next(&self, by_name: &Arc<BTreeMap<String, ApiKey>>) -> Option<Keys> {
        if self.by_name == *by_name {
            return None;
        }
        let by_hash = by_name.iter().filter_map(|(name, stored)| {
            let hash = HEXLOWER.decode(stored.hash.as_bytes()).ok()?;
            let known = self.by_hash.get(&hash).filter(|_| self.by_name.get(name) == Some(stored)).cloned();
            let new = || {
                let principal = Principal::new(&[KEY_PREFIX, name].concat(), number(stored));
                Arc::new(Key { principal, expires_s: stored.expires_s, ended: CancellationToken::new() })
            };
            Some((hash, known.unwrap_or_else(new)))
        });
        Some(Keys { by_name: by_name.clone(), by_hash: by_hash.collect() })
    }

    /// The time of the search tells something of the hash at most, which is no secret.
    pub(super) fn find(&self, token: &str, now_s: u64) -> Option<&Arc<Key>> {
        let key = self.by_hash.get(digest(&SHA256, token.as_bytes()).as_ref());
        key.filter(|key| !key.has_expired(now_s))
    }

    /// Whether there is a key `name` with the number `credential`.
    pub(super) fn has(&self, name: &str, credential: u64) -> bool {
        self.by_name.get(name).is_some_and(|stored| number(stored) == credential)
    }

    pub(super) fn expire(&self, now_s: u64) {
        self.by_hash.values().filter(|key| key.has_expired(now_s)).for_each(|key| key.ended.cancel());
    }

    pub(super) fn revoke_since(&self, before: &Keys) {
        for (hash, key) in &before.by_hash {
            if !self.by_hash.get(hash).is_some_and(|now| Arc::ptr_eq(now, key)) {
                key.ended.cancel();
            }
        }
    }
}
