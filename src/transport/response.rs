//! Responses that are not streams.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::mcp::refusal::Refusal;
use crate::mcp::{RawObject, RpcError, code};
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
    // RFC 6750, section 3.
    let challenge = match outcome.error_code.filter(|_| outcome.status == 401) {
        Some(code::BAD_CREDENTIAL) => Some(r#"Bearer error="invalid_token""#),
        other => other.map(|_| "Bearer"),
    };
    response
        .headers_mut()
        .extend(challenge.map(|text| (header::WWW_AUTHENTICATE, HeaderValue::from_static(text))));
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
    let data = RawObject::parse(std::str::from_utf8(body).ok()?).ok()?.object("error")?.object("data")?;
    Some(data.read::<u64>("retryAfterMs").ok()??.div_ceil(1_000))
}

/// The responses to a batch, at least one, as one message.
pub(super) fn array(responses: Vec<Bytes>) -> Bytes {
    let mut array =
        Vec::with_capacity(responses.iter().map(|response| response.len() + 1).sum::<usize>() + 1);
    for response in responses {
        array.push(if array.is_empty() { b'[' } else { b',' });
        array.extend_from_slice(&response);
    }
    array.push(b']');
    array.into()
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
