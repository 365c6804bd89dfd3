//! What the admin routes share.

use std::sync::Arc;

use super::state::NodeState;
use super::token::AdminToken;
use crate::admission::ClientRates;
use crate::api::Reloaded;
use crate::auth::host_check::HostCheck;

/// Reads the configuration again; the error is its problem. True: only report what would change.
pub type Reload = Box<dyn Fn(bool) -> Result<Reloaded, String> + Send + Sync>;

/// State shared by the routes.
pub struct Admin {
    /// Source of the status.
    pub source: Arc<NodeState>,
    /// Token that an admin request must carry.
    pub token: AdminToken,
    /// Checks who asks: a foreign page must not read `/cluster`.
    pub host_check: HostCheck,
    /// Applies a changed configuration.
    pub reload: Reload,
    /// Limits on the rates of single clients, if they are on.
    pub rates: Option<Arc<ClientRates>>,
}
