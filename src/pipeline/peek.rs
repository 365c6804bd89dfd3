//! What a connection needs to know of a message before it enters the phases. Only a connection that is new,
//! full or closing asks, because the message is parsed once more.

use bytes::Bytes;

use super::{Pipeline, Rejected, batch};
use crate::mcp::refusal::Refusal;
use crate::mcp::{Id, Message, Method, Request, RpcError, code, parse};

impl Pipeline {
    /// Whether a node that stops still serves `frame`: a ping, or something that a call may wait for. That is
    /// also a request about a task, and one that continues a call.
    #[must_use]
    pub fn is_awaited(frame: &Bytes) -> bool {
        all(frame, is_awaited)
    }

    /// Whether `frame` has only responses to server requests, and cancellations. They begin no work, so even a
    /// connection that is refused may bring them.
    #[must_use]
    pub fn ends_wait(frame: &Bytes) -> bool {
        all(frame, ends_wait)
    }

    /// The refusal of another `frame` at a node that stops; `None` if it expects no response.
    #[must_use]
    pub fn stopping_refusal(frame: Bytes) -> Option<Rejected> {
        let id = match parse(frame) {
            Ok(message) => Some(message.request_id()?.clone()),
            Err((id, _)) => id,
        };
        Some(Rejected { id, error: Refusal::Stopping.into() })
    }

    /// The id of `frame` if it is a request that may wait behind others.
    #[must_use]
    pub fn may_wait(frame: &Bytes) -> Option<Id> {
        let Ok(Message::Request(request)) = parse(frame.clone()) else { return None };
        (!matches!(request.method, Method::Ping | Method::Initialize)).then_some(request.id)
    }

    /// Checks the syntax of `frame`.
    ///
    /// # Errors
    /// -32700 if it is not JSON.
    pub fn check_syntax(frame: &Bytes) -> Result<(), RpcError> {
        match parse(frame.clone()) {
            Err((_, error)) if error.code == code::PARSE => Err(error),
            _ => Ok(()),
        }
    }
}

/// Whether `request` goes on with work that an earlier one has begun.
pub(super) fn continues(request: &Request) -> bool {
    request.method.is_about_task() || request.params.present("requestState").is_some()
}

/// [`Pipeline::is_awaited`] for a message that is parsed.
pub(super) fn is_awaited(message: &Message) -> bool {
    match message {
        Message::Request(request) => request.method == Method::Ping || continues(request),
        message => ends_wait(message),
    }
}

/// [`Pipeline::ends_wait`] for a message that is parsed.
pub(super) fn ends_wait(message: &Message) -> bool {
    match message {
        Message::Request(_) => false,
        Message::Notification(notification) => notification.method == Method::Cancelled,
        Message::Response(_) => true,
    }
}

/// Whether `holds` for the message in `frame`, or for all of its batch.
fn all(frame: &Bytes, holds: fn(&Message) -> bool) -> bool {
    let holds = |message: Bytes| parse(message).is_ok_and(|message| holds(&message));
    holds(frame.clone()) || batch::split(frame).is_ok_and(|all| all.into_iter().all(holds))
}
