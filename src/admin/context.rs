//! What the admin routes share.

use std::sync::Arc;

use super::reload::ReloadHandle;
use super::state::NodeState;
use super::token::AdminToken;
use crate::admission::CurrentRates;
use crate::auth::host_check::HostCheck;
use crate::pipeline::Snapshots;

/// State shared by the routes.
pub struct Admin {
    /// Source of the status.
    pub source: Arc<NodeState>,
    /// Token that an admin request must carry.
    pub token: AdminToken,
    /// Checks who asks: a foreign page must not read `/cluster`.
    pub host_check: HostCheck,
    /// Applies a changed configuration.
    pub reload: ReloadHandle,
    /// Limits on the rates of single clients, if they are on.
    pub rates: CurrentRates,
    /// The routes, keys and roles in effect.
    pub snapshots: Snapshots,
}
