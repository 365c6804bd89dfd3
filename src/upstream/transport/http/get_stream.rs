//! The GET stream of a legacy session: held open as long as the session, taken up again after its last event.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, unfold};
use http::StatusCode;

use super::endpoint::{EventStream, HttpReply};
use super::transport::HttpSession;
use crate::upstream::failure::Failure;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::transport::{Incoming, IncomingStream};

/// Backoffs before the stream is opened again, where the upstream names none.
const BACKOFF_MS: (u64, u64) = (500, 30_000);
/// Shortest and longest backoff that an upstream may request.
const RETRY_MS: (u64, u64) = (50, 60_000);

/// Messages of the session's GET stream, from the end of its handshake on. Ends only if the upstream has lost
/// the session; without such a stream there are no messages.
pub(super) fn messages(session: Arc<HttpSession>) -> IncomingStream {
    let stream = GetStream {
        session,
        events: None,
        had_stream: false,
        is_first: true,
        last_event_id: None,
        retry_ms: None,
        backoff: Backoff::new(BACKOFF_MS),
    };
    unfold(stream, |mut stream| async { Some((stream.next().await, stream)) }).boxed()
}

struct GetStream {
    session: Arc<HttpSession>,
    events: Option<Box<EventStream>>,
    had_stream: bool,
    is_first: bool,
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
                continue;
            };
            self.backoff.reset();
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
                self.events = Some(events);
                self.had_stream = true;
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
            Ok(HttpReply::Json(..) | HttpReply::Nothing) => std::future::pending().await,
            Err(_) => {}
        }
        Ok(())
    }

    fn delay(&mut self) -> Duration {
        let delay = self.backoff.delay(jitter());
        self.retry_ms.map_or(delay, |ms| Duration::from_millis(ms.clamp(RETRY_MS.0, RETRY_MS.1)))
    }
}

/// Statuses which mean that there will never be such a stream.
fn is_never(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status.as_u16(), 408 | 409 | 425 | 429)
}
