//! How a listener ends, in two steps: first its clients leave, then the port closes.
//!
//! Between the two steps the owner ends the parts behind the port, and health checks are still answered.

use tokio_util::sync::CancellationToken;

use crate::admission::drain::DrainState;

/// The steps of an end; a clone shares them.
#[derive(Clone, Debug, Default)]
pub struct Ending {
    /// Whether new clients are admitted, and existing ones asked to leave.
    pub state: DrainState,
    /// Cancelled by the owner: new clients are refused, running requests may finish in time, health checks
    /// are answered.
    pub drain: CancellationToken,
    /// Cancelled by the listener once no client is left.
    pub drained: CancellationToken,
    /// Cancelled by the owner: the port closes.
    pub close: CancellationToken,
}

impl Ending {
    /// Both steps in one, for an owner without health checks.
    #[must_use]
    pub fn at_once(stop: CancellationToken) -> Ending {
        Ending { drain: stop.clone(), close: stop, ..Ending::default() }
    }
}
