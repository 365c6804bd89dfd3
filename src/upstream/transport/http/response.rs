//! Response of an endpoint to one request: messages until the response, over as many event streams as it
//! takes to resume.
//!
//! A stream that ends before the response is taken up again where it stopped, if the upstream gave its events
//! ids.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{Stream, unfold};
use tokio::time::Instant;

use crate::upstream::failure::Failure;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::transport::Incoming;

use super::endpoint::{EventStream, HttpReply};

/// Backoff before a stream is taken up again, where the upstream names none.
const RETRY_MS: u64 = 1_000;
/// Longest backoff that an upstream may request.
const RETRY_MS_MAX: u64 = 60_000;
/// Backoffs between streams that end at once, whatever the upstream requests.
const BACKOFF_MS: (u64, u64) = (20, 5_000);
/// Streams without any event after which it is given up.
const EMPTY_STREAMS_MAX: u32 = 5;

/// A reply that is on its way.
pub(super) type Opening = BoxFuture<'static, Result<HttpReply, Failure>>;

enum Source {
    Opening(Opening),
    Reading(Box<EventStream>),
    Over,
}

/// One exchange. Dropped, its stream is closed.
pub(super) struct ResumableResponse {
    source: Source,
    /// Opens a stream again after an event id, after a pause; `None`: streams are not taken up again.
    resume: Option<Box<dyn Fn(String, Duration) -> Opening + Send>>,
    last_event_id: Option<String>,
    retry_ms: Option<u64>,
    empty_streams: u32,
    /// When its newest stream was asked for, unless that is the first one.
    resumed_at: Option<Instant>,
    backoff: Backoff,
}

impl ResumableResponse {
    /// Begins with `opening`.
    pub(super) fn new(opening: Opening) -> ResumableResponse {
        let source = Source::Opening(opening);
        ResumableResponse {
            source,
            resume: None,
            last_event_id: None,
            retry_ms: None,
            empty_streams: 0,
            resumed_at: None,
            backoff: Backoff::new(BACKOFF_MS),
        }
    }

    /// Streams that end too early are taken up again with `resume`.
    pub(super) fn resuming(
        mut self,
        resume: impl Fn(String, Duration) -> Opening + Send + 'static,
    ) -> ResumableResponse {
        self.resume = Some(Box::new(resume));
        self
    }

    /// Messages up to the response, or the failure.
    pub(super) fn into_stream(self) -> impl Stream<Item = Result<Incoming, Failure>> + Send + use<> {
        unfold(self, |mut response| async { response.next().await.map(|next| (next, response)) })
    }

    async fn next(&mut self) -> Option<Result<Incoming, Failure>> {
        loop {
            match &mut self.source {
                Source::Over => return None,
                Source::Opening(opening) => match opening.await {
                    Ok(HttpReply::Events(events, _)) => self.source = Source::Reading(events),
                    Ok(HttpReply::Json(message, _)) => {
                        self.source = Source::Over;
                        return Some(Ok(Incoming::Message(message)));
                    }
                    Ok(HttpReply::Nothing) => return self.end(Failure::invalid("it gave an empty response")),
                    Ok(HttpReply::Refused(refusal)) => return self.end(Failure::Status(refusal)),
                    Err(failure) => return self.end(failure),
                },
                Source::Reading(events) => match events.next().await {
                    Some(event) => {
                        self.empty_streams = 0;
                        self.last_event_id = event.id.clone().or(self.last_event_id.take());
                        self.retry_ms = event.retry_ms.or(self.retry_ms);
                        if let Some(incoming) = event.incoming() {
                            return Some(Ok(incoming));
                        }
                    }
                    None => return self.resume(),
                },
            }
        }
    }

    fn end(&mut self, failure: Failure) -> Option<Result<Incoming, Failure>> {
        self.source = Source::Over;
        Some(Err(failure))
    }

    fn resume(&mut self) -> Option<Result<Incoming, Failure>> {
        let broken = |reason: String| Failure::Unreachable { reason: reason.into(), was_sent: true };
        self.empty_streams += 1;
        let (Some(resume), Some(id)) = (&self.resume, &self.last_event_id) else {
            return self.end(broken("it closed the stream before the response".to_owned()));
        };
        if self.empty_streams > EMPTY_STREAMS_MAX {
            return self.end(broken(format!("{EMPTY_STREAMS_MAX} streams ended before the response")));
        }
        let is_asked = self.retry_ms.is_some();
        let retry_ms = self.retry_ms.unwrap_or(RETRY_MS).min(RETRY_MS_MAX);
        self.resumed_at.inspect(|at| self.backoff.ended(at.elapsed()));
        let delay = self.backoff.delay(jitter()).max(Duration::from_millis(retry_ms));
        (self.source, self.resumed_at) =
            (Source::Opening(resume(id.clone(), delay)), Some(Instant::now() + delay));
        Some(Ok(Incoming::Pause { retry_ms, is_asked }))
    }
}
