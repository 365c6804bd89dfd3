//! Headers in which a modern request repeats parts of its body, for proxies that do not read bodies. They
//! must match the body.
//!
//! A proxy may have routed by a header, so a header that differs, is missing, or is repeated is refused.

use std::borrow::Cow;

use data_encoding::BASE64;
use smol_str::SmolStr;

use crate::mcp::{HeaderArgument, HeaderParam, NameHeader, Request, RpcError, code};

const PARAM_PREFIX: &str = "mcp-param-";

/// The one value of `name` without its surrounding blanks.
///
/// # Errors
/// -32020 with status 400 if it is repeated or has characters that are not visible ASCII.
pub(super) fn single<'a>(headers: &'a [(SmolStr, SmolStr)], name: &str) -> Result<Option<&'a str>, RpcError> {
    let mut values = headers.iter().filter(|(known, _)| known == name);
    let Some((_, value)) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(mismatch(format!("{name} is given more than once")));
    }
    if !value.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\t')) {
        return Err(mismatch(format!("{name} has characters that are not ASCII")));
    }
    Ok(Some(value.trim_ascii()))
}

/// Checks `Mcp-Method` and `Mcp-Name` of a modern request.
///
/// # Errors
/// -32020 under 400 that names the header.
pub(super) fn check(headers: &[(SmolStr, SmolStr)], request: &Request) -> Result<(), RpcError> {
    match single(headers, "mcp-method")? {
        Some(method) if *method == *request.method => {}
        Some(_) => return Err(mismatch("Mcp-Method differs from the body's method")),
        None => return Err(mismatch("Mcp-Method is missing")),
    }
    check_name(headers, request)
}

fn check_name(headers: &[(SmolStr, SmolStr)], request: &Request) -> Result<(), RpcError> {
    let Some(NameHeader { member, is_required }) = request.method.name_header() else { return Ok(()) };
    let Some(said) = request.params.text(member) else { return Ok(()) };
    match single(headers, "mcp-name")? {
        Some(header) if decode(header).is_some_and(|header| header == said) => Ok(()),
        Some(_) => Err(mismatch(format!("Mcp-Name differs from params.{member}"))),
        None if is_required => Err(mismatch("Mcp-Name is missing")),
        None => Ok(()),
    }
}

/// Checks the arguments of `request` that are annotated as `params`: each has one reading, and agrees with
/// its `Mcp-Param-*` header if the client had to send `headers`.
///
/// # Errors
/// Those of [`HeaderParam::argument`]; -32020 under 400 that names the header.
pub(super) fn check_params(
    headers: Option<&[(SmolStr, SmolStr)]>,
    request: &Request,
    params: &[HeaderParam],
) -> Result<(), RpcError> {
    for param in params {
        let argument = param.argument(&request.params)?;
        let Some(headers) = headers else { continue };
        let agrees = match (
            single(headers, &format!("{PARAM_PREFIX}{}", param.header.to_ascii_lowercase()))?,
            argument,
        ) {
            (None, None) => true,
            (Some(sent), Some(argument)) => decode(sent).is_some_and(|sent| same(&sent, &argument)),
            _ => false,
        };
        if !agrees {
            return Err(mismatch(format!(
                "Mcp-Param-{} differs from arguments.{}",
                param.header,
                param.path.join(".")
            )));
        }
    }
    Ok(())
}

/// Numbers agree by value (`42` and `42.0`), all else by text.
fn same(sent: &str, argument: &HeaderArgument) -> bool {
    let whole = |text: &str| match text.split_once('.') {
        Some((whole, zeros)) if zeros.bytes().all(|b| b == b'0') && !zeros.is_empty() => whole.to_owned(),
        _ => text.to_owned(),
    };
    // Writers of JSON and of headers choose the form with an exponent differently.
    let has_exponent = || [sent, &argument.text].iter().any(|text| text.contains(['e', 'E']));
    let value = |text: &str| serde_json::from_str::<f64>(text).ok().map(f64::to_bits);
    let is_same_float =
        || has_exponent() && value(sent).is_some_and(|sent| Some(sent) == value(&argument.text));
    sent == argument.text || argument.is_number && (whole(sent) == whole(&argument.text) || is_same_float())
}

/// A header's value: `=?base64?...?=` is decoded, everything else is literal. `None` for an invalid code.
fn decode(value: &str) -> Option<Cow<'_, str>> {
    let coded = value.strip_prefix("=?base64?").and_then(|rest| rest.strip_suffix("?="));
    match coded {
        Some(coded) => String::from_utf8(base64(coded)?).ok().map(Cow::Owned),
        None => Some(value.into()),
    }
}

/// Canonical base64 with padding (RFC 4648, section 4), nothing else.
fn base64(text: &str) -> Option<Vec<u8>> {
    let bytes = BASE64.decode(text.as_bytes()).ok()?;
    // Padded pieces in a row decode too; no encoder makes them.
    (BASE64.encode(&bytes) == text).then_some(bytes)
}

pub(super) fn mismatch(reason: impl std::fmt::Display) -> RpcError {
    RpcError::new(code::HEADER_MISMATCH, format!("header mismatch: {reason}")).with_status(400)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::{Message, RawJson, header_params, parse};

    fn request(body: &str) -> Request {
        let Message::Request(request) = parse(body.to_owned()).unwrap() else { panic!("no request") };
        request
    }

    fn checked(body: &str, headers: &[(&str, &str)]) -> Result<(), i64> {
        let headers: Vec<_> =
            headers.iter().map(|(name, value)| (name.to_lowercase().into(), (*value).into())).collect();
        let tool = r#"{"inputSchema":{"properties":{"a":{"x-mcp-header":"Region"}}}}"#;
        let (request, params) = (request(body), header_params(&RawJson::parse(tool).unwrap()));
        check(&headers, &request).and_then(|()| check_params(Some(&headers), &request, &params)).map_err(
            |error| {
                assert_eq!(error.status, 400);
                error.code
            },
        )
    }

    const LIST: &str = r#"{"jsonrpc":"2.0","id":1,"method":"tools/list"}"#;

    #[test]
    fn the_method_is_repeated_exactly() {
        assert_eq!(checked(LIST, &[("Mcp-Method", " tools/list ")]), Ok(()));
        assert_eq!(checked(LIST, &[("mcp-method", "TOOLS/LIST")]), Err(-32020));
        assert_eq!(checked(LIST, &[]), Err(-32020));
        assert_eq!(checked(LIST, &[("mcp-method", "tools/list"), ("mcp-method", "tools/list")]), Err(-32020));
    }

    #[test]
    fn the_name_is_repeated_where_there_is_one() {
        for (method, member, required) in [
            ("prompts/get", "name", true),
            ("resources/read", "uri", true),
            ("tasks/get", "taskId", true),
            ("tasks/cancel", "taskId", false),
            ("completion/complete", "name", false),
        ] {
            let body =
                format!(r#"{{"jsonrpc":"2.0","id":1,"method":"{method}","params":{{"{member}":"x ä"}}}}"#);
            let named = |name| checked(&body, &[("mcp-method", method), ("mcp-name", name)]);
            assert_eq!(named("=?base64?eCDDpA==?="), Ok(()), "{method}");
            let wrong = if method.starts_with("completion") { Ok(()) } else { Err(-32020) };
            assert_eq!(named("y"), wrong, "{method}");
            let missing = checked(&body, &[("mcp-method", method)]);
            assert_eq!(missing.is_err(), required, "{method}");
        }
    }

    #[test]
    fn annotated_parameters_are_repeated_and_compared() {
        let call = |arguments: &str, sent: Option<&str>| {
            let body = format!(
                r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call",
                     "params":{{"name":"t","arguments":{arguments}}}}}"#
            );
            let mut headers = vec![("mcp-method", "tools/call"), ("mcp-name", "t")];
            headers.extend(sent.map(|sent| ("Mcp-Param-Region", sent)));
            checked(&body, &headers)
        };
        for (arguments, sent) in [
            (r#"{"a":"Hello"}"#, Some("Hello")),
            (r#"{"a":"Hello"}"#, Some("=?base64?SGVsbG8=?=")),
            (r#"{"a":"SGVsbG8="}"#, Some("SGVsbG8=")),
            (r#"{"a":"=?base64?SGVsbG8="}"#, Some("=?base64?SGVsbG8=")),
            (r#"{"a":true}"#, Some("true")),
            (r#"{"a":42.0}"#, Some("42")),
            (r#"{"a":1e-07}"#, Some("1e-7")),
            (r#"{"a":"us","n":"\ud800"}"#, Some("us")),
            (r#"{"a":null}"#, None),
            (r#"{"a":[1]}"#, None),
            ("{}", None),
        ] {
            assert_eq!(call(arguments, sent), Ok(()), "{arguments} {sent:?}");
        }
        for (arguments, sent) in [
            (r#"{"a":"Hello"}"#, Some("hello")),
            (r#"{"a":"Hello"}"#, None),
            (r#"{"a":"Hello"}"#, Some("=?base64?SGVsbG8?=")),
            (r#"{"a":"Hello"}"#, Some("=?base64?SGVs!!!bG8=?=")),
            (r#"{"a":42}"#, Some("43")),
            (r#"{"a":"us","n":1e999}"#, None),
            ("{}", Some("x")),
        ] {
            assert_eq!(call(arguments, sent), Err(-32020), "{arguments} {sent:?}");
        }
    }

    #[test]
    fn only_canonical_base64_is_taken() {
        assert_eq!(base64("SGVsbG8=").unwrap(), b"Hello");
        assert_eq!(base64("").unwrap(), b"");
        assert_eq!(base64("AAAA").unwrap(), [0, 0, 0]);
        for bad in ["SGVsbG8", "SGVsbG9=", "S===", "=SGV", "SG=V", "SGVs bG8", "SGVsbG8=SGVsbG8="] {
            assert_eq!(base64(bad), None, "{bad}");
        }
    }
}
