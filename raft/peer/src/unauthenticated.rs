//! Connections to the peer port that are not authenticated yet.
//!
//! They are few and short: a connection that does not finish its TLS handshake is closed soon, and the oldest
//! is closed if a new one needs its slot. A peer needs its slot only for the handshake, so a crowd of silent
//! connections cannot keep it out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Most unauthenticated connections at the same time.
const UNAUTHENTICATED_MAX: usize = 256;

/// Time limit for the handshake.
const AUTH_TIME: Duration = Duration::from_secs(5);

/// The unauthenticated connections of one port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unauthenticated(Arc<Mutex<VecDeque<Arc<Notify>>>>);

/// One connection. Dropping it frees its slot, if it still has one.
#[derive(Debug)]
pub(crate) struct NewConnection {
    evicted: Arc<Notify>,
    unauthenticated: Unauthenticated,
}

impl NewConnection {
    /// Resolves when the connection must be closed: the time is up, or another connection took the slot.
    pub(crate) async fn expired(&self) {
        let _ = tokio::time::timeout(AUTH_TIME, self.evicted.notified()).await;
    }
}

impl Drop for NewConnection {
    fn drop(&mut self) {
        self.unauthenticated.0.lock().retain(|other| !Arc::ptr_eq(other, &self.evicted));
    }
}

impl Unauthenticated {
    /// Takes a slot for a new connection, if necessary that of the oldest.
    pub(crate) fn admit(&self) -> NewConnection {
        let evicted = Arc::new(Notify::new());
        let mut all = self.0.lock();
        if all.len() >= UNAUTHENTICATED_MAX
            && let Some(oldest) = all.pop_front()
        {
            oldest.notify_one();
        }
        all.push_back(evicted.clone());
        NewConnection { evicted, unauthenticated: self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_unauthenticated_connection_is_closed_for_a_new_one() {
        let unauthenticated = Unauthenticated::default();
        let all: Vec<NewConnection> = (0..UNAUTHENTICATED_MAX).map(|_| unauthenticated.admit()).collect();
        let mut oldest = std::pin::pin!(all[0].expired());
        let mut second = std::pin::pin!(all[1].expired());
        assert!(poll!(oldest.as_mut()).is_pending() && poll!(second.as_mut()).is_pending());
        let newcomer = unauthenticated.admit();
        assert!(poll!(oldest).is_ready());
        assert!(poll!(second.as_mut()).is_pending());
        drop(newcomer);
        assert_eq!(unauthenticated.0.lock().len(), UNAUTHENTICATED_MAX - 1);
        let begin = tokio::time::Instant::now();
        second.await;
        assert!(begin.elapsed() <= AUTH_TIME);
    }

    #[test]
    fn a_connection_that_ends_by_itself_frees_its_slot() {
        let unauthenticated = Unauthenticated::default();
        drop(unauthenticated.admit());
        assert!(unauthenticated.0.lock().is_empty());
    }
}
