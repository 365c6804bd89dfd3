//! API keys and roles.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::metrics::plural;

/// Names of one kind that a line for people shows. JSON has all.
const SHOWN_MAX: usize = 20;

/// Authentication on the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessSummary {
    /// `open` or `required`.
    pub mode: String,
    /// Number of API keys.
    pub keys: u64,
    /// The roles file in effect; 0 before the first.
    pub revision: u64,
}

/// One API key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyEntry {
    /// Its name.
    pub name: String,
    /// Time of its creation, in seconds since 1970.
    pub created_at_unix_s: u64,
    /// Time from which it is refused, in seconds since 1970.
    pub expires_at_unix_s: Option<u64>,
    /// That time has come.
    pub expired: bool,
}

/// Response to `GET /cluster/keys`, and with only the key in question to its actions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyList {
    /// By name.
    pub keys: Vec<KeyEntry>,
}

/// Body of `POST /cluster/keys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddKey {
    /// A name that no key has.
    pub name: String,
    /// SHA-256 of the key, hexadecimal.
    pub sha256: String,
    /// Seconds until it expires; without them it never does.
    pub expires_in_s: Option<u64>,
}

/// Body of `POST /cluster/keys/remove`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveKey {
    /// Its name.
    pub name: String,
}

/// Response to `GET /cluster/access`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolesReport {
    /// The number of the roles file; 0 before the first.
    pub revision: u64,
    /// The file, as it was applied.
    pub text: String,
}

/// Body of `POST /cluster/access`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyRoles {
    /// Name of the file, for errors.
    pub file: String,
    /// Its TOML.
    pub text: String,
    /// Only report what it would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Response to that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedRoles {
    /// The roles file that is in effect now.
    pub revision: u64,
    /// Nothing was changed.
    pub dry_run: bool,
    /// The changes, by the lists of the responding node.
    pub changes: Vec<RightsChange>,
    /// Members and patterns that match nothing, each with its line.
    pub warnings: Vec<String>,
}

/// What a roles file changes for some principals, or for an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RightsChange {
    /// Such as `key:ci` or `/mcp/review`.
    pub who: Vec<String>,
    /// Such as `tool github__create_issue`.
    pub gains: Vec<String>,
    /// In the same form.
    pub loses: Vec<String>,
}

/// Body of `POST /cluster/access/explain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Explain {
    /// `key:NAME` or `anonymous`.
    pub principal: String,
    /// A tool, prompt or resource, as it is listed.
    pub name: String,
    /// The name of an endpoint; without one `/mcp`.
    pub endpoint: Option<String>,
}

/// Response to that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    /// Whether it is listed and may be used, at least with some arguments.
    pub allowed: bool,
    /// The rules that decide, with their lines.
    pub reason: String,
}

impl fmt::Display for AccessSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AccessSummary { mode, keys, revision } = self;
        match revision {
            _ if mode.is_empty() => Ok(()),
            0 => write!(f, "{mode}, {keys} key{}, no roles", plural(*keys)),
            _ => write!(f, "{mode}, {keys} key{}, roles of revision {revision}", plural(*keys)),
        }
    }
}

/// The first of `all`, and how many more there are.
fn some(all: &[String]) -> impl Iterator<Item = String> {
    let more = (all.len() > SHOWN_MAX).then(|| format!("{} more (see --json)", all.len() - SHOWN_MAX));
    all.iter().take(SHOWN_MAX).cloned().chain(more)
}

impl fmt::Display for AppliedRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for RightsChange { who, gains, loses } in &self.changes {
            writeln!(f, "{}", some(who).collect::<Vec<_>>().join(", "))?;
            some(gains).try_for_each(|name| writeln!(f, "  gains {name}"))?;
            some(loses).try_for_each(|name| writeln!(f, "  loses {name}"))?;
        }
        if self.changes.is_empty() {
            writeln!(f, "nobody gains or loses anything that is listed")?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        match self.dry_run {
            true => writeln!(f, "nothing was changed (--dry-run)"),
            false => writeln!(f, "revision {} is in effect", self.revision),
        }
    }
}
