//! Everything that can change while the node runs, as one value. One task publishes it; a message takes it
//! once, so all its phases see the same state.

use std::sync::Arc;

use tokio::sync::watch;

use crate::access::Access;
use crate::admission::{ClientRates, CurrentRates};
use crate::config::ServiceConfig;
use crate::router::Routes;

/// The state under which a message is served.
#[derive(Clone)]
pub struct Snapshot {
    /// The providers and their lists.
    pub routes: Arc<Routes>,
    /// Limits on the rates of single clients, if they are on.
    pub rates: Option<Arc<ClientRates>>,
    /// API keys and roles.
    pub access: Arc<Access>,
}

impl Snapshot {
    /// The first one of a node.
    #[must_use]
    pub fn new(routes: Arc<Routes>, config: &ServiceConfig, access: Access) -> Arc<Snapshot> {
        Arc::new(Snapshot { routes, rates: ClientRates::new(config).map(Arc::new), access: Arc::new(access) })
    }
}

/// Reads the newest snapshot.
pub type Snapshots = watch::Receiver<Arc<Snapshot>>;

/// The rates of the newest of `snapshots`.
pub(super) fn current_rates(snapshots: Snapshots) -> CurrentRates {
    CurrentRates::new(move || snapshots.borrow().rates.clone())
}
