//! Our own ids and progress tokens: numbers that replace those of the client.

use bytes::Bytes;

use crate::mcp::{Id, RawJson, RawObject, Request, TRACE_HEADERS, raw, split_batch};
use crate::telemetry::TraceHeaders;

/// The number that `id` is, if we can have minted it. Some servers send numbers back as text or with a
/// fraction.
pub(super) fn number(id: &Id) -> Option<u64> {
    let text = id.as_json().trim_matches('"');
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

/// Messages in `bytes`: one, or those of a batch, which older revisions allow.
pub(super) fn batch(bytes: Bytes) -> impl Iterator<Item = Bytes> {
    let mut all = Vec::new();
    if bytes.trim_ascii_start().starts_with(b"[") {
        all = split_batch(bytes.clone(), usize::MAX).unwrap_or_default();
    }
    let alone = all.is_empty().then_some(bytes);
    alone.into_iter().chain(all)
}

/// The params with our token instead of the client's in `_meta.progressToken`.
pub(super) fn retokened(params: &RawObject, token: RawJson) -> RawObject {
    let mut params = params.clone();
    if let Some(mut meta) = params.object("_meta") {
        meta.set("progressToken", token);
        params.set("_meta", meta.to_raw());
    }
    params
}

/// `params` with the place of this node in the trace.
pub(super) fn with_trace(params: &RawObject, trace: TraceHeaders) -> RawObject {
    let mut meta = params.object("_meta").unwrap_or_default();
    meta.set("traceparent", raw(&trace.traceparent));
    match trace.tracestate {
        Some(state) => meta.set("tracestate", raw(&state)),
        None => drop(meta.remove("tracestate")),
    }
    let mut params = params.clone();
    params.set("_meta", meta.to_raw());
    params
}

/// The params of `request` with the trace context of its client's headers, for a program, which gets no headers.
/// `None` if they add nothing.
pub(super) fn with_trace_of_headers(request: &Request) -> Option<RawObject> {
    let (headers, mut meta) =
        (request.meta.headers.as_ref()?, request.params.object("_meta").unwrap_or_default());
    let has_own = request.meta.traceparent.is_some();
    let mut is_added = false;
    for name in TRACE_HEADERS.into_iter().filter(|name| !has_own || *name == "baggage") {
        let values: Vec<&str> =
            headers.iter().filter(|(it, _)| it == name).map(|(_, value)| &**value).collect();
        if !values.is_empty() && meta.get(name).is_none() {
            meta.set(name, raw(&values.join(",")));
            is_added = true;
        }
    }
    let mut params = is_added.then(|| request.params.clone())?;
    params.set("_meta", meta.to_raw());
    Some(params)
}

/// The id of a response of which only the head can be read: the members before the first nested value.
pub(super) fn head_id(head: &[u8]) -> Option<Id> {
    let text = String::from_utf8_lossy(head);
    let mut rest = text.trim_start().strip_prefix('{')?;
    loop {
        let (key, after) = token(rest)?;
        let after = after.trim_start().strip_prefix(':')?;
        let (value, after) = token(after)?;
        match key {
            "\"method\"" => return None,
            "\"id\"" => {
                return RawJson::parse(value.to_owned()).ok().and_then(|raw| Id::from_raw(&raw));
            }
            _ => rest = after.trim_start().strip_prefix(',')?,
        }
    }
}

/// One string or scalar at the start of `text`, and the rest.
fn token(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let end = if text.starts_with('"') {
        let mut escaped = false;
        let inside = text.bytes().skip(1).position(|byte| {
            let ends = byte == b'"' && !escaped;
            escaped = byte == b'\\' && !escaped;
            ends
        })?;
        inside + 2
    } else {
        text.find([',', ':', '{', '[', '}', '\n'])?
    };
    (end > 0).then(|| (text[..end].trim_end(), &text[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_before_the_first_nested_value_only() {
        let id = |head: &str| head_id(head.as_bytes()).map(|id| id.as_json().to_owned());
        assert_eq!(id(r#"{"jsonrpc":"2.0","id":7,"result":{"x":"#).as_deref(), Some("7"));
        assert_eq!(id(r#"{ "id" : "a\"b" , "result":"#).as_deref(), Some(r#""a\"b""#));
        assert_eq!(id(r#"{"jsonrpc":"2.0","result":{"id":7}"#), None);
        assert_eq!(id(r#"{"jsonrpc":"2.0","method":"x","id":7"#), None);
        assert_eq!(id("no json"), None);
    }

    #[test]
    fn only_the_progress_token_is_replaced() {
        let params = r#"{"a":1.0,"_meta":{"x":1e5,"progressToken":"mine","y":[ ]}}"#;
        let params = retokened(&RawObject::parse(params).unwrap(), raw(&9)).to_raw();
        assert_eq!(params.get(), r#"{"a":1.0,"_meta":{"x":1e5,"progressToken":9,"y":[ ]}}"#);
    }
}
