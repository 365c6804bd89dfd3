//! Input that brings no part of a message: white space between lines, and WebSocket frames without data.
//!
//! No rate counts it, but it takes CPU time. So a connection that sends much of it is read slowly.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::util::timer::Deadline;

/// Bytes or frames that cause no pause. Clients send a few to keep their connection open.
const FREE_MAX: u32 = 32;
/// Pause for each one, once there are more.
const PAUSE: Duration = Duration::from_millis(2);
/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Such input of one busy connection.
#[derive(Default)]
pub(super) struct Filler {
    count: u32,
    pause: Option<Deadline>,
}

impl Filler {
    /// Counts so many bytes or frames.
    pub(super) fn add(&mut self, count: usize) {
        self.count = self.count.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// Whether a pause is due or has begun.
    pub(super) fn is_pausing(&self) -> bool {
        self.count > FREE_MAX
    }

    /// Ready when the connection may be read.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_pausing() {
            let time = PAUSE.saturating_mul(self.count).min(PAUSE_MAX);
            ready!(Pin::new(self.pause.get_or_insert_with(|| Deadline::after(time))).poll(cx));
            *self = Filler::default();
        }
        Poll::Ready(())
    }
}
