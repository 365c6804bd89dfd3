//! The phase `admit`: the rate of the client, the budget of the cluster, drain, and memory.
//!
//! Limits count work. A message counts before it is parsed, so an invalid one counts too. It is refused only
//! after it is read, because a message that ends work always passes. Of a forwarded message, the entry node
//! counts the rate and the home all the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::context::Inbound;
use super::forwarded::Entry;
use super::parse::Parsed;
use super::{Home, Pipeline, Rejected, Reply, bounds, peek};
use crate::admission::{ClientRates, TooFast};
use crate::auth::Client;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, MEMBERS_MAX, Message, Method, Request, RpcError, encode_error, raw};

/// Time before a client that sends too fast gets its refusal. It slows down clients that repeat at once.
const TOO_FAST_DELAY: Duration = Duration::from_millis(100);
/// Bytes that a request takes beside its text while it is served.
const CALL_BYTES: usize = 2048;
/// Tables of its params that a call keeps: its own, and those of a copy for the other era.
const TABLES: usize = 3;
/// Bytes of a table for each byte of the object's text, if its members are as short as can be.
const TABLE_BYTES_PER_BYTE: usize = 12;
/// The shortest text of the largest table.
const TABLE_TEXT_BYTES: usize = 6 * MEMBERS_MAX;

/// Whether a message that is not read yet is within the rate of its client.
#[derive(Clone, Copy)]
#[must_use]
pub(super) struct Admission(Result<(), TooFast>);

/// Counts a message against the rate of its client, unless another node has done so.
pub(super) fn count(from: &Inbound<'_>) -> Admission {
    let (rates, client) = (from.rates(), &from.context.client);
    match from.entry.as_ref().map(|entry| entry.says) {
        None => Admission::count(rates, client),
        Some(Entry { too_fast, retry_after_ms }) if too_fast >> from.index & 1 == 1 => {
            Admission(Err(TooFast { key: ClientRates::key_of_messages(client), retry_after_ms }))
        }
        Some(_) => Admission(Ok(())),
    }
}

/// The error for a message above a rate. Too many of them block the client's address, at the node of its
/// connection.
pub(super) fn too_fast(from: &Inbound<'_>, exceeded: TooFast) -> RpcError {
    match &from.entry {
        Some(entry) => drop(entry.violations.fetch_add(1, Ordering::Relaxed)),
        None => drop(from.rates().inspect(|rates| rates.refused(&from.context.client))),
    }
    used_up(Refusal::TooFast, exceeded.key, exceeded.retry_after_ms)
}

/// Whether a rate or a budget is the reason for the error with this code.
pub(super) fn is_used_up(code: Option<i64>) -> bool {
    [Refusal::TooFast, Refusal::ClusterBudget, Refusal::KeyBudget]
        .iter()
        .any(|refusal| code == Some(refusal.code()))
}

/// Returns such a refusal after a delay.
pub(super) async fn delayed<T>(refusal: T) -> T {
    tokio::time::sleep(TOO_FAST_DELAY).await;
    refusal
}

/// Delays `reply` if it is such a refusal.
pub(super) fn slowed(reply: Reply) -> Reply {
    let is_delayed = matches!(&reply, Reply::Response(response) if is_used_up(response.error_code));
    if is_delayed { Reply::Delayed(Box::pin(delayed(reply))) } else { reply }
}

/// The memory of a request whose message has `bytes` bytes, at most.
fn held_bytes(request: &Request, bytes: usize) -> usize {
    let capabilities = request.meta.client_capabilities.as_ref().map_or(0, |raw| raw.get().len());
    let tables =
        TABLES * request.params.table_bytes() + TABLE_BYTES_PER_BYTE * capabilities.min(TABLE_TEXT_BYTES);
    bytes + tables + CALL_BYTES
}

fn used_up(refusal: Refusal, limit: &str, retry_after_ms: u64) -> RpcError {
    let error = RpcError::from(refusal).with_data(&json!({ "retryAfterMs": retry_after_ms }));
    RpcError { message: format!("{} ({limit})", error.message), ..error }
}

impl Admission {
    /// Counts a message of `client` against its rate.
    pub(super) fn count(rates: Option<&ClientRates>, client: &Client) -> Admission {
        Admission(rates.map_or(Ok(()), |rates| rates.count_message(client)))
    }

    pub(super) fn exceeded(self) -> Option<TooFast> {
        self.0.err()
    }

    /// The refusal of a message that is `invalid`. Above the rate, that is its reason.
    pub(super) fn of_invalid(
        self,
        invalid: Rejected,
        rates: Option<&ClientRates>,
        client: &Client,
    ) -> Rejected {
        match self.0 {
            Ok(()) => invalid,
            Err(TooFast { key, retry_after_ms }) => {
                rates.inspect(|rates| rates.refused(client));
                Rejected { error: used_up(Refusal::TooFast, key, retry_after_ms), ..invalid }
            }
        }
    }
}

impl Pipeline {
    /// Decides whether the node takes on the work of a message, or forwards it to its `home`.
    ///
    /// # Errors
    /// A limit is used up, a name is too long, or the node drains.
    pub(super) fn admit(
        &self,
        admission: Admission,
        parsed: &Parsed,
        home: Option<Home>,
        from: &Inbound<'_>,
    ) -> Result<(), Rejected> {
        // Transports authenticate. This check holds also for one that would forget to.
        let principal = &from.context.client.principal;
        from.snapshot.access.admit(principal).map_err(|error| parsed.reject(error))?;
        if home.is_some() && peek::ends_wait(&parsed.message) || self.ends_work(&parsed.message, from) {
            return Ok(());
        }
        let reject = |error| parsed.reject(error);
        admission.0.map_err(|exceeded| reject(too_fast(from, exceeded)))?;
        if home.is_some() {
            return Ok(());
        }
        // A forwarded message has no connection here that the drain could close.
        if from.entry.is_some() && self.stop.is_cancelled() && !peek::is_awaited(&parsed.message) {
            return Err(reject(Refusal::Stopping.into()));
        }
        // A ping keeps a connection alive, also while other clients use up the budget.
        if parsed.request().is_none_or(|request| request.method != Method::Ping) {
            let of_key = self.budget.take_of(principal);
            of_key.map_err(|wait_ms| {
                reject(used_up(Refusal::KeyBudget, &format!("budget {}", principal.name()), wait_ms))
            })?;
            self.budget
                .take()
                .map_err(|wait_ms| reject(used_up(Refusal::ClusterBudget, "budget cluster", wait_ms)))?;
        }
        let Some(request) = parsed.request() else { return Ok(()) };
        bounds::check_names(request).map_err(reject)?;
        // A node that an operator drains opens no sessions, and serves clients without a session only on
        // existing connections. Tasks and suspended calls go on from any connection.
        let arrival = from.connection.admitted.map(|admitted| admitted.arrival).unwrap_or_default();
        let is_new = match parsed.era() {
            Era::Legacy => self.drain.is_draining() && request.method == Method::Initialize,
            Era::Modern => self.drain.came_while_draining(arrival) && !peek::continues(request),
        };
        if is_new { Err(reject(Refusal::Draining.into())) } else { Ok(()) }
    }

    /// Charges the message `frame` to its client, for as long as any part of the node holds it. A response
    /// without room becomes an error, so that its call does not wait for ever.
    ///
    /// # Errors
    /// The client has its share of the memory.
    pub(super) fn charge(
        &self,
        parsed: &mut Parsed,
        frame: &mut Bytes,
        from: &Inbound<'_>,
    ) -> Result<(), Rejected> {
        let (budget, client, bytes) = (&self.memory.requests, from.context.client.key(), frame.len());
        let full = || RpcError::from(Refusal::ClientMemoryFull);
        match &mut parsed.message {
            Message::Request(request) if request.method != Method::Ping => {
                let bytes = held_bytes(request, bytes);
                let charge = budget.reserve(client, bytes).or_else(|| {
                    let resolved =
                        from.snapshot.routes.clone().resolve(&from.rights(), Era::Modern, Some(request));
                    resolved.resumes(request).then(|| budget.reserve_awaited(client, bytes))?
                });
                request.meta.charge =
                    Some(Arc::new(charge.ok_or_else(|| Rejected::of(&request.id, full()))?));
            }
            Message::Notification(notification) if notification.method != Method::Cancelled => {
                notification.charge = Some(Arc::new(budget.reserve(client, bytes).ok_or_else(full)?));
            }
            Message::Response(response) => {
                response.outcome = match (budget.reserve_awaited(client, bytes), response.outcome.clone()) {
                    (Some(charge), Ok(result)) => Ok(result.charged(charge)),
                    (Some(charge), Err(error)) => Err(error.charged(charge)),
                    (None, _) => {
                        self.recorder.refused(Refusal::ClientMemoryFull.name());
                        response.id.iter().for_each(|id| *frame = encode_error(id, &full()));
                        Err(raw(&json!({ "code": full().code, "message": full().message })))
                    }
                };
            }
            // These are served at once.
            Message::Request(_) | Message::Notification(_) => {}
        }
        Ok(())
    }

    /// Whether `message` cancels a call in flight or responds to an open server request. There is at most one
    /// such message for each.
    fn ends_work(&self, message: &Message, from: &Inbound<'_>) -> bool {
        let session = || self.session(from.context).ok();
        match message {
            Message::Request(_) => false,
            Message::Notification(notification) => notification.cancelled().is_some_and(|id| {
                from.connection.is_running.is_some_and(|is_running| is_running(&id))
                    || session().is_some_and(|session| session.is_running(&id))
            }),
            Message::Response(response) => response
                .id
                .as_ref()
                .zip(session())
                .is_some_and(|(id, session)| session.server_requests().is_open(id)),
        }
    }
}
