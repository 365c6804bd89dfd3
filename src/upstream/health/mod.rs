//! Health of an upstream, as one value for status and metrics.

pub(super) mod availability;
pub(super) mod backoff;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::api::{HealthState, UpstreamCounts};
use crate::telemetry::metrics::{Histogram, Metric, Registry, Series};
use crate::util::clock;

/// Longest error text kept, in bytes.
const ERROR_BYTES_MAX: usize = 500;

/// Counters of one upstream, in the registry of the node.
#[derive(Debug)]
pub(super) struct UpstreamCounters {
    /// Requests forwarded.
    pub calls: Arc<Series>,
    /// Times until they were answered.
    pub durations: Arc<Histogram>,
    /// Requests that ended in an error of the node (down, timeout, ...), not those that the upstream
    /// returned.
    pub failures: Arc<Series>,
    /// Lines or events that were no JSON-RPC message, or longer than the limit.
    pub invalid: Arc<Series>,
    /// Responses without a caller: unknown ids, repeated responses, responses after a timeout.
    pub unexpected: Arc<Series>,
    /// Dropped notifications: no client for them, or a client that reads too slowly.
    pub dropped: Arc<Series>,
    /// Dropped messages (server requests, log lines) that could not be assigned to one client.
    pub unowned: Arc<Series>,
    /// Sessions or processes of clients that were evicted.
    pub evicted: Arc<Series>,
}

impl UpstreamCounters {
    /// Those of `upstream`.
    pub(super) fn of(metrics: &Registry, upstream: &str) -> UpstreamCounters {
        let series = |metric| metrics.series(metric, upstream);
        UpstreamCounters {
            calls: series(Metric::UpstreamCalls),
            durations: metrics.histogram(Metric::UpstreamDuration, upstream),
            failures: series(Metric::UpstreamCallsFailed),
            invalid: series(Metric::UpstreamInvalid),
            unexpected: series(Metric::UpstreamUnexpected),
            dropped: series(Metric::UpstreamDropped),
            unowned: series(Metric::UpstreamUnowned),
            evicted: series(Metric::UpstreamEvicted),
        }
    }

    /// All of them now.
    pub(super) fn view(&self) -> UpstreamCounts {
        UpstreamCounts {
            calls: self.calls.value(),
            failures: self.failures.value(),
            invalid: self.invalid.value(),
            unexpected: self.unexpected.value(),
            dropped: self.dropped.value(),
            unowned: self.unowned.value(),
            evicted: self.evicted.value(),
        }
    }
}

/// The changing part, behind a lock that is held for a copy only.
#[derive(Debug)]
pub(super) struct HealthCell {
    inner: Mutex<HealthSnapshot>,
}

#[derive(Clone, Debug)]
pub(super) struct HealthSnapshot {
    pub(super) state: HealthState,
    pub(super) since_unix_ms: u64,
    pub(super) last_error: Option<String>,
    /// `last_error` for operators, with the last output of the program.
    pub(super) cause: Option<String>,
    pub(super) restarts: u64,
    /// Number of failures in a row with `last_error`.
    alike: u64,
    /// The last failure was logged, so its end is worth a line too.
    is_told: bool,
}

impl HealthCell {
    pub(super) fn new() -> HealthCell {
        let snapshot = HealthSnapshot {
            state: HealthState::Starting,
            since_unix_ms: clock::unix_ms(),
            last_error: None,
            cause: None,
            restarts: 0,
            alike: 0,
            is_told: false,
        };
        HealthCell { inner: Mutex::new(snapshot) }
    }

    pub(super) fn read(&self) -> HealthSnapshot {
        self.inner.lock().clone()
    }

    pub(super) fn set(&self, state: HealthState) {
        let mut snapshot = self.inner.lock();
        if snapshot.state != state && snapshot.state != HealthState::Stopped {
            // Attempts to start do not interrupt an outage.
            let is_out = |state| matches!(state, HealthState::Down | HealthState::Starting);
            if !(is_out(snapshot.state) && is_out(state)) {
                snapshot.since_unix_ms = clock::unix_ms();
            }
            snapshot.state = state;
        }
    }

    pub(super) fn restarting(&self) {
        self.inner.lock().restarts += 1;
        self.set(HealthState::Starting);
    }

    /// Notes that it responds. True if that is the end of an outage that was logged.
    pub(super) fn ready(&self) -> bool {
        self.set(HealthState::Ready);
        std::mem::take(&mut self.inner.lock().is_told)
    }

    /// Notes that it has been well for so long that its next failure is news, whatever it is.
    pub(super) fn healthy(&self) {
        self.inner.lock().alike = 0;
    }

    /// Records a failure. Returns their number in a row if it should be logged: the first time, then at
    /// growing intervals.
    /// `cause` is `reason` with what only operators may read.
    pub(super) fn failed(&self, reason: &str, cause: &str) -> Option<u64> {
        self.set(HealthState::Down);
        let end = reason.floor_char_boundary(ERROR_BYTES_MAX);
        let mut snapshot = self.inner.lock();
        let is_alike = snapshot.last_error.as_deref() == Some(&reason[..end]);
        snapshot.alike = if is_alike { snapshot.alike + 1 } else { 1 };
        snapshot.last_error = Some(reason[..end].to_owned());
        snapshot.cause = Some(cause.to_owned());
        let is_worth = snapshot.alike.is_power_of_two();
        snapshot.is_told |= is_worth;
        is_worth.then_some(snapshot.alike)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_logged_at_growing_intervals_and_its_end_once() {
        let cell = HealthCell::new();
        let told: Vec<_> = (0..9).filter_map(|_| cell.failed("refused", "")).collect();
        assert_eq!(told, [1, 2, 4, 8]);
        assert_eq!((cell.failed("exit status: 1", ""), cell.failed("refused", "")), (Some(1), Some(1)));
        assert_eq!((cell.ready(), cell.ready()), (true, false));
        cell.healthy();
        assert_eq!(cell.failed("refused", ""), Some(1));
    }
}
