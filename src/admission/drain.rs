//! How a node leaves service: drained by an operator, which can be undone, or stopping, which cannot.
//!
//! One value shared by all transports. Every connection and request reads it, so it consists of two atomics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Whether the node leaves service; a clone shares it.
#[derive(Clone, Debug, Default)]
pub struct DrainState(Arc<Turns>);

#[derive(Debug, Default)]
struct Turns {
    /// Odd while an operator drains the node; each drain and each end of one adds one.
    turn: AtomicU64,
    is_stopping: AtomicBool,
}

/// Time at which a connection arrived, relative to drains. The default is before all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival(u64);

impl DrainState {
    /// An operator drains the node, or takes that back; whether that is a change. One caller at a time.
    pub fn set_draining(&self, draining: bool) -> bool {
        let is_change = self.is_draining() != draining;
        if is_change {
            self.0.turn.fetch_add(1, Ordering::Relaxed);
        }
        is_change
    }

    /// Whether an operator drains the node: no new sessions.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.0.turn.load(Ordering::Relaxed) % 2 == 1
    }

    /// The mark of a connection that arrives now.
    #[must_use]
    pub fn arrival(&self) -> Arrival {
        Arrival(self.0.turn.load(Ordering::Relaxed))
    }

    /// Whether the node is drained, and was already when that connection arrived.
    #[must_use]
    pub fn came_while_draining(&self, arrival: Arrival) -> bool {
        self.is_draining() && self.arrival() == arrival
    }

    /// The node is stopping: clients are asked to leave from now on.
    pub fn stop(&self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether it does.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_since_the_current_drain_are_new() {
        let state = DrainState::default();
        let before = state.arrival();
        assert!(!state.came_while_draining(before));
        assert!(state.set_draining(true) && !state.set_draining(true));
        let within = state.arrival();
        assert!(state.came_while_draining(within) && !state.came_while_draining(before));
        assert!(state.set_draining(false) && !state.set_draining(false));
        assert!(!state.came_while_draining(within));
        // In a second drain, clients that arrived during the first one count as admitted since.
        state.set_draining(true);
        assert!(!state.came_while_draining(within) && !state.came_while_draining(before));
        assert!(!state.came_while_draining(Arrival::default()));
    }
}
