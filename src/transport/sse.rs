//! Responses that are streams of server-sent events.
//!
//! The connection pulls events from the stream, so only a few wait for a client that does not read. After a
//! quiet period a comment is sent, so that no proxy takes the connection for dead.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::access::Key;
use crate::mcp::one_line;
use crate::pipeline::{Events, StreamEvent};
use crate::util::timer::Deadline;

/// A comment without the end of an event: after an id, some clients take a comment with an end for an event
/// without data.
pub(super) const QUIET: Bytes = Bytes::from_static(b": quiet\n");

const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream");

/// Whether these are the headers of a response from this module.
pub(super) fn is_stream(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE) == Some(&EVENT_STREAM)
}

/// The response that streams `events`.
pub(super) fn response(events: Events, keepalive_ms: u64) -> Response {
    let keepalive = Duration::from_millis(keepalive_ms);
    let chunks = stream::unfold(events, move |mut events| async move {
        tokio::select! {
            biased;
            event = events.next() => event.map(|event| (Ok::<_, Infallible>(encode(&event)), events)),
            () = Deadline::after(keepalive) => Some((Ok(QUIET), events)),
        }
    });
    with_headers(Body::from_stream(chunks))
}

/// The response that is a stream of these messages, which are all there is.
pub(super) fn complete(messages: Vec<Bytes>) -> Response {
    let events =
        messages.into_iter().map(|message| Ok::<_, Infallible>(encode(&StreamEvent::plain(message))));
    with_headers(Body::from_stream(stream::iter(events)))
}

/// Lets `response` end with `key`, if it is an event stream.
pub(super) fn until_ended(response: Response, key: Option<&Key>) -> Response {
    match key.filter(|_| is_stream(response.headers())) {
        Some(key) => response.map(|body| Body::from_stream(body.into_data_stream().take_until(key.ended()))),
        None => response,
    }
}

pub(super) fn with_headers(body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, EVENT_STREAM);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store"));
    headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    response
}

/// An event as it is written.
pub(super) fn encode(event: &StreamEvent) -> Bytes {
    let (id, retry_ms, message) = match event {
        StreamEvent::Message { id, retry_ms, message } => (id, retry_ms, message),
        StreamEvent::Start(id, retry_ms) => return format!("id: {id}\nretry: {retry_ms}\ndata: \n\n").into(),
        StreamEvent::Pause(retry_ms) => return format!("retry: {retry_ms}\n\n").into(),
    };
    let mut head = String::with_capacity(48);
    head.push_str("event: message\n");
    if let Some(id) = id {
        let _ = writeln!(head, "id: {id}");
    }
    if let Some(retry_ms) = retry_ms {
        let _ = writeln!(head, "retry: {retry_ms}");
    }
    head.push_str("data: ");
    [head.as_bytes(), &one_line(message.clone()), b"\n\n"].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_of_data_whatever_blanks_the_json_has() {
        let id = "3-4".into();
        let message = Bytes::from_static(b"{\"a\":\r\n1,\n\"b\":\"x\\n\"}");
        let chunk = encode(&StreamEvent::Message { id: Some(id), retry_ms: None, message });
        assert_eq!(chunk, "event: message\nid: 3-4\ndata: {\"a\":  1, \"b\":\"x\\n\"}\n\n");
    }
}
