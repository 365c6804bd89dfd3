//! Times for tests on a busy machine with two cores; the product's are in its configuration. Also part of the
//! tests in `tests/`, by its path.

use std::time::Duration;

use super::Timing;

/// All times and thresholds.
pub(crate) fn timing() -> Timing {
    Timing {
        // Also the time limit for the response to a heartbeat.
        heartbeat: Duration::from_millis(600),
        // A leader keeps its office through a stall of some seconds.
        election_min: Duration::from_secs(2),
        election_max: Duration::from_secs(3),
        propose: Duration::from_secs(60),
        operate: Duration::from_secs(60),
        transfer_leadership: Duration::from_secs(60),
        // Replicas without a node around them exchange no metrics, so their leader gets no regular requests.
        unheard: Duration::from_secs(3_600),
        join_backoff: Duration::from_secs(1),
        promote_after: Duration::from_secs(5),
        replace_after: Duration::from_secs(3_600),
        reconcile: Duration::from_millis(250),
        lag_max: 250,
        snapshot_entries: 5_000,
        keep_entries: 1_000,
    }
}
