//! Responses that are not streams.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::mcp::RpcError;
use crate::mcp::refusal::Refusal;
use crate::pipeline::{EncodedResponse, Rejected};

/// The header that names a legacy session.
pub(super) const SESSION_ID: HeaderName = HeaderName::from_static("mcp-session-id");

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A JSON-RPC response as the whole response. `jitter` spreads the time after which refused clients return.
pub(super) fn json(outcome: EncodedResponse, jitter: u64) -> Response {
    let retry_after_s = matches!(outcome.status, 429 | 503)
        .then(|| Refusal::ConnectionsFull.retry_after_s(jitter).max(wait_s(&outcome.body).unwrap_or(0)));
    // The client's next connection may reach a node that serves it.
    let is_unwelcome = outcome.error_code == Some(Refusal::Draining.code());
    let mut response = Response::new(Body::from(outcome.body));
    *response.status_mut() =
        StatusCode::from_u16(outcome.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    if let Some(retry_after_s) = retry_after_s {
        response.headers_mut().insert(header::RETRY_AFTER, retry_after_s.into());
    }
    if is_unwelcome {
        close(&mut response);
    }
    response
}

/// A result as the whole response. Its parts are not copied.
pub(super) fn json_parts(parts: [Bytes; 3]) -> Response {
    let length: usize = parts.iter().map(Bytes::len).sum();
    let mut response = Response::new(Body::from_stream(stream::iter(parts.map(Ok::<_, Infallible>))));
    response.headers_mut().extend([(header::CONTENT_TYPE, JSON), (header::CONTENT_LENGTH, length.into())]);
    response
}

/// Seconds until the request may succeed, if the error says so in `data.retryAfterMs`.
fn wait_s(body: &[u8]) -> Option<u64> {
    let response: serde_json::Value = serde_json::from_slice(body).ok()?;
    Some(response.pointer("/error/data/retryAfterMs")?.as_u64()?.div_ceil(1_000))
}

/// The responses to a batch as one.
pub(super) fn array(responses: &[Bytes]) -> Bytes {
    [b"[".as_slice(), &responses.join(b",".as_slice()), b"]"].concat().into()
}

/// An error without the id of any request.
pub(super) fn error(error: RpcError) -> Response {
    json(Rejected::from(error).outcome(), 0)
}

/// A refusal without the id of any request.
pub(super) fn refusal(refusal: Refusal, jitter: u64) -> Response {
    let error = RpcError::from(refusal);
    json(Rejected::from(error).outcome(), jitter)
}

/// A status without a body.
pub(super) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Lets the connection end with this response.
pub(super) fn close(response: &mut Response) {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
}

/// Whether the comma-separated list in the headers `name` contains `token`.
pub(super) fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|one| one.trim().eq_ignore_ascii_case(token))
}
