//! The phase `parse`: one reading of a message, and its protocol revision.

use bytes::Bytes;

use super::revision::{Revision, detect_revision};
use super::{Rejected, RequestContext, authenticate, headers};
use crate::mcp::{Era, Message, Method, Request, RpcError, parse_from_client};

/// A valid message.
pub(super) struct Parsed {
    pub(super) message: Message,
    pub(super) revision: Revision,
}

impl Parsed {
    pub(super) fn era(&self) -> Era {
        self.revision.era()
    }

    /// The message, if it is a request.
    pub(super) fn request(&self) -> Option<&Request> {
        if let Message::Request(request) = &self.message { Some(request) } else { None }
    }

    /// Refuses it with `error`.
    pub(super) fn reject(&self, error: RpcError) -> Rejected {
        Rejected { id: self.message.request_id().cloned(), error }
    }
}

/// Reads `frame`.
///
/// # Errors
/// It is no valid message, has two readings, or differs from its headers.
pub(super) fn parse(frame: Bytes, context: &RequestContext) -> Result<Parsed, Rejected> {
    let mut message = parse_from_client(frame)?;
    authenticate::strip(&mut message);
    let version = context.version().map_err(|error| Rejected { id: message.request_id().cloned(), error })?;
    let revision = detect_revision(&message, version)?;
    if let (Message::Request(request), Era::Modern) = (&message, revision.era()) {
        check_form(request, context).map_err(|error| Rejected::of(&request.id, error))?;
    }
    let mut for_upstreams = context.headers.iter().filter(|(name, _)| !name.starts_with("mcp-")).peekable();
    if let (Message::Request(request), Some(_)) = (&mut message, for_upstreams.peek()) {
        request.meta.headers = Some(for_upstreams.cloned().collect());
    }
    Ok(Parsed { message, revision })
}

/// Headers that repeat parts of a modern request must match it, and a stream needs a client that takes one.
fn check_form(request: &Request, context: &RequestContext) -> Result<(), RpcError> {
    if context.has_headers() {
        headers::check(&context.headers, request)?;
    }
    if request.method == Method::Listen && !context.takes_stream {
        let text = "the response is a stream: Accept must list text/event-stream";
        return Err(RpcError::invalid_request(text).with_status(406));
    }
    Ok(())
}
