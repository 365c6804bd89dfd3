//! Form of a response: JSON or a stream of events, as the client takes it.
//!
//! Clients should accept both forms, but many name only one. They get that one; messages that do not fit into
//! it are omitted.

use axum::response::Response;
use http::{HeaderMap, header};

use super::{HttpService, response, sse};
use crate::pipeline::EncodedResponse;

/// Forms that a client takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseForm {
    /// Both: JSON if no message precedes the result.
    Either,
    /// Both, and rather a stream.
    RatherStream,
    /// JSON only: messages before the result are dropped.
    JsonOnly,
    /// A stream alone.
    StreamOnly,
}

impl ResponseForm {
    /// Forms by `Accept`; `None` if it takes neither.
    pub(super) fn of(headers: &HeaderMap) -> Option<ResponseForm> {
        // Nearly all clients send exactly this.
        if headers.get(header::ACCEPT).is_some_and(|first| first == "application/json, text/event-stream") {
            return Some(ResponseForm::Either);
        }
        let (json, stream) = (takes(headers, "application", "json"), takes(headers, "text", "event-stream"));
        match (json, stream) {
            (true, true) if prefers_stream(headers) => Some(ResponseForm::RatherStream),
            (true, true) => Some(ResponseForm::Either),
            (true, false) => Some(ResponseForm::JsonOnly),
            (false, true) => Some(ResponseForm::StreamOnly),
            (false, false) => None,
        }
    }
}

/// The response to a request for which nothing was sent yet. An error with its own status stays JSON.
pub(super) fn complete(service: &HttpService, outcome: EncodedResponse, form: ResponseForm) -> Response {
    let is_stream = match form {
        ResponseForm::Either | ResponseForm::JsonOnly => false,
        ResponseForm::RatherStream => outcome.error_code.is_none(),
        ResponseForm::StreamOnly => outcome.status == 200,
    };
    if is_stream {
        return sse::complete(vec![outcome.body]);
    }
    response::json(outcome, service.jitter())
}

/// Whether the client accepts `kind/name`; a client without the header accepts everything (RFC 9110, section
/// 12.5.1).
pub(super) fn takes(headers: &HeaderMap, kind: &str, name: &str) -> bool {
    if !headers.contains_key(header::ACCEPT) {
        return true;
    }
    ranges(headers).any(|(range, weight)| {
        let Some((range_kind, range_name)) = range.split_once('/') else { return false };
        weight > 0.0
            && (range == "*/*"
                || range_kind.eq_ignore_ascii_case(kind)
                    && (range_name == "*" || range_name.eq_ignore_ascii_case(name)))
    })
}

/// Whether the client would rather have a stream than JSON: it gives it more weight, or the same and names it
/// first.
fn prefers_stream(headers: &HeaderMap) -> bool {
    let (mut stream, mut json) = (None, None);
    for (index, (range, weight)) in ranges(headers).enumerate() {
        let rank = (weight, std::cmp::Reverse(index));
        if range.eq_ignore_ascii_case("text/event-stream") {
            stream = stream.or(Some(rank));
        } else if range.eq_ignore_ascii_case("application/json") {
            json = json.or(Some(rank));
        }
    }
    matches!((stream, json), (Some(stream), Some(json)) if stream > json)
}

/// The media ranges of `Accept` with their weights.
fn ranges(headers: &HeaderMap) -> impl Iterator<Item = (&str, f32)> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")).map_or(Ok(1.0), str::parse);
        (name, weight.unwrap_or(0.0))
    })
}
