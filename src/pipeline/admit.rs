//! The phase `admit`: the rate of the client, the budget of the cluster, and drain.
//!
//! Limits count work. A message counts before it is parsed, so an invalid one counts too. It is refused only
//! after it is read, because a message that ends work always passes.

use serde_json::json;

use super::context::Inbound;
use super::parse::Parsed;
use super::{Pipeline, Rejected, bounds};
use crate::admission::{ClientRates, TooFast};
use crate::auth::Client;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, Message, Method, RpcError};

/// Whether a message that is not read yet is within the rate of its client.
#[derive(Clone, Copy)]
#[must_use]
pub(super) struct Admission(Result<(), TooFast>);

/// Counts a message against the rate of its client, unless another node has done so.
pub(super) fn count(from: &Inbound<'_>) -> Admission {
    Admission::count(from.rates().filter(|_| !from.is_forwarded), &from.context.client)
}

/// The error for a message above a rate. Too many of them block the address of `client`.
pub(super) fn too_fast(rates: Option<&ClientRates>, client: &Client, exceeded: TooFast) -> RpcError {
    rates.inspect(|rates| rates.refused(client));
    used_up(Refusal::TooFast, exceeded.key, exceeded.retry_after_ms)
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

    /// The refusal of a message that is `invalid`. Above the rate, that is its reason.
    pub(super) fn of_invalid(
        self,
        invalid: Rejected,
        rates: Option<&ClientRates>,
        client: &Client,
    ) -> Rejected {
        match self.0 {
            Ok(()) => invalid,
            Err(exceeded) => Rejected { error: too_fast(rates, client, exceeded), ..invalid },
        }
    }
}

impl Pipeline {
    /// Decides whether the node takes on the work of a message.
    ///
    /// # Errors
    /// A limit is used up, a name is too long, or the node drains.
    pub(super) fn admit(
        &self,
        admission: Admission,
        parsed: &Parsed,
        from: &Inbound<'_>,
    ) -> Result<(), Rejected> {
        if from.is_forwarded || self.ends_work(&parsed.message, from) {
            return Ok(());
        }
        let reject = |error| parsed.reject(error);
        admission.0.map_err(|exceeded| reject(too_fast(from.rates(), &from.context.client, exceeded)))?;
        // A ping keeps a connection alive, also while other clients use up the budget.
        if parsed.request().is_none_or(|request| request.method != Method::Ping) {
            self.budget
                .take()
                .map_err(|wait_ms| reject(used_up(Refusal::ClusterBudget, "budget cluster", wait_ms)))?;
        }
        let Some(request) = parsed.request() else { return Ok(()) };
        bounds::check_names(request).map_err(reject)?;
        // A node that an operator drains opens no sessions, and serves clients without a session only on
        // existing connections. Clients may ask for tasks that they created here from any connection.
        let arrival = from.connection.admitted.map(|admitted| admitted.arrival).unwrap_or_default();
        let is_new = match parsed.era() {
            Era::Legacy => self.drain.is_draining() && request.method == Method::Initialize,
            Era::Modern => self.drain.came_while_draining(arrival) && !request.method.is_about_task(),
        };
        if is_new { Err(reject(Refusal::Draining.into())) } else { Ok(()) }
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
