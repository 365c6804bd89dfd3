//! Connections to the peer port that are not authenticated yet.
//!
//! They are few and short: a connection without a signed request is closed soon, and the oldest is closed if
//! a new one needs its slot. A peer signs its first request, so a crowd of other connections cannot keep it
//! out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Most unauthenticated connections at the same time.
const UNAUTHENTICATED_MAX: usize = 256;

/// Time until the first request that is signed.
const AUTH_TIME: Duration = Duration::from_secs(5);

/// The unauthenticated connections of one port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unauthenticated(Arc<Mutex<VecDeque<Arc<Signals>>>>);

/// State of a connection.
#[derive(Debug, Default)]
struct Signals {
    news: Notify,
    leave: Notify,
}

/// One connection. Dropping it frees its slot, if it still has one.
#[derive(Debug)]
pub(crate) struct NewConnection {
    signals: Arc<Signals>,
    unauthenticated: Unauthenticated,
}

impl NewConnection {
    /// Marks the connection as authenticated.
    pub(crate) fn prove(&self) {
        self.signals.news.notify_one();
    }

    /// Waits until the connection is authenticated, which frees the slot. False if the time is up or another
    /// connection took the slot.
    pub(crate) async fn proven(&self) -> bool {
        let is_proven = tokio::select! {
            biased;
            () = self.signals.news.notified() => true,
            () = self.signals.leave.notified() => false,
            () = tokio::time::sleep(AUTH_TIME) => false,
        };
        self.unauthenticated.forget(&self.signals);
        is_proven
    }
}

impl Drop for NewConnection {
    fn drop(&mut self) {
        self.unauthenticated.forget(&self.signals);
    }
}

impl Unauthenticated {
    /// Takes a slot for a new connection, if necessary that of the oldest.
    pub(crate) fn admit(&self) -> NewConnection {
        let signals = Arc::new(Signals::default());
        let mut all = self.0.lock();
        if all.len() >= UNAUTHENTICATED_MAX
            && let Some(oldest) = all.pop_front()
        {
            oldest.leave.notify_one();
        }
        all.push_back(signals.clone());
        NewConnection { signals, unauthenticated: self.clone() }
    }

    fn forget(&self, signals: &Arc<Signals>) {
        self.0.lock().retain(|other| !Arc::ptr_eq(other, signals));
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
        let mut oldest = std::pin::pin!(all[0].proven());
        let mut second = std::pin::pin!(all[1].proven());
        assert!(poll!(oldest.as_mut()).is_pending() && poll!(second.as_mut()).is_pending());
        let newcomer = unauthenticated.admit();
        assert!(!oldest.await);
        assert!(poll!(second.as_mut()).is_pending());
        newcomer.prove();
        assert!(newcomer.proven().await);
        assert_eq!(unauthenticated.0.lock().len(), UNAUTHENTICATED_MAX - 1);
        let begin = tokio::time::Instant::now();
        assert!(!second.await, "it never proved anything");
        assert!(begin.elapsed() <= AUTH_TIME);
    }

    #[test]
    fn a_connection_that_ends_by_itself_frees_its_slot() {
        let unauthenticated = Unauthenticated::default();
        drop(unauthenticated.admit());
        assert!(unauthenticated.0.lock().is_empty());
    }
}
