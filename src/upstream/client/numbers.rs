//! Our own ids and progress tokens: numbers that replace those of the client.

use bytes::Bytes;

use crate::mcp::{Id, RawJson, RawObject, raw, split_batch};
use crate::telemetry::TraceHeaders;

/// The number that `id` is, if we can have minted it. Some servers send numbers back as text or with a
/// fraction.
pub(super) fn number(id: &Id) -> Option<u64> {
    let text = id.as_json().trim_matches('"');
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

/// `message` with null for the numbers that Python writes and JSON does not have; `None` if there are none.
pub(super) fn without_nan(message: &[u8]) -> Option<Vec<u8>> {
    const WORDS: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
    let mut mended = Vec::with_capacity(message.len());
    let (mut rest, mut in_string, mut escaped, mut is_changed) = (message, false, false, false);
    while let Some((byte, after)) = rest.split_first() {
        let word = WORDS.into_iter().find(|word| !in_string && rest.starts_with(word));
        if let Some(word) = word {
            mended.extend_from_slice(b"null");
            (rest, is_changed) = (&rest[word.len()..], true);
            continue;
        }
        in_string ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        mended.push(*byte);
        rest = after;
    }
    is_changed.then_some(mended)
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
    fn numbers_that_json_does_not_have_are_null_outside_of_strings() {
        let mended = |text: &str| without_nan(text.as_bytes()).map(|bytes| String::from_utf8(bytes).unwrap());
        let text = r#"{"a":[NaN,-Infinity,Infinity,-1],"NaN":"\\","b":"\"NaN"}"#;
        let expected = r#"{"a":[null,null,null,-1],"NaN":"\\","b":"\"NaN"}"#;
        assert_eq!(mended(text).as_deref(), Some(expected));
        assert_eq!(mended(expected), None);
    }

    #[test]
    fn only_the_progress_token_is_replaced() {
        let params = r#"{"a":1.0,"_meta":{"x":1e5,"progressToken":"mine","y":[ ]}}"#;
        let params = retokened(&RawObject::parse(params).unwrap(), raw(&9)).to_raw();
        assert_eq!(params.get(), r#"{"a":1.0,"_meta":{"x":1e5,"progressToken":9,"y":[ ]}}"#);
    }
}
