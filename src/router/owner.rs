//! Owner of an upstream's task: the legacy session that created it, else the principal.
//!
//! A client without session and without credentials has no identity: knowing the id of a task is its right to
//! the task.

use std::sync::Arc;

use crate::auth::Principal;
use crate::mcp::Caller;

/// Begins the owner of clients without session and without credentials.
const NOBODY: &str = "nobody";

/// One owner of tasks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Owner(Arc<str>);

impl Owner {
    /// The owner of what `caller` creates.
    pub(super) fn of(caller: &Caller) -> Owner {
        match &caller.session {
            Some(session) => Owner::session(session.key()),
            None => Owner::principal(&caller.principal),
        }
    }

    /// A client without a session.
    pub(super) fn principal(principal: &Principal) -> Owner {
        let kind = if principal.is_anonymous() { NOBODY } else { "principal" };
        Owner(format!("{kind} {}", principal.as_owner()).into())
    }

    /// The legacy session `key`.
    pub(super) fn session(key: &str) -> Owner {
        Owner(format!("session {key}").into())
    }

    /// Whether the owner can be distinguished from others.
    pub(super) fn is_somebody(&self) -> bool {
        !self.0.starts_with(NOBODY)
    }

    /// Bytes that seals are bound to.
    pub(super) fn binding(&self) -> &[u8] {
        self.0.as_bytes()
    }
}
