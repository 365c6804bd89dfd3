//! Lists that an upstream has announced as changed, as a level: a flood of announcements is one more reading
//! of the lists, not a queue.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::mcp::ListKind;

/// Announcements within this time are one change.
const SETTLE: Duration = Duration::from_millis(50);
/// Longest backoff between two readings of lists that an upstream announces as changed and that are not.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Number of announced changes for each of [`ListKind::ALL`].
type Announced = [u64; ListKind::ALL.len()];

/// Announcements of one upstream, from whatever connection.
#[derive(Debug, Default)]
pub(in crate::upstream) struct ListChanges(watch::Sender<Announced>);

/// Reader of the changes since it was created or last read.
pub(in crate::upstream) struct ListChangesReader {
    announced: watch::Receiver<Announced>,
    seen: Announced,
    /// Earliest time of the next reading.
    next_at: Instant,
    delay: Duration,
}

impl ListChanges {
    /// Takes the method of a notification; false if it announces no list change.
    pub(in crate::upstream) fn note_announced(&self, method: &str) -> bool {
        self.mark(|kind| *kind.changed_method() == *method)
    }

    /// Anything may have changed.
    pub(in crate::upstream) fn anything(&self) {
        self.mark(|_| true);
    }

    fn mark(&self, hits: impl Fn(ListKind) -> bool) -> bool {
        self.0.send_if_modified(|announced| {
            let mut any = false;
            for (count, _) in announced.iter_mut().zip(ListKind::ALL).filter(|(_, kind)| hits(*kind)) {
                *count += 1;
                any = true;
            }
            any
        })
    }

    /// A reader of changes announced from now on.
    pub(in crate::upstream) fn reader(&self) -> ListChangesReader {
        let announced = self.0.subscribe();
        let seen = *announced.borrow();
        ListChangesReader { announced, seen, next_at: Instant::now(), delay: SETTLE }
    }
}

impl ListChangesReader {
    /// Waits for changes and takes them. May be cancelled without loss.
    pub(in crate::upstream) async fn next(&mut self) -> Vec<ListKind> {
        let seen = self.seen;
        if self.announced.wait_for(|announced| *announced != seen).await.is_err() {
            return std::future::pending().await;
        }
        tokio::time::sleep_until(self.next_at.max(Instant::now() + SETTLE)).await;
        self.seen = *self.announced.borrow_and_update();
        let changed =
            ListKind::ALL.iter().zip(seen.iter().zip(self.seen)).filter(|(_, (old, new))| **old != *new);
        changed.map(|(kind, _)| *kind).collect()
    }

    /// Whether the lists that were announced last did differ. If not, the next ones wait longer.
    pub(in crate::upstream) fn found(&mut self, is_new: bool) {
        self.delay = if is_new { SETTLE } else { BACKOFF_MAX.min(self.delay * 2) };
        self.next_at = Instant::now() + self.delay;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_one_change() {
        let changes = ListChanges::default();
        let mut reader = changes.reader();
        for _ in 0..1_000 {
            assert!(changes.note_announced("notifications/resources/list_changed"));
        }
        assert!(!changes.note_announced("notifications/message"));
        assert_eq!(reader.next().await, [ListKind::Resources, ListKind::Templates]);
        assert!(tokio::time::timeout(Duration::from_secs(9), reader.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn lists_that_are_announced_for_nothing_are_read_less_and_less() {
        let changes = ListChanges::default();
        let mut reader = changes.reader();
        let begun = Instant::now();
        let mut readings = 0;
        while begun.elapsed() < Duration::from_secs(600) {
            changes.anything();
            reader.next().await;
            reader.found(false);
            readings += 1;
        }
        assert!((15..25).contains(&readings), "{readings}");
        // After a quiet time a change is seen at once.
        tokio::time::sleep(BACKOFF_MAX).await;
        changes.anything();
        tokio::time::timeout(SETTLE * 2, reader.next()).await.unwrap();
    }
}
