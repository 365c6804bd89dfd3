//! Response of a request, encoded.

use bytes::Bytes;

use crate::mcp::refusal::Refusal;
use crate::mcp::{Id, RawJson, Request, RpcError, encode_error, encode_error_without_id, encode_result};

/// The last message of a request, encoded.
#[derive(Clone, Debug)]
pub struct EncodedResponse {
    /// The JSON-RPC response.
    pub body: Bytes,
    /// The HTTP status, where it is all that is sent.
    pub status: u16,
    /// The JSON-RPC code if it is an error.
    pub error_code: Option<i64>,
}

impl EncodedResponse {
    pub(super) fn result(id: &Id, result: &RawJson) -> EncodedResponse {
        EncodedResponse::of(encode_result(id, result))
    }

    /// The response that `body` is, which has a result.
    pub(super) fn of(body: Bytes) -> EncodedResponse {
        EncodedResponse { body, status: 200, error_code: None }
    }

    /// The response to a `request` that was served and has failed.
    pub(super) fn failure(request: &Request, error: &RpcError) -> EncodedResponse {
        tracing::debug!(
            method = &*request.method,
            code = error.code,
            reason = error.message,
            "a request failed"
        );
        EncodedResponse::error(&request.id, error)
    }

    pub(super) fn error(id: &Id, error: &RpcError) -> EncodedResponse {
        EncodedResponse { body: encode_error(id, error), status: error.status, error_code: Some(error.code) }
    }
}

/// A message that is not served: the error, and the id for the response.
#[derive(Debug)]
pub struct Rejected {
    /// The request's id where it could be read.
    pub id: Option<Id>,
    /// Why.
    pub error: RpcError,
}

impl Rejected {
    /// About the request `id`.
    #[must_use]
    pub fn of(id: &Id, error: RpcError) -> Rejected {
        Rejected { id: Some(id.clone()), error }
    }

    /// A short name of the reason, for counters.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match (Refusal::by_code(self.error.code), self.error.status) {
            (Some(refusal), _) => refusal.name(),
            (None, 400) => "bad_request",
            (None, 401) => "unauthorized",
            (None, 404) => "not_found",
            (None, 406) => "not_acceptable",
            (None, 408) => "body_incomplete",
            (None, 413) => "body_too_long",
            (None, 415) => "unsupported_media_type",
            (None, _) => "other",
        }
    }

    /// The response.
    #[must_use]
    pub fn outcome(&self) -> EncodedResponse {
        let body = match &self.id {
            Some(id) => encode_error(id, &self.error),
            None => encode_error_without_id(&self.error),
        };
        EncodedResponse { body, status: self.error.status, error_code: Some(self.error.code) }
    }
}

impl From<RpcError> for Rejected {
    fn from(error: RpcError) -> Rejected {
        Rejected { id: None, error }
    }
}

impl From<(Option<Id>, RpcError)> for Rejected {
    fn from((id, error): (Option<Id>, RpcError)) -> Rejected {
        Rejected { id, error }
    }
}
