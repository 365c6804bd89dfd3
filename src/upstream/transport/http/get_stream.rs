//! The GET stream of a legacy session: held open as long as the session, taken up again after its last event.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, unfold};
use http::StatusCode;
use tokio::time::Instant;

use super::endpoint::{EventStream, HttpReply};
use super::transport::HttpSession;
use crate::upstream::failure::Failure;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::transport::{Incoming, IncomingStream};

/// Backoffs before the stream is opened again.
const BACKOFF_MS: (u64, u64) = (500, 30_000);
/// Longest backoff that an upstream may request.
const RETRY_MS_MAX: u64 = 60_000;

/// Messages of the session's GET stream, from the end of its handshake on. Ends only if the upstream has lost
/// the session; without such a stream there are no messages.
pub(super) fn messages(session: Arc<HttpSession>) -> IncomingStream {
    let stream = GetStream {
        session,
        events: None,
        opened_at: Instant::now(),
        had_stream: false,
        is_first: true,
        is_paused: false,
        last_event_id: None,
        retry_ms: None,
        backoff: Backoff::new(BACKOFF_MS),
    };
    let next = |mut stream: GetStream| async {
        let left = stream.session.left.clone();
        match left.run_until_cancelled(stream.next()).await {
            Some(next) => Some((next, stream)),
            // Many upstreams allow one such stream, and the next node needs it. Running calls go on.
            None => {
                drop(stream);
                std::future::pending().await
            }
        }
    };
    unfold(stream, next).boxed()
}

struct GetStream {
    session: Arc<HttpSession>,
    events: Option<Box<EventStream>>,
    opened_at: Instant,
    had_stream: bool,
    is_first: bool,
    /// The last event only named the pause, so the upstream ends the stream on purpose.
    is_paused: bool,
    last_event_id: Option<String>,
    retry_ms: Option<u64>,
    backoff: Backoff,
}

impl GetStream {
    async fn next(&mut self) -> Result<Incoming, Failure> {
        loop {
            let Some(events) = &mut self.events else {
                self.open().await?;
                continue;
            };
            let Some(event) = events.next().await else {
                self.events = None;
                self.backoff.ended(self.opened_at.elapsed());
                continue;
            };
            self.is_paused = event.retry_ms.is_some() && event.id.is_none();
            self.last_event_id = event.id.clone().or(self.last_event_id.take());
            self.retry_ms = event.retry_ms.or(self.retry_ms);
            if let Some(incoming) = event.incoming() {
                return Ok(incoming);
            }
        }
    }

    /// One attempt. Never returns where there will be no stream.
    async fn open(&mut self) -> Result<(), Failure> {
        if std::mem::take(&mut self.is_first) {
            self.session.opened().await;
        } else {
            tokio::time::sleep(self.delay()).await;
        }
        match self.session.get(self.last_event_id.as_deref()).await {
            Ok(HttpReply::Events(events, _)) => {
                (self.events, self.opened_at) = (Some(events), Instant::now());
                if std::mem::replace(&mut self.had_stream, true) && !std::mem::take(&mut self.is_paused) {
                    self.session.reopened.notify_waiters();
                }
            }
            Ok(HttpReply::Refused(refusal)) => {
                // The stream is optional, so its refusal tells about the session only if there was one.
                if self.had_stream && !self.session.is_alive().await {
                    return Err(Failure::SessionForgotten);
                }
                if is_never(refusal.status) {
                    std::future::pending::<()>().await;
                }
            }
            Ok(HttpReply::Json(..)) if self.had_stream => {
                if !self.session.is_alive().await {
                    return Err(Failure::SessionForgotten);
                }
            }
            Ok(HttpReply::Json(..) | HttpReply::Nothing) => std::future::pending().await,
            Err(_) => {}
        }
        Ok(())
    }

    fn delay(&mut self) -> Duration {
        self.backoff.delay(jitter()).max(Duration::from_millis(self.retry_ms.unwrap_or(0).min(RETRY_MS_MAX)))
    }
}

/// Statuses which mean that there will never be such a stream.
fn is_never(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status.as_u16(), 408 | 409 | 425 | 429)
}
