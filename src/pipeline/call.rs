//! One request that is being served: messages that precede its result, then the result.
//!
//! The call runs only while [`PendingCall::next`] is awaited. Dropping it cancels the request.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use tokio_util::sync::CancellationToken;

use super::EncodedResponse;
use super::record::Record;
use crate::mcp::{LogLevel, Outbound, Outbox};
use crate::session::passes;

type ResponseFuture = Pin<Box<dyn Future<Output = EncodedResponse> + Send>>;

/// Next item of a call.
#[derive(Debug)]
pub(super) enum StreamItem {
    /// A message before the result, or a hangup.
    Message(Outbound),
    /// The end.
    Done(EncodedResponse),
}

/// One request that is being served.
pub(super) struct PendingCall {
    work: ResponseFuture,
    frames: Outbox,
    log_level: Option<LogLevel>,
    outcome: Option<EncodedResponse>,
    record: Option<Record>,
    _cancel: tokio_util::sync::DropGuard,
}

impl PendingCall {
    /// Runs `work`, whose messages arrive through `frames`. Log messages below `log_level` are dropped here.
    pub(super) fn new(
        work: ResponseFuture,
        frames: Outbox,
        log_level: Option<LogLevel>,
        cancelled: CancellationToken,
    ) -> PendingCall {
        PendingCall { work, frames, log_level, outcome: None, record: None, _cancel: cancelled.drop_guard() }
    }

    /// Ends `record` with the response of this call.
    pub(super) fn record_in(&mut self, record: Record) {
        self.record = Some(record);
    }

    fn ended(record: &mut Option<Record>, outcome: EncodedResponse) -> EncodedResponse {
        if let Some(record) = record.take() {
            record.responded(outcome.error_code);
        }
        outcome
    }

    /// The next message. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> StreamItem {
        loop {
            // The queue is awaited last, so that the end of the call does not wake this task once more.
            let frame = poll_fn(|cx| {
                if let Some(frame) = self.frames.try_recv() {
                    return Poll::Ready(Some(frame));
                }
                if self.outcome.is_none()
                    && let Poll::Ready(outcome) = self.work.as_mut().poll(cx)
                {
                    self.outcome = Some(PendingCall::ended(&mut self.record, outcome));
                }
                match pin!(self.frames.recv()).poll(cx) {
                    Poll::Ready(Some(frame)) => Poll::Ready(Some(frame)),
                    _ if self.outcome.is_some() => Poll::Ready(None),
                    _ => Poll::Pending,
                }
            });
            match frame.await {
                Some(Outbound::Message(message)) if !passes(&message, self.log_level) => {}
                Some(frame) => return StreamItem::Message(frame),
                None => {
                    if let Some(outcome) = self.outcome.take() {
                        return StreamItem::Done(outcome);
                    }
                }
            }
        }
    }

    /// Only the final response: earlier messages are dropped, and server requests stay unanswered. The future
    /// may be dropped and begun again.
    pub(super) async fn result(&mut self) -> EncodedResponse {
        if let Some(outcome) = self.outcome.take() {
            return outcome;
        }
        let swallowing = async {
            self.frames.swallow().await;
            std::future::pending().await
        };
        tokio::select! {
            outcome = &mut self.work => PendingCall::ended(&mut self.record, outcome),
            outcome = swallowing => outcome,
        }
    }
}
