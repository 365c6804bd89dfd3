//! The headers of a modern request, which repeat parts of the body for proxies that route without reading
//! bodies, and the headers of a client that go on to the upstream.

use std::collections::HashMap;

use data_encoding::BASE64;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::mcp::{HeaderParam, Item, MODERN_LATEST, Request, RpcError, TRACE_HEADERS, header_params};
use crate::telemetry::OpenSpan;

/// Annotated parameters of one tool: each with the name of its header.
pub(super) type Annotated = Vec<(HeaderParam, HeaderName)>;

/// Reads the `x-mcp-header` annotations of all `tools`.
pub(super) fn annotations(tools: &[Item]) -> HashMap<String, Annotated> {
    let named = |param: HeaderParam| {
        let name = format!("mcp-param-{}", param.header).parse().ok()?;
        Some((param, name))
    };
    let annotated = |tool: &Item| {
        let found: Annotated = header_params(&tool.raw).into_iter().filter_map(named).collect();
        (!found.is_empty()).then(|| (tool.key.to_string(), found))
    };
    tools.iter().filter_map(annotated).collect()
}

/// The headers of `request`; `annotated`: of its tool, where that is known. All are made from the body.
///
/// # Errors
/// Those of [`HeaderParam::argument`].
pub(super) fn modern(request: &Request, annotated: Option<&Annotated>) -> Result<HeaderMap, RpcError> {
    let mut headers = HeaderMap::new();
    let version = request.meta.protocol_version.as_deref().unwrap_or(MODERN_LATEST.as_str());
    put(&mut headers, const { HeaderName::from_static("mcp-protocol-version") }, version);
    put(&mut headers, const { HeaderName::from_static("mcp-method") }, &request.method);
    if let Some(name) = request.method.name_header().and_then(|name| request.params.text(name.member)) {
        put(&mut headers, const { HeaderName::from_static("mcp-name") }, &name);
    }
    for (param, header) in annotated.into_iter().flatten() {
        if let Some(argument) = param.argument(&request.params)? {
            put(&mut headers, header.clone(), &argument.text);
        }
    }
    Ok(headers)
}

/// Adds the trace context of `request`, and those headers of its client that `forwarded` names.
pub(super) fn add_of_client(headers: &mut HeaderMap, request: &Request, forwarded: &[String]) {
    let of_trace = request.meta.headers_in(&TRACE_HEADERS);
    let others = request.meta.headers_in(forwarded).filter(|(name, _)| !TRACE_HEADERS.contains(&&**name));
    for (name, value) in of_trace.chain(others) {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(&**name), HeaderValue::try_from(&**value)) {
            headers.append(name, value);
        }
    }
    if let Some(trace) = request.meta.span.as_ref().map(OpenSpan::headers) {
        headers.remove("tracestate");
        let sent = [("traceparent", Some(trace.traceparent)), ("tracestate", trace.tracestate)];
        for (name, value) in sent {
            if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
    }
}

fn put(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    let plain = value.bytes().all(|b| matches!(b, b' '..=b'~'))
        && value.trim_ascii().len() == value.len()
        && !(value.starts_with("=?base64?") && value.ends_with("?="));
    let wrapped = (!plain).then(|| format!("=?base64?{}?=", BASE64.encode(value.as_bytes())));
    if let Ok(value) = HeaderValue::from_str(wrapped.as_deref().unwrap_or(value)) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::{ListKind, Message, RawJson, parse};

    fn request(params: &str) -> Request {
        let text = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}"#);
        match parse(text.to_owned()).unwrap() {
            Message::Request(request) => request,
            _ => panic!("no request"),
        }
    }

    #[test]
    fn annotated_parameters_become_headers_and_others_do_not() {
        let tool = r#"{"name":"t","inputSchema":{"properties":{"region":{"x-mcp-header":"Region"},
            "in":{"properties":{"deep":{"x-mcp-header":"Deep"},"no":{"x-mcp-header":"No"}}},"plain":{}}}}"#;
        let tool = Item::read(ListKind::Tools, &RawJson::parse(tool).unwrap()).unwrap();
        let annotated = annotations(&[tool]);
        let request = request(
            r#"{"name":"t","arguments":{"region":"ü","p":"x","in":{"deep":123456789012,"no":null}}}"#,
        );
        let headers = modern(&request, annotated.get("t")).unwrap();
        assert_eq!(headers["mcp-param-region"], "=?base64?w7w=?=");
        assert_eq!(headers["mcp-param-deep"], "123456789012");
        assert_eq!(headers["mcp-name"], "t");
        assert_eq!(headers.len(), 5);
    }

    #[test]
    fn a_value_that_could_be_taken_for_another_is_wrapped() {
        for (value, wrapped) in [("a b", false), (" a", true), ("a\n", true), ("=?base64?YQ==?=", true)] {
            let mut headers = HeaderMap::new();
            put(&mut headers, HeaderName::from_static("mcp-name"), value);
            assert_eq!(headers["mcp-name"] != value, wrapped, "{value:?}");
        }
    }
}
