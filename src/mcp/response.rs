//! Members that every result of the modern era must have: `resultType`, the server's name, and the cache time
//! of lists.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::raw_json::BorrowedObject;
use super::{RawJson, RawObject, raw};

/// `resultType` of a result with server requests.
pub const INPUT_REQUIRED: &str = "input_required";

/// Adds `resultType` (if missing) and `_meta["io.modelcontextprotocol/serverInfo"]` (always ours) to a modern
/// result.
///
/// A result that is not an object is returned unchanged.
#[must_use]
pub fn add_server_meta(result: &RawJson, server_info: &RawJson) -> RawJson {
    RawJson::checked(with_server_meta(result, server_info).concat())
}

/// The text of [`add_server_meta`] in parts: those of `result` as they are, and new ones between them.
pub(super) fn with_server_meta<'a>(result: &'a RawJson, server_info: &'a RawJson) -> [&'a str; 8] {
    const NAME: &str = "io.modelcontextprotocol/serverInfo";
    const MEMBER: &str = "\"io.modelcontextprotocol/serverInfo\":";
    let Ok(members) = result.members() else { return [result.get(), "", "", "", "", "", "", ""] };
    // The object without its closing brace.
    let open = if members.0.is_empty() { "{" } else { &result.get()[..result.get().len() - 1] };
    let end_of = |text: &'a str| &text[text.len()..];
    // The part of `open` that is replaced, and the text around the server's description.
    let (replaced, before, name, after) = match members.get("_meta") {
        None if members.0.is_empty() => (end_of(open), "\"_meta\":{", MEMBER, "}"),
        None => (end_of(open), ",\"_meta\":{", MEMBER, "}"),
        Some(meta) => match &BorrowedObject::of(meta) {
            Ok(inner) if !inner.0.is_empty() => match inner.get(NAME) {
                Some(theirs) => (theirs, "", "", ""),
                None => (end_of(&meta[..meta.len() - 1]), ",", MEMBER, ""),
            },
            _ => (meta, "{", MEMBER, "}"),
        },
    };
    let (head, rest) = open.split_at(replaced.as_ptr().addr() - open.as_ptr().addr());
    let kind = if members.get("resultType").is_some() { "" } else { r#","resultType":"complete""# };
    [head, before, name, server_info.get(), after, &rest[replaced.len()..], kind, "}"]
}

/// The result of a tool whose content is the JSON string `text`.
#[must_use]
pub fn text_result(text: &RawJson) -> RawJson {
    RawJson::checked([r#"{"content":[{"text":"#, text.get(), r#","type":"text"}]}"#].concat())
}

/// Adds `ttlMs` and `cacheScope` to a list or a resource's contents where they are missing.
#[must_use]
pub fn add_cache_meta(result: &RawJson, ttl_ms: u64, cache_scope: &str) -> RawJson {
    let Ok(mut members) = result.to_object() else { return result.to_owned() };
    if members.get("ttlMs").is_none() {
        members.set("ttlMs", raw(&ttl_ms));
    }
    if members.get("cacheScope").is_none() {
        members.set("cacheScope", raw(cache_scope));
    }
    members.to_raw()
}

/// The members of a modern result that asks the client for something before the call can end; `None` for any
/// other result.
#[must_use]
pub fn input_required(result: &RawJson) -> Option<RawObject> {
    // Most results contain no server requests.
    let members = result.get().contains(INPUT_REQUIRED).then(|| result.to_object().ok())??;
    (members.text("resultType").as_deref() == Some(INPUT_REQUIRED)).then_some(members)
}

/// Whether the result of a tool has `isError: true`. Only searches for it, as results may be long: a member
/// of that name within the result counts too.
#[must_use]
pub fn is_tool_error(result: &RawJson) -> bool {
    static NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"isError\""));
    let text = result.get();
    NAME.find_iter(text.as_bytes()).any(|at| {
        let value = text[at + NAME.needle().len()..].trim_start();
        value.strip_prefix(':').is_some_and(|value| value.trim_start().starts_with("true"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_tools_are_found_however_they_are_written() {
        for (result, is_error) in [
            (r#"{"content":[],"isError":true}"#, true),
            ("{\"isError\" :\n true, \"content\": []}", true),
            (r#"{"content":[],"isError":false}"#, false),
            (r#"{"content":[{"type":"text","text":"\"isError\":true"}]}"#, false),
            (r#"{"content":[{"text":"isError"}],"isError":true}"#, true),
        ] {
            let result = RawJson::parse(result.to_owned()).unwrap();
            assert_eq!(is_tool_error(&result), is_error, "{result}");
        }
    }
}
