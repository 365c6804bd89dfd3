//! A request that runs at an upstream: its progress, and the clean-up if it is dropped.
//!
//! A request that is dropped before its response is cancelled at the upstream and holds its permit for a
//! while, as the upstream may still be at it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::mcp::{Era, Method, encode_notification, raw};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;
use crate::upstream::run_beside;
use crate::upstream::transport::Incoming;

use super::inbox::InboxSender;
use super::request_table::{Outcome, RequestOwner, RequestTable};
use super::{McpClient, refusal};

/// Pauses after which a request that was given up is forgotten. A tool that ignores its cancellation may
/// still ask or report, and no other client should read that.
const BACKOFFS_KNOWN: u32 = 6;

/// Requests to a URL after which their ids begin again. Three times as many fit into 31 bits.
pub(super) const IDS: u64 = 1 << 29;

/// Progress of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The upstream is not at it: it was not sent, not taken, or answered on its own stream. So are all our
    /// own requests.
    Absent,
    /// The upstream is at it.
    Sent,
    /// Its stream broke; the upstream may be working on it and cannot be reached.
    Broken,
    /// Its response took it out of the table.
    Responded,
}

/// A request that runs.
pub(super) struct PendingRequest {
    client: Arc<McpClient>,
    pub(super) id: u64,
    pub(super) era: Era,
    /// `None` if the upstream can send messages about it only on its own stream.
    table: Option<Arc<RequestTable>>,
    response: Option<oneshot::Receiver<Outcome>>,
    /// Permit of a request that is in no table.
    permit: Option<RequestPermit>,
    pub(super) stage: Stage,
    /// Dropped, it is cancelled at the upstream.
    pub(super) is_cancelled: bool,
    /// A message for it arrived.
    was_taken: bool,
    /// Reason for which something on its own stream could not be used: it may have been the response.
    skipped: Option<String>,
}

impl McpClient {
    /// Whether the upstream can send messages about a request of `era` outside of its own stream.
    pub(super) fn is_spoken_of(&self, era: Era) -> bool {
        era == Era::Legacy || !self.transport.has_own_streams()
    }

    pub(super) fn begin(
        self: &Arc<Self>,
        era: Era,
        owner: RequestOwner,
        inbox: Option<InboxSender>,
        permit: Option<RequestPermit>,
    ) -> Result<PendingRequest, Failure> {
        let mut running = PendingRequest {
            client: self.clone(),
            id: 0,
            era,
            table: None,
            response: None,
            permit: None,
            stage: Stage::Absent,
            is_cancelled: false,
            was_taken: false,
            skipped: None,
        };
        let id = self.transport.has_own_streams().then(|| {
            self.least_id.load(Ordering::Relaxed) + self.state.sent.fetch_add(1, Ordering::Relaxed) % IDS + 1
        });
        if self.is_spoken_of(era) {
            let (waiter, response) = oneshot::channel();
            let table = self.requests().clone();
            running.id = table.open(id, owner, waiter, inbox, permit).map_err(Failure::Closed)?;
            (running.table, running.response) = (Some(table), Some(response));
        } else {
            running.id = id.unwrap_or_default();
            running.permit = permit;
        }
        Ok(running)
    }

    /// The caller of `id` has given up while the upstream may be working on it, so the upstream is notified.
    fn give_up(self: &Arc<Self>, table: &Arc<RequestTable>, id: u64) {
        if !table.abandon(id) {
            return;
        }
        self.forget_later(table, id);
        if !self.closed.is_cancelled() {
            let reason = "cancelled by the client, or timed out";
            let params = raw(&serde_json::json!({ "requestId": id, "reason": reason }));
            if !self.transport.try_send(encode_notification(&Method::Cancelled, Some(&params))) {
                self.state.counts.dropped.add(1);
            }
        }
    }

    /// A request that was given up counts as running for a while. Many servers never respond to a cancelled
    /// request, so it is forgotten once the response to a later ping shows that the server knows of it.
    fn forget_later(self: &Arc<Self>, table: &Arc<RequestTable>, id: u64) {
        let delay = Duration::from_millis(self.state.options.abandoned_permit_ms);
        let (client, table) = (Arc::downgrade(self), Arc::downgrade(table));
        run_beside(async move {
            for delays in 1.. {
                tokio::time::sleep(delay).await;
                let Some(table) = table.upgrade().filter(|table| table.free(id)) else { return };
                if delays < BACKOFFS_KNOWN {
                    continue;
                }
                let client = client.upgrade().filter(|client| !client.closed.is_cancelled());
                let is_heard = match client {
                    Some(client) => client.check().await.is_ok(),
                    None => true,
                };
                if is_heard {
                    return drop(table.take(id));
                }
            }
        });
    }
}

impl PendingRequest {
    /// The response, if it does not arrive on the request's own stream.
    pub(super) async fn responded(&mut self) -> Outcome {
        let Some(response) = &mut self.response else { return std::future::pending().await };
        let outcome = response.await;
        self.stage = Stage::Responded;
        let lost = || self.client.close_reason().unwrap_or_else(|| "no response".into());
        outcome.unwrap_or_else(|_| Err(Failure::Closed(lost())))
    }

    /// Updates the progress from an item of the request's own stream.
    pub(super) fn take(&mut self, reply: Option<Result<Incoming, Failure>>) -> Result<Incoming, Failure> {
        let other =
            || Failure::invalid("the upstream's HTTP response has no result or error for this request");
        match reply.unwrap_or_else(|| Err(other())) {
            Ok(incoming) => {
                match &incoming {
                    Incoming::Sent if self.is_cancelled => self.stage = Stage::Sent,
                    Incoming::TooLong(_) => self.skip(self.client.too_long()),
                    Incoming::Sent => {}
                    Incoming::Message(_) | Incoming::Pause { .. } => self.was_taken = true,
                }
                Ok(incoming)
            }
            Err(failure) => Err(self.fail(failure)),
        }
    }

    /// Counts something on its own stream that cannot be used.
    pub(super) fn skip(&mut self, reason: String) {
        self.client.state.invalid(&reason);
        self.skipped = Some(reason);
    }

    fn fail(&mut self, failure: Failure) -> Failure {
        self.stage = if self.stage == Stage::Sent { Stage::Broken } else { self.stage };
        match failure {
            Failure::Status(refused) => {
                self.stage = Stage::Absent;
                refusal(self.era, refused)
            }
            Failure::SessionForgotten => {
                self.stage = Stage::Absent;
                self.client.has_served.store(true, Ordering::Relaxed);
                self.client.lose_session();
                match self.was_taken {
                    true => {
                        Failure::Closed("the upstream lost the session while the request was running".into())
                    }
                    false => failure,
                }
            }
            failure if failure.meaning().is_before_work => {
                self.stage = Stage::Absent;
                failure
            }
            failure => self.skipped.take().map_or(failure, Failure::invalid),
        }
    }

    /// The request is done, but perhaps not a task that it created.
    pub(super) fn responded_on_stream(&mut self, outcome: &Outcome, owner: &RequestOwner) {
        self.stage = Stage::Absent;
        let Some(table) = &self.table else { return };
        match outcome {
            Ok(result) => table.responded(self.id, result),
            Err(Failure::Refused(error)) => table.elicitations.refused(error, owner),
            Err(_) => {}
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        match (self.stage, &self.table) {
            (Stage::Responded, _) => {}
            (Stage::Absent, Some(table)) => drop(table.take(self.id)),
            (Stage::Broken | Stage::Sent, Some(table)) => self.client.give_up(table, self.id),
            (Stage::Sent, None) => {
                // Its stream is closed with this, which cancels it.
                if let Some(permit) = self.permit.take() {
                    self.client.state.keep_permit(permit);
                }
            }
            (Stage::Absent | Stage::Broken, None) => {}
        }
    }
}
