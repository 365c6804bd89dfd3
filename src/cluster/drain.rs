//! Applies the cluster's decision that this node is drained.

use std::future::Future;
use std::sync::Arc;

use erlmcp_raft::View;
use tokio::sync::watch;

use crate::admin::is_draining;
use crate::admission::drain::DrainState;

/// Sets `state` at once to the cluster's value for `node`, and then after each change.
pub(crate) fn follow(
    node: u64,
    mut view: watch::Receiver<Arc<View>>,
    state: DrainState,
) -> impl Future<Output = ()> + Send {
    let tell = move |view: &mut watch::Receiver<Arc<View>>| {
        let draining = is_draining(&view.borrow_and_update(), node);
        if state.set_draining(draining) {
            let now = if draining { "draining: refusing new clients" } else { "back in service" };
            tracing::info!(node, "{now}");
        }
    };
    // Before the port opens: a node that was drained when it stopped must not admit clients.
    tell(&mut view);
    async move {
        while view.changed().await.is_ok() {
            tell(&mut view);
        }
    }
}
