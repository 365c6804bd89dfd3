//! Admin requests, the responses to them, and refusals.
//!
//! An admin request is read strictly: half understood, it would do something else than was meant.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Body of `POST /cluster/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// The node that is meant.
    pub node: u64,
    /// Whether it hands over its work, or takes new work again.
    pub draining: bool,
}

/// Body of `POST /cluster/transfer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The voter to lead; `None`: any other.
    #[serde(default)]
    pub to: Option<u64>,
}

/// Body of `POST /cluster/remove`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remove {
    /// The node that is meant.
    pub node: u64,
    /// Whether the node is lost, so that it need not be drained.
    #[serde(default)]
    pub dead: bool,
    /// With `dead`: the node is not running, so the connections that it keeps are free at once.
    /// Omitted if false, because older releases do not have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// Response to [`Drain`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drained {
    /// As requested.
    pub draining: bool,
    /// As requested.
    pub node: u64,
}

/// Response to [`Transfer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transferred {
    /// The node that leads now.
    pub leader: u64,
}

/// Response to [`Remove`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Removed {
    /// As requested.
    pub node: u64,
    /// Always true.
    pub removed: bool,
}

/// Body of `POST /cluster/reload`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reload {
    /// Only report what would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Response to `POST /cluster/reload`: the changes of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reloaded {
    /// Nothing was applied; the other members say what a reload would do.
    pub dry_run: bool,
    /// Upstreams that were started.
    pub added: Vec<String>,
    /// Upstreams that end when their running requests are over.
    pub removed: Vec<String>,
    /// Upstreams with other settings or other secrets.
    pub changed: Vec<String>,
    /// Keys with a new value that is in use now.
    pub applied: Vec<String>,
    /// Keys with a new value that the node uses only after a restart.
    pub needs_restart: Vec<String>,
}

impl fmt::Display for Reloaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.dry_run {
            f.write_str("dry run, nothing was applied: ")?;
        }
        let parts = [("new", &self.added), ("removed", &self.removed), ("changed", &self.changed)];
        let parts = parts.iter().filter(|(_, names)| !names.is_empty());
        let parts: Vec<String> = parts.map(|(what, names)| format!("{what}: {}", names.join(", "))).collect();
        match parts.as_slice() {
            [] => write!(f, "no upstream has changed")?,
            parts => write!(f, "upstreams {}", parts.join("; "))?,
        }
        if !self.applied.is_empty() {
            write!(f, ". New values for: {}", self.applied.join(", "))?;
        }
        match self.needs_restart.as_slice() {
            [] => Ok(()),
            keys => write!(f, ". Restart the node for: {}", keys.join(", ")),
        }
    }
}

/// Body of a refusal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorBody {
    /// Why not, in one line.
    pub error: ErrorText,
}

/// Text of a refusal: plain, or in an object as in JSON-RPC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the names say it")]
pub enum ErrorText {
    Text(String),
    Object { message: String },
}

impl ErrorBody {
    /// A refusal because of `reason`.
    #[must_use]
    pub fn new(reason: &str) -> ErrorBody {
        ErrorBody { error: ErrorText::Text(reason.to_owned()) }
    }

    /// The text, however it was wrapped.
    #[must_use]
    pub fn into_text(self) -> String {
        match self.error {
            ErrorText::Text(text) | ErrorText::Object { message: text } => text,
        }
    }
}

impl Default for ErrorText {
    fn default() -> ErrorText {
        ErrorText::Text(String::new())
    }
}
