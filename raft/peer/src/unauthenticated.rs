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
const STRANGERS_MAX: usize = 256;

/// Time until the first request that is signed.
const STRANGER_TIME: Duration = Duration::from_secs(5);

/// The unauthenticated connections of one port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Strangers(Arc<Mutex<VecDeque<Arc<Standing>>>>);

/// State of a connection.
#[derive(Debug, Default)]
struct Standing {
    news: Notify,
    leave: Notify,
}

/// One connection. Dropping it frees its slot, if it still has one.
#[derive(Debug)]
pub(crate) struct Guest {
    standing: Arc<Standing>,
    strangers: Strangers,
}

impl Guest {
    /// Marks the connection as authenticated.
    pub(crate) fn prove(&self) {
        self.standing.news.notify_one();
    }

    /// Waits until the connection is authenticated, which frees the slot. False if the time is up or another
    /// connection took the slot.
    pub(crate) async fn proven(&self) -> bool {
        let is_proven = tokio::select! {
            biased;
            () = self.standing.news.notified() => true,
            () = self.standing.leave.notified() => false,
            () = tokio::time::sleep(STRANGER_TIME) => false,
        };
        self.strangers.forget(&self.standing);
        is_proven
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.strangers.forget(&self.standing);
    }
}

impl Strangers {
    /// Takes a slot for a new connection, if necessary that of the oldest.
    pub(crate) fn admit(&self) -> Guest {
        let standing = Arc::new(Standing::default());
        let mut all = self.0.lock();
        if all.len() >= STRANGERS_MAX
            && let Some(oldest) = all.pop_front()
        {
            oldest.leave.notify_one();
        }
        all.push_back(standing.clone());
        Guest { standing, strangers: self.clone() }
    }

    fn forget(&self, standing: &Arc<Standing>) {
        self.0.lock().retain(|other| !Arc::ptr_eq(other, standing));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_unauthenticated_connection_is_closed_for_a_new_one() {
        let strangers = Strangers::default();
        let all: Vec<Guest> = (0..STRANGERS_MAX).map(|_| strangers.admit()).collect();
        let mut oldest = std::pin::pin!(all[0].proven());
        let mut second = std::pin::pin!(all[1].proven());
        assert!(poll!(oldest.as_mut()).is_pending() && poll!(second.as_mut()).is_pending());
        let newcomer = strangers.admit();
        assert!(!oldest.await);
        assert!(poll!(second.as_mut()).is_pending());
        newcomer.prove();
        assert!(newcomer.proven().await);
        assert_eq!(strangers.0.lock().len(), STRANGERS_MAX - 1);
        let begin = tokio::time::Instant::now();
        assert!(!second.await, "it never proved anything");
        assert!(begin.elapsed() <= STRANGER_TIME);
    }

    #[test]
    fn a_connection_that_ends_by_itself_frees_its_slot() {
        let strangers = Strangers::default();
        drop(strangers.admit());
        assert!(strangers.0.lock().is_empty());
    }
}
