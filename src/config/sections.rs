//! All sections: the keys that users may set, and their types in the program.
//!
//! One line of a section declares a key: field, default, range and text (`key`). A value gets into a struct
//! only after its row has checked it, so every error about a value is made in one place. Rules for several
//! keys together are in `checked.rs`.
#![allow(missing_docs, reason = "each field is a section; its struct has the text")]

use serde::Deserialize;
use serde::de::DeserializeOwned;
use strsim::levenshtein;
use toml::{Table, Value};

use super::{
    Access, Admin, Budget, Cluster, Connections, Drain, FIXED, Gateway, Http, Key, KnownNode, Limits,
    Monitor, Peer, Quota, Raft, Runtime, Session, Tcp, Telemetry, Tls, Upstream,
};

/// All sections together.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sections {
    pub cluster: Cluster,
    pub raft: Raft,
    pub peer: Peer,
    pub http: Http,
    pub tcp: Tcp,
    pub tls: Tls,
    pub connections: Connections,
    pub access: Access,
    pub limits: Limits,
    pub budget: Budget,
    pub quota: Quota,
    pub session: Session,
    pub gateway: Gateway,
    pub upstream: Vec<Upstream>,
    pub telemetry: Telemetry,
    pub monitor: Monitor,
    pub drain: Drain,
    pub admin: Admin,
    pub runtime: Runtime,
}

/// The rows of every section, in the order of the documentation.
const SECTIONS: &[&[Key]] = &[
    Cluster::KEYS,
    KnownNode::KEYS,
    Raft::KEYS,
    Peer::KEYS,
    Http::KEYS,
    Tcp::KEYS,
    Tls::KEYS,
    Connections::KEYS,
    Access::KEYS,
    Limits::KEYS,
    Budget::KEYS,
    Quota::KEYS,
    Session::KEYS,
    Gateway::KEYS,
    Upstream::KEYS,
    Telemetry::KEYS,
    Monitor::KEYS,
    Drain::KEYS,
    Admin::KEYS,
    Runtime::KEYS,
];

/// Sections that are lists of tables, as in `[[upstream]]`.
pub const LISTS: &[&str] = &["cluster.nodes", "upstream"];

/// Every key that can be set, in the order of the documentation.
pub fn all() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().copied().flatten()
}

/// Every key that the parser knows: those that can be set, and those with a fixed value.
pub(super) fn known() -> impl Iterator<Item = &'static Key> {
    all().chain(FIXED)
}

/// The key of this path.
#[must_use]
pub(super) fn find(path: &str) -> Option<&'static Key> {
    known().find(|key| key.path == path)
}

/// Whether `path` is a section, or a section of sections.
#[must_use]
pub(super) fn is_section(path: &str) -> bool {
    known().any(|key| key.path.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}

/// Whether the key belongs to an element of a list.
#[must_use]
pub fn is_listed(key: &Key) -> bool {
    LISTS.contains(&key.section())
}

/// The known path that looks most like `path`, if any looks like it.
#[must_use]
pub(super) fn nearest(path: &str) -> Option<&'static str> {
    let name = path.rsplit('.').next().unwrap_or(path);
    let best = all()
        .map(|key| (levenshtein(path, key.path).min(levenshtein(name, key.name()) + 1), key.path))
        .min()?;
    (best.0 <= path.len().div_ceil(3)).then_some(best.1)
}

/// A section with the defaults of its keys, and lists without elements.
pub(super) fn defaults<S: DeserializeOwned>(section: &str) -> S {
    defaults_beside(section, Table::new())
}

/// A section with the keys of `table`, and defaults otherwise.
pub(super) fn defaults_beside<S: DeserializeOwned>(section: &str, mut table: Table) -> S {
    for list in LISTS.iter().filter_map(|list| list.strip_prefix(section)?.strip_prefix('.')) {
        table.insert(list.to_string(), Value::Array(Vec::new()));
    }
    for key in all().filter(|key| key.section() == section) {
        if let Some(value) = key.default_value() {
            table.entry(key.name()).or_insert(value);
        }
    }
    match S::deserialize(table) {
        Ok(section) => section,
        Err(error) => unreachable!("the rows of {section} and its struct differ: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::{Config, Settings, Sources};
    use super::*;

    #[test]
    fn the_defaults_of_the_structs_equal_an_empty_configuration() {
        let settings = Settings::read(&Sources::default()).unwrap();
        let loaded = Config::check(1, settings).unwrap().sections;
        assert_eq!(format!("{:?}", Sections::default()), format!("{loaded:?}"));
    }

    #[test]
    fn no_key_and_no_variable_is_there_twice() {
        let paths: BTreeSet<_> = known().map(|key| key.path).collect();
        let variables: BTreeSet<_> = known().map(Key::variable).collect();
        assert_eq!((paths.len(), variables.len()), (known().count(), known().count()));
    }

    #[test]
    fn every_default_is_within_its_own_range_and_every_key_says_why() {
        for key in all() {
            if let Some(value) = key.default_value() {
                assert_eq!(key.check(&value), Ok(()), "{}", key.path);
            }
            assert!(key.about.ends_with('.'), "{}: {:?}", key.path, key.about);
        }
    }

    #[test]
    fn a_typing_error_finds_the_key_that_was_meant() {
        assert_eq!(nearest("connections.per_nod"), Some("connections.per_node"));
        assert_eq!(nearest("conections.per_node"), Some("connections.per_node"));
        assert_eq!(nearest("http.per_node"), Some("connections.per_node"));
        assert_eq!(nearest("upstream.comand"), Some("upstream.command"));
        assert_eq!(nearest("qqqqqqqqqq.zzzzzzzzz"), None);
    }
}
