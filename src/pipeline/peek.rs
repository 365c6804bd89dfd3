//! What a connection needs to know of a message before it enters the phases. Only a connection that is new,
//! full or closing asks, because the message is parsed once more.

use bytes::Bytes;

use super::{Pipeline, Rejected, batch};
use crate::mcp::refusal::Refusal;
use crate::mcp::{Id, Message, Method, RpcError, code, parse};

impl Pipeline {
    /// Whether a node that stops still serves `frame`: a ping, or something that a running call may wait for.
    /// That is the response to a server request, a cancellation, or a request about a task.
    #[must_use]
    pub fn is_awaited(frame: &Bytes) -> bool {
        let is_awaited = |message: Bytes| match parse(message) {
            Ok(Message::Response(_)) => true,
            Ok(Message::Notification(notification)) => notification.method == Method::Cancelled,
            Ok(Message::Request(request)) => request.method == Method::Ping || request.method.is_about_task(),
            Err(_) => false,
        };
        is_awaited(frame.clone()) || batch::split(frame).is_ok_and(|all| all.into_iter().all(is_awaited))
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
