//! One connection's view of one stream.
//!
//! Each message goes to exactly one reader: a new reader of a stream replaces the old one, which ends.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Session;
use super::log::{After, EventId, LoggedEvent};
use crate::mcp::Id;

/// The events to be replayed are not there (any more).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no events are stored for that event id")]
pub struct StreamGone;

/// Reads one stream until it ends or another reader replaces this one.
pub struct Reader {
    session: Arc<Session>,
    stream: u64,
    number: u64,
    start: EventId,
    waiting: VecDeque<(u64, LoggedEvent)>,
    after: After,
    /// Boxed, as most readers wait on the session's own stream.
    request: Option<Box<Id>>,
}

impl Reader {
    /// The reader `number` of `stream`, which has everything up to the event `after`.
    pub(super) fn new(session: Arc<Session>, stream: u64, number: u64, after: u64) -> Reader {
        let start = EventId { stream, number: after };
        let request = session.request_of(stream).map(Box::new);
        Reader { session, stream, number, start, waiting: VecDeque::new(), after: After::Open, request }
    }

    /// The request whose response ends the stream; `None` for the session's own.
    #[must_use]
    pub fn request(&self) -> Option<&Id> {
        self.request.as_deref()
    }

    /// The event after which it starts; a client names it to continue from there.
    #[must_use]
    pub fn start(&self) -> EventId {
        self.start
    }

    /// Session of the stream.
    #[must_use]
    pub fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// The stream that it reads.
    #[must_use]
    pub fn stream(&self) -> u64 {
        self.stream
    }

    /// The next event; `None` if there are no more for this reader. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<(EventId, LoggedEvent)> {
        loop {
            let changed = self.session.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.waiting.is_empty() && self.after == After::Open {
                self.after = self.session.take(self.stream, self.number, &mut self.waiting);
            }
            if let Some((number, kept)) = self.waiting.pop_front() {
                return Some((EventId { stream: self.stream, number }, kept));
            }
            if self.after == After::Ended {
                return None;
            }
            changed.await;
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.session.detach(self.stream, self.number);
    }
}
