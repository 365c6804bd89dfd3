//! Readiness of an upstream for the clients of each era: a level that calls wait for while a start is under
//! way.

use std::sync::Arc;

use tokio::sync::watch;

use crate::mcp::{Era, RpcError};
use crate::upstream::options::START_TIMEOUT;
use crate::upstream::upstream_state::UpstreamState;

/// Readiness of an upstream for the clients of one era.
///
/// `T`: the connection that serves them.
#[derive(Clone)]
pub(crate) enum Availability<T> {
    /// Not known yet, or starting for the first time.
    Starting,
    /// It serves, over this.
    Ready(T),
    /// Unused for a while; the next request starts it.
    Idle,
    /// No, for this reason; later perhaps.
    Unavailable(Arc<str>),
}

/// Readiness for both eras, as levels that calls wait for.
pub(crate) struct EraAvailability<T> {
    modern: watch::Sender<Availability<T>>,
    legacy: watch::Sender<Availability<T>>,
}

impl<T: Clone> EraAvailability<T> {
    /// State of an upstream before its probe.
    pub(crate) fn new() -> EraAvailability<T> {
        let starting = || watch::Sender::new(Availability::Starting);
        EraAvailability { modern: starting(), legacy: starting() }
    }

    fn of(&self, era: Era) -> &watch::Sender<Availability<T>> {
        match era {
            Era::Modern => &self.modern,
            Era::Legacy => &self.legacy,
        }
    }

    /// Sets the readiness for `era`.
    pub(crate) fn set(&self, era: Era, availability: Availability<T>) {
        self.of(era).send_replace(availability);
    }

    /// Makes both eras unavailable, for the same reason.
    pub(crate) fn set_unavailable(&self, reason: &str) {
        for era in [Era::Modern, Era::Legacy] {
            self.set(era, Availability::Unavailable(reason.into()));
        }
    }

    /// Resolves when the readiness for `era` is set again.
    pub(crate) fn change(&self, era: Era) -> impl Future<Output = ()> + use<T> {
        let mut watch = self.of(era).subscribe();
        async move { drop(watch.changed().await) }
    }

    /// Connection that serves `era` now, if there is one.
    pub(crate) fn now(&self, era: Era) -> Option<T> {
        match &*self.of(era).borrow() {
            Availability::Ready(open) => Some(open.clone()),
            _ => None,
        }
    }

    /// Resolves when one of `eras`, all asleep until now, is wanted.
    pub(crate) async fn wanted(&self, eras: &[Era]) {
        let (mut modern, mut legacy) = (self.modern.subscribe(), self.legacy.subscribe());
        let is_wanted = |availability: &Availability<T>| !matches!(availability, Availability::Idle);
        tokio::select! {
            _ = modern.wait_for(is_wanted), if eras.contains(&Era::Modern) => {}
            _ = legacy.wait_for(is_wanted), if eras.contains(&Era::Legacy) => {}
        }
    }

    /// Lets it start if it is asleep.
    pub(crate) fn wake(&self, era: Era) {
        self.of(era).send_if_modified(|availability| {
            let is_idle = matches!(availability, Availability::Idle);
            if is_idle {
                *availability = Availability::Starting;
            }
            is_idle
        });
    }

    /// Connection that serves `era`. Waits for a first start, in bounded time; fails at once while the
    /// upstream is not available.
    ///
    /// # Errors
    /// An error with the reason why `method` cannot be served.
    pub(crate) async fn ready(&self, state: &UpstreamState, era: Era, method: &str) -> Result<T, RpcError> {
        let mut availability = self.of(era).subscribe();
        self.wake(era);
        let within = START_TIMEOUT;
        let known = tokio::time::timeout(
            within,
            availability.wait_for(|availability| {
                matches!(availability, Availability::Ready(_) | Availability::Unavailable(_))
            }),
        )
        .await;
        let reason = match known.as_ref().map(|known| known.as_deref()) {
            Ok(Ok(Availability::Ready(open))) => return Ok(open.clone()),
            Ok(Ok(Availability::Unavailable(reason))) => reason.to_string(),
            _ => format!("still starting after {} s; try again later", within.as_secs()),
        };
        Err(state.down(method, &reason))
    }
}
