//! The first request of a node to the others: to which group do you belong, and who leads it?

use erlmcp_ledger::Incarnation;
use erlmcp_peer::LeaderHint;
use serde::{Deserialize, Serialize};

/// Path of the request.
pub(crate) const HELLO: &str = "/peer/v2/hello";

/// The response to [`HELLO`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// It belongs to a founded group.
    pub(crate) founded: bool,
    pub(crate) group: Option<Incarnation>,
    #[serde(default)]
    pub(crate) members: usize,
    #[serde(default)]
    pub(crate) applied: u64,
    /// The term of the responding node.
    #[serde(default)]
    pub(crate) term: u64,
    /// The leader with which it had recent contact.
    pub(crate) leader: Option<LeaderHint>,
    /// It leads itself.
    #[serde(default)]
    pub(crate) leads: bool,
}
