//! Contact with the collector: whether it takes spans, and how many wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::signal::NotSent;
use crate::telemetry::metrics::{Metric, Registry};

/// Reasons in `erlmcp_telemetry_dropped_total`.
const QUEUE_FULL: &str = "queue_full";
const NOT_TAKEN: &str = "not_taken";
const TOO_MANY: &str = "too_many";

/// Shared by those who make spans, the one who sends them, and the one who looks for the collector.
#[derive(Debug)]
pub(super) struct CollectorContact {
    endpoint: String,
    /// Spans are made.
    is_open: AtomicBool,
    /// Spans that have begun and were not sent yet.
    waiting: AtomicUsize,
    waiting_max: usize,
    reported: Mutex<LastReport>,
    metrics: Arc<Registry>,
    /// Spans were refused: look at once what is wrong.
    pub(super) refused: Notify,
}

/// The last line in the log about the collector.
#[derive(Debug, Default)]
enum LastReport {
    #[default]
    Nothing,
    Absent,
    /// It takes spans; the last error, if the log has not named it yet.
    Well(Option<String>),
    /// It has stopped to take them, when so many had been dropped.
    Lost {
        dropped: u64,
    },
}

impl CollectorContact {
    /// No contact yet. At most `waiting_max` spans wait.
    pub(super) fn new(endpoint: String, waiting_max: usize, metrics: Arc<Registry>) -> Arc<CollectorContact> {
        Arc::new(CollectorContact {
            endpoint,
            is_open: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            waiting_max,
            reported: Mutex::default(),
            metrics,
            refused: Notify::new(),
        })
    }

    /// Whether spans are made at all.
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Reserves a slot in the queue for a new span. Returns false if the queue is full.
    pub(super) fn queue(&self) -> bool {
        let has_room = self.waiting.fetch_add(1, Ordering::Relaxed) < self.waiting_max;
        if !has_room {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            self.metrics.add_to(Metric::TelemetryDropped, QUEUE_FULL, 1);
        }
        has_room
    }

    /// Counts a request that is not traced because there were too many in this second.
    pub(super) fn too_many(&self) {
        self.metrics.add_to(Metric::TelemetryDropped, TOO_MANY, 1);
    }

    /// `count` spans have left the queue; with an error they are lost.
    pub(super) fn sent(&self, count: usize, error: Option<String>) {
        self.waiting.fetch_sub(count, Ordering::Relaxed);
        let mut reported = self.reported.lock();
        if error.is_some() {
            self.metrics.add_to(
                Metric::TelemetryDropped,
                NOT_TAKEN,
                i64::try_from(count).unwrap_or(i64::MAX),
            );
            self.is_open.store(false, Ordering::Relaxed);
            if let LastReport::Well(unsaid) = &mut *reported {
                *unsaid = error;
            }
            self.refused.notify_one();
        } else if let LastReport::Lost { dropped } = *reported {
            let dropped = self.dropped() - dropped;
            tracing::info!(endpoint = self.endpoint, dropped, "the collector accepts traces again");
            *reported = LastReport::Well(None);
        }
    }

    /// Notes whether the collector took an empty message. Logs a change once.
    pub(super) fn looked(&self, response: Result<(), NotSent>) {
        self.is_open.store(response.is_ok(), Ordering::Relaxed);
        let (endpoint, mut reported) = (&self.endpoint, self.reported.lock());
        let reason = match (response, &mut *reported) {
            (Ok(()), LastReport::Nothing | LastReport::Absent) => {
                tracing::info!(endpoint, "sending traces to a collector");
                *reported = LastReport::Well(None);
                return;
            }
            (Ok(()), LastReport::Well(unsaid)) => unsaid.take(),
            (Err(NotSent { is_absent: true, .. }), LastReport::Nothing) => {
                tracing::info!(
                    endpoint,
                    "no collector listens, so there are no traces (telemetry.otlp_endpoint)"
                );
                *reported = LastReport::Absent;
                return;
            }
            (Err(error), LastReport::Nothing | LastReport::Well(_)) => Some(error.reason),
            (Ok(()), LastReport::Lost { .. }) | (Err(_), LastReport::Absent | LastReport::Lost { .. }) => {
                None
            }
        };
        if let Some(reason) = reason {
            tracing::warn!(
                endpoint,
                reason,
                "the collector does not accept traces; further failures are only counted"
            );
            *reported = LastReport::Lost { dropped: self.dropped() };
        }
    }

    fn dropped(&self) -> u64 {
        self.metrics.by_label(Metric::TelemetryDropped).values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(is_absent: bool) -> Result<(), NotSent> {
        Err(NotSent { reason: "503".to_owned(), is_absent, is_unwanted: false })
    }

    #[test]
    fn spans_are_made_only_while_the_collector_takes_them_and_the_queue_has_room() {
        let metrics = Arc::<Registry>::default();
        let contact = CollectorContact::new("http://c".to_owned(), 2, metrics.clone());
        let dropped =
            |reason: &str| metrics.by_label(Metric::TelemetryDropped).get(reason).copied().unwrap_or(0);
        assert!(!contact.is_open());
        contact.looked(refused(true));
        assert!(!contact.is_open());
        contact.looked(Ok(()));
        assert!(contact.is_open() && contact.queue() && contact.queue() && !contact.queue());
        assert_eq!(dropped(QUEUE_FULL), 1);
        contact.sent(1, None);
        assert!(contact.queue(), "there is room again");
        contact.sent(2, Some("503".to_owned()));
        assert!(!contact.is_open());
        assert_eq!(dropped(NOT_TAKEN), 2);
        // It takes empty messages, but no spans: they are tried again, and the log says so once.
        contact.looked(Ok(()));
        assert!(contact.is_open() && matches!(*contact.reported.lock(), LastReport::Lost { dropped: 3 }));
        assert!(contact.queue());
        contact.sent(1, None);
        assert!(matches!(*contact.reported.lock(), LastReport::Well(None)));
    }
}
