//! All streams of one session, within the bytes that the session and the node may keep.
//!
//! Messages that a reader has already received are dropped first, then those of streams without a reader,
//! oldest first. Only if the node is out of memory, notifications for a slow reader follow, and results last.

use std::collections::VecDeque;

use bytes::Bytes;

use super::account::Account;
use super::log::{After, LoggedEvent, StreamLog};
use crate::mcp::Id;

/// The session's own stream (GET).
pub const OWN: u64 = 0;
/// Streams kept in one session; running requests are fewer, so only finished ones are dropped.
const STREAMS_MAX: usize = 256;

/// The streams of one session.
#[derive(Debug)]
pub(super) struct Streams {
    /// Oldest first, behind the session's own.
    logs: Vec<StreamLog>,
    last: u64,
    readers: u64,
    bytes: usize,
    bytes_max: usize,
    account: Account,
}

impl Streams {
    pub(super) fn new(bytes_max: usize, account: Account) -> Streams {
        Streams { logs: Vec::new(), last: OWN, readers: 0, bytes: 0, bytes_max, account }
    }

    /// Opens the stream of one request and returns it with its first reader.
    pub(super) fn open(&mut self, request: Id) -> (u64, u64) {
        if self.logs.len() >= STREAMS_MAX {
            self.forget_oldest_finished();
        }
        self.last += 1;
        self.readers += 1;
        let mut log = StreamLog::default();
        (log.stream, log.request) = (self.last, Some(request));
        log.attach(self.readers, None);
        self.logs.push(log);
        (self.last, self.readers)
    }

    /// Lets a client read `stream` from after the event `after`; it replaces any earlier reader. Returns the
    /// reader's number and that of the last event that it already has.
    pub(super) fn attach(&mut self, stream: u64, after: Option<u64>) -> Option<(u64, u64)> {
        self.readers += 1;
        let reader = self.readers;
        if stream == OWN {
            self.begin_own();
        }
        let log = self.log(stream)?;
        let start = log.attach(reader, after);
        if let Some(response) = log.response_for_dropped(start) {
            let size = log.push(response);
            self.bytes += size;
            self.account.charge_event(size);
        }
        Some((reader, start))
    }

    /// The request whose response ends `stream`.
    pub(super) fn request_of(&self, stream: u64) -> Option<Id> {
        self.logs.iter().find(|log| log.stream == stream)?.request.clone()
    }

    /// The stream with the response to `request`, whose connection broke, if the client sends the same
    /// request again. `hash`: of its content.
    pub(super) fn broken(&self, request: &Id, hash: impl Fn() -> u64) -> Option<u64> {
        let is_same = |log: &&StreamLog| {
            log.request.as_ref() == Some(request)
                && !log.is_delivered()
                && log.broken.is_some_and(|it| it == hash())
        };
        self.logs.iter().find(is_same).map(|log| log.stream)
    }

    /// Keeps the response on `stream` for a client that sends the request again.
    pub(super) fn note_broken(&mut self, stream: u64, hash: u64) {
        if let Some(log) = self.log(stream) {
            log.broken = Some(hash);
        }
    }

    fn log(&mut self, stream: u64) -> Option<&mut StreamLog> {
        self.logs.iter_mut().find(|log| log.stream == stream)
    }

    fn begin_own(&mut self) {
        if self.log(OWN).is_none() {
            // Most sessions have no other.
            self.logs.reserve_exact(1);
            self.logs.insert(0, StreamLog::default());
        }
    }

    pub(super) fn detach(&mut self, stream: u64, reader: u64) {
        if let Some(log) = self.log(stream)
            && log.reader == reader
        {
            log.attached = false;
            self.fit();
        }
    }

    /// Takes the events that `reader` has not read yet.
    pub(super) fn take(
        &mut self,
        stream: u64,
        reader: u64,
        into: &mut VecDeque<(u64, LoggedEvent)>,
    ) -> After {
        let Some(log) = self.log(stream) else { return After::Ended };
        let after = log.take(reader, into);
        self.fit();
        after
    }

    /// Appends to `stream`; the event is lost if the stream no longer exists. `last`: the stream ends with
    /// it.
    pub(super) fn push(&mut self, stream: u64, kept: LoggedEvent, last: bool) {
        if stream == OWN {
            self.begin_own();
        }
        let Some(log) = self.log(stream) else { return };
        log.finished = last;
        let size = log.push(kept);
        self.bytes += size;
        self.account.charge_event(size);
        self.fit();
    }

    /// Appends to the session's own stream unless the same message waits there already: a level, not an edge.
    pub(super) fn push_level(&mut self, message: Bytes) {
        if self.log(OWN).is_some_and(|log| log.is_waiting(&message)) {
            return;
        }
        self.push(OWN, LoggedEvent::Message(message), false);
    }

    /// Whether anyone reads.
    pub(super) fn is_read(&self) -> bool {
        self.logs.iter().any(|log| log.attached)
    }

    /// Whether a result waits for its client.
    pub(super) fn has_unread_result(&self) -> bool {
        self.logs.iter().any(|log| log.finished && !log.is_delivered())
    }

    /// Drops finished streams without a reader for `keep_ms`.
    pub(super) fn sweep(&mut self, now_ms: u64, keep_ms: u64) {
        let mut old = Vec::new();
        for log in &mut self.logs {
            if !log.finished || log.attached {
                continue;
            }
            let since = *log.unread_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since) >= keep_ms {
                old.push(log.stream);
            }
        }
        old.into_iter().for_each(|stream| self.forget(stream));
    }

    /// Drops all events that a reader has taken.
    pub(super) fn drop_delivered(&mut self) {
        while let Some(size) = self.logs.iter_mut().find_map(StreamLog::drop_delivered) {
            self.free(size);
        }
    }

    /// Drops all notifications; false if there are none.
    pub(super) fn drop_notifications(&mut self) -> bool {
        let size = self.logs.iter_mut().map(StreamLog::drop_notifications).sum();
        self.free(size);
        size > 0
    }

    /// Replaces the oldest large result by an error; false if there is none.
    pub(super) fn drop_result(&mut self) -> bool {
        self.logs.iter_mut().find_map(StreamLog::drop_result).inspect(|size| self.free(*size)).is_some()
    }

    /// Forgets everything.
    pub(super) fn clear(&mut self) {
        self.logs.clear();
        self.free(self.bytes);
    }

    fn fit(&mut self) {
        while self.bytes > self.bytes_max || self.account.is_spent() {
            let delivered = self.logs.iter_mut().find_map(StreamLog::drop_delivered);
            let dropped = delivered.or_else(|| {
                let unread = self.logs.iter_mut().filter(|log| log.stream == OWN || !log.attached);
                unread.into_iter().find_map(StreamLog::drop_but_result)
            });
            match dropped {
                Some(size) => self.free(size),
                None if self.account.is_spent() => {
                    if !(self.drop_notifications() || self.drop_result() || self.forget_oldest_finished()) {
                        return;
                    }
                }
                None => return,
            }
        }
    }

    /// Drops the oldest finished stream without a reader; false if there is none.
    pub(super) fn forget_oldest_finished(&mut self) -> bool {
        let oldest = self.logs.iter().find(|log| log.finished && !log.attached).map(|log| log.stream);
        oldest.inspect(|stream| self.forget(*stream)).is_some()
    }

    fn forget(&mut self, stream: u64) {
        if let Some(at) = self.logs.iter().position(|log| log.stream == stream) {
            let log = self.logs.remove(at);
            self.free(log.bytes());
        }
    }

    fn free(&mut self, size: usize) {
        self.bytes -= size;
        self.account.free_event(size);
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::account::{Budget, HolderBytes};
    use super::*;

    fn streams(bytes_max: usize, node_max: usize) -> (Streams, Arc<Budget>) {
        let budget = Budget::new(node_max);
        let holder = Arc::new(HolderBytes::new(crate::auth::ClientKey::Address([127, 0, 0, 1].into())));
        (Streams::new(bytes_max, Account::new(budget.clone(), holder)), budget)
    }

    fn message(size: usize) -> LoggedEvent {
        LoggedEvent::Message(Bytes::from(vec![b'x'; size]))
    }

    fn numbers(streams: &mut Streams, stream: u64, after: u64) -> Vec<u64> {
        let Some((reader, _)) = streams.attach(stream, Some(after)) else { return Vec::new() };
        let mut into = VecDeque::new();
        streams.take(stream, reader, &mut into);
        into.into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn the_own_stream_drops_the_oldest_when_it_is_full() {
        let (mut streams, budget) = streams(10, 1000);
        for _ in 0..4 {
            streams.push(OWN, message(4), false);
        }
        assert_eq!(budget.used(), 8);
        assert_eq!(numbers(&mut streams, OWN, 0), [3, 4]);
    }

    #[test]
    fn the_byte_limit_holds_one_below_at_and_above() {
        for (size, kept) in [(4, 2), (5, 2), (6, 1)] {
            let (mut streams, _) = streams(10, 1000);
            streams.push(OWN, message(size), false);
            streams.push(OWN, message(size), false);
            assert_eq!(numbers(&mut streams, OWN, 0).len(), kept, "two of {size} bytes");
        }
    }

    #[test]
    fn an_undelivered_result_stays_although_it_is_larger_than_the_limit() {
        let (mut streams, _) = streams(10, 1000);
        let (stream, reader) = streams.open(Id::from_number(7));
        streams.detach(stream, reader);
        streams.push(stream, message(8), false);
        streams.push(stream, message(50), true);
        assert_eq!(numbers(&mut streams, stream, 0), [2]);
    }

    #[test]
    fn a_client_that_comes_back_for_a_dropped_result_gets_an_error_for_its_request() {
        let (mut streams, budget) = streams(10, 1000);
        let (stream, reader) = streams.open(Id::from_number(7));
        streams.push(stream, message(3), false);
        streams.push(stream, message(50), true);
        let mut taken = VecDeque::new();
        assert_eq!(streams.take(stream, reader, &mut taken), After::Ended);
        streams.drop_delivered();
        assert_eq!((taken.len(), budget.used()), (2, 0));
        assert_eq!(numbers(&mut streams, stream, 2), [0; 0], "it has the result");
        let (reader, _) = streams.attach(stream, Some(1)).unwrap();
        taken.clear();
        streams.take(stream, reader, &mut taken);
        let (3, LoggedEvent::Message(response)) = &taken[0] else { panic!("{taken:?}") };
        let text = std::str::from_utf8(response).unwrap();
        assert!(text.contains(r#""id":7"#) && text.contains("no longer kept"), "{text}");
    }

    #[test]
    fn a_full_node_gives_up_results_too() {
        let (mut streams, budget) = streams(1000, 20);
        let (stream, reader) = streams.open(Id::from_number(7));
        streams.detach(stream, reader);
        streams.push(stream, message(50), true);
        assert_eq!(budget.used(), 0);
        assert_eq!(streams.attach(stream, Some(0)), None);
    }

    #[test]
    fn a_slow_reader_loses_notifications_first_and_then_gets_an_error_for_its_result() {
        let (mut streams, budget) = streams(100, 20_000);
        let log =
            crate::mcp::encode_notification("notifications/message", Some(&crate::mcp::raw(&vec![0; 4_000])));
        let (first, second) = (streams.open(Id::from_number(7)).0, streams.open(Id::from_number(8)).0);
        streams.push(first, LoggedEvent::Message(log), false);
        streams.push(first, message(10_000), true);
        assert!(budget.used() > 18_000, "all is kept while there is memory");
        streams.push(second, message(9_000), false);
        assert_eq!(budget.used(), 19_000);
        streams.push(second, message(9_000), true);
        let (reader, mut taken) = (streams.attach(first, None).unwrap().0, VecDeque::new());
        streams.take(first, reader, &mut taken);
        assert!(format!("{taken:?}").contains("no longer kept"), "{taken:?}");
    }

    #[test]
    fn everything_is_given_back_to_the_node_at_the_end() {
        let (mut streams, budget) = streams(100, 1000);
        let (stream, _) = streams.open(Id::from_number(7));
        streams.push(stream, message(30), false);
        streams.push(OWN, message(30), false);
        assert_eq!(budget.used(), 60);
        drop(streams);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_finished_stream_without_a_reader_is_dropped_in_time() {
        let (mut streams, budget) = streams(100, 1000);
        let (stream, reader) = streams.open(Id::from_number(7));
        streams.push(stream, message(30), true);
        streams.sweep(0, 10);
        streams.detach(stream, reader);
        streams.sweep(5, 10);
        streams.sweep(14, 10);
        assert_eq!(budget.used(), 30);
        streams.sweep(15, 10);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn the_same_level_waits_only_once() {
        let (mut streams, _) = streams(1000, 1000);
        let changed = Bytes::from_static(b"changed");
        streams.push_level(changed.clone());
        streams.push_level(changed.clone());
        assert_eq!(numbers(&mut streams, OWN, 0), [1]);
        streams.push_level(changed);
        assert_eq!(numbers(&mut streams, OWN, 1), [2]);
    }

    #[test]
    fn streams_in_one_session_are_bounded() {
        let (mut streams, _) = streams(1000, 1000);
        for _ in 0..STREAMS_MAX + 5 {
            let (stream, reader) = streams.open(Id::from_number(7));
            streams.push(stream, message(1), true);
            streams.detach(stream, reader);
        }
        assert_eq!(streams.logs.len(), STREAMS_MAX);
    }
}
