//! API keys and the roles file. The ledger keeps a hash of each key, and the file as text that it does not read.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ledger::{Change, Ledger, Outcome, out_of_range};
use crate::receipt::Reason;
use crate::wire::value_to_json;

/// The most API keys.
pub const KEYS_MAX: usize = 20_000;
/// The largest part of a roles file, in bytes of JSON. Each part is one value of the store.
pub const ROLES_PART_BYTES_MAX: usize = 5_900;
/// The most parts of a roles file.
pub const ROLES_PARTS_MAX: usize = 100;
/// The longest name of a key, in bytes. With `key:` before it, it is the name of a budget.
const KEY_NAME_BYTES_MAX: usize = 48;

pub(crate) const API_KEY: &str = "key/";
pub(crate) const ROLES: &str = "roles";
pub(crate) const ROLES_DRAFT: &str = "roles_draft";

/// One API key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiKey {
    /// SHA-256 of the key, as 64 hexadecimal digits in lower case.
    pub hash: String,
    /// Time of its creation, in seconds since 1970.
    pub created_s: u64,
    /// Time from which it is refused, in seconds since 1970; `None` is never.
    pub expires_s: Option<u64>,
}

/// A roles file, or its first parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolesFile {
    /// Counts the files from 1. Of a draft, the number that its writer chose.
    pub revision: u64,
    /// TOML, if they are joined.
    pub parts: Vec<String>,
}

impl RolesFile {
    /// The file as values of the state: the revision under `key`, and each part below it, in the order of keys.
    pub(crate) fn entries(&self, key: &str) -> impl Iterator<Item = (String, String)> {
        let parts = self
            .parts
            .iter()
            .enumerate()
            .map(move |(at, part)| (format!("{key}/{at:03}"), value_to_json(part)));
        [(key.to_owned(), value_to_json(&self.revision))].into_iter().chain(parts)
    }
}

/// Puts `file` into the place `of` the state `key`, and returns what changes.
fn replace(of: &mut Option<Arc<RolesFile>>, key: &str, file: Option<RolesFile>) -> Vec<Change> {
    let mut before: BTreeMap<_, _> = of.iter().flat_map(|file| file.entries(key)).collect();
    *of = file.map(Arc::new);
    let after = of.iter().flat_map(|file| file.entries(key));
    let written = after.filter(|(key, value)| before.remove(key).as_ref() != Some(value));
    let written: Vec<_> = written.map(|(key, value)| Change { key, value: Some(value) }).collect();
    written.into_iter().chain(before.into_keys().map(|key| Change { key, value: None })).collect()
}

/// A part of a roles file, which may be too large for one command.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RolesPart {
    /// A random number, the same in all parts of one file.
    pub draft: u64,
    /// Number of the parts before it. The first part replaces any other draft.
    pub index: u64,
    /// Its text.
    pub text: String,
    /// With it the file takes effect.
    pub is_last: bool,
}

impl Ledger {
    /// The API keys, by name.
    #[must_use]
    pub fn keys(&self) -> &Arc<BTreeMap<String, ApiKey>> {
        &self.keys
    }

    /// The roles file in effect; `None` before the first.
    #[must_use]
    pub fn roles(&self) -> Option<&Arc<RolesFile>> {
        self.roles.as_ref()
    }

    pub(crate) fn add_key(&mut self, name: &str, key: &ApiKey) -> Outcome {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
        if name.is_empty() || name.len() > KEY_NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(out_of_range(&format!(
                "the name of a key has 1 to {KEY_NAME_BYTES_MAX} letters, digits, '.', '_', '-' or '@'"
            )));
        }
        if key.hash.len() != 64 || !key.hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(out_of_range("the hash of a key has 64 hexadecimal digits in lower case"));
        }
        match self.keys.get(name) {
            Some(known) if known == key => return Ok(Vec::new()),
            Some(_) => {
                return Err(out_of_range(&format!(
                    "there is a key {name} already; choose another name, or first run: erlmcp-node key remove \
                     {name}"
                )));
            }
            None if self.keys.values().any(|known| known.hash == key.hash) => {
                return Err(out_of_range("this key exists already, under another name"));
            }
            None if self.keys.len() >= KEYS_MAX => {
                return Err(Reason::Full { what: "keys".to_owned(), max: KEYS_MAX as u64 });
            }
            None => {}
        }
        Arc::make_mut(&mut self.keys).insert(name.to_owned(), key.clone());
        Ok(vec![Change { key: format!("{API_KEY}{name}"), value: Some(value_to_json(key)) }])
    }

    pub(crate) fn remove_key(&mut self, name: &str) -> Outcome {
        if !self.keys.contains_key(name) {
            return Err(out_of_range(&format!("there is no key {name:?}; see: erlmcp-node key list")));
        }
        Arc::make_mut(&mut self.keys).remove(name);
        Ok(vec![Change { key: format!("{API_KEY}{name}"), value: None }])
    }

    pub(crate) fn write_roles(&mut self, part: &RolesPart) -> Outcome {
        let mut parts = match self.roles_draft.as_deref() {
            _ if part.index == 0 => Vec::new(),
            Some(RolesFile { revision, parts })
                if (*revision, parts.len() as u64) == (part.draft, part.index) =>
            {
                parts.clone()
            }
            _ => return Err(out_of_range("another roles file is being applied; this one was not")),
        };
        if parts.len() >= ROLES_PARTS_MAX || value_to_json(&part.text).len() > ROLES_PART_BYTES_MAX {
            return Err(out_of_range("the roles file is too large"));
        }
        parts.push(part.text.clone());
        if !part.is_last {
            return Ok(replace(
                &mut self.roles_draft,
                ROLES_DRAFT,
                Some(RolesFile { revision: part.draft, parts }),
            ));
        }
        let revision = self.roles.as_ref().map_or(1, |roles| roles.revision.saturating_add(1));
        let roles = replace(&mut self.roles, ROLES, Some(RolesFile { revision, parts }));
        Ok([roles, replace(&mut self.roles_draft, ROLES_DRAFT, None)].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(draft: u64, index: u64, text: &str, is_last: bool) -> RolesPart {
        RolesPart { draft, index, text: text.to_owned(), is_last }
    }

    #[test]
    fn a_roles_file_takes_effect_with_its_last_part_and_never_mixes_with_another() {
        let mut ledger = Ledger::default();
        ledger.write_roles(&part(1, 0, "ab", false)).unwrap();
        ledger.write_roles(&part(2, 0, "xy", false)).unwrap();
        let large = "\n".repeat(ROLES_PART_BYTES_MAX / 2);
        for other in [part(1, 1, "c", true), part(2, 2, "z", true), part(2, 1, &large, true)] {
            assert!(ledger.write_roles(&other).is_err(), "{other:?}");
        }
        assert_eq!(ledger.roles(), None);
        ledger.write_roles(&part(2, 1, "z", true)).unwrap();
        assert_eq!(ledger.roles().unwrap().parts, ["xy", "z"]);
        assert!(ledger.write_roles(&part(2, 1, "z", true)).is_err(), "the draft is gone");
    }

    #[test]
    fn the_changes_of_each_part_give_a_state_that_reads_as_the_same_ledger() {
        let (mut ledger, mut state) = (Ledger::default(), BTreeMap::new());
        for (draft, count, is_finished) in [(1, 12, true), (2, 3, false), (3, 2, true), (4, 1, true)] {
            for index in 0..count {
                let next = part(draft, index, &format!("{index}"), is_finished && index + 1 == count);
                for Change { key, value } in ledger.write_roles(&next).unwrap() {
                    state.remove(&key);
                    state.extend(value.map(|value| (key, value)));
                }
                let entries = state.iter().map(|(key, value)| (key.as_str(), value.as_str()));
                assert_eq!(Ledger::from_entries(entries).unwrap(), ledger);
            }
        }
    }

    #[test]
    fn a_name_and_a_hash_belong_to_one_key() {
        let key = |digit: &str| ApiKey { hash: digit.repeat(64), created_s: 1, expires_s: None };
        let mut ledger = Ledger::default();
        assert_eq!(ledger.add_key("ci", &key("a")).unwrap().len(), 1);
        assert_eq!(ledger.add_key("ci", &key("a")), Ok(Vec::new()));
        for (name, key) in
            [("ci", key("b")), ("other", key("a")), ("a b", key("b")), ("", key("b")), ("x", key("G"))]
        {
            assert!(ledger.add_key(name, &key).is_err(), "{name}");
        }
        assert!(ledger.remove_key("ci").is_ok() && ledger.remove_key("ci").is_err());
    }
}
