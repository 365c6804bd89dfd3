//! The secrets that the node gives to one upstream, and their removal from the upstream's texts.
//!
//! Servers repeat tokens and URLs in their errors. A text is redacted before it is shortened, so that no part
//! of a secret remains. Successful results are never changed. There is no `Debug`.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;
use data_encoding::BASE64;
use parking_lot::RwLock;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::credentials::{references, resolve, written_headers};
use crate::config;
use crate::mcp::{Message, RawJson, Response};

/// The text in the place of a secret.
const REDACTED: &str = "[redacted]";
/// Shorter values, such as "1" or "true", are no secrets, and their removal would garble texts.
const SECRET_BYTES_MIN: usize = 6;
/// Replaced values that are still removed, because a running request or program may have them.
const REPLACED_MAX: usize = 64;
/// Characters that are escaped in a URL (RFC 3986, section 2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The secrets of one upstream.
pub(super) struct Secrets {
    upstream: config::Upstream,
    /// The current values last.
    known: RwLock<VecDeque<String>>,
}

impl Secrets {
    pub(super) fn new(upstream: &config::Upstream) -> Secrets {
        let secrets = Secrets { upstream: upstream.clone(), known: RwLock::default() };
        secrets.refresh();
        secrets
    }

    /// Reads files and variables again. Call it whenever the upstream gets new values.
    pub(super) fn refresh(&self) {
        let mut current: Vec<String> = values(&self.upstream).iter().flat_map(|value| forms(value)).collect();
        current.retain(|form| form.len() >= SECRET_BYTES_MIN);
        current.sort();
        current.dedup();
        let mut known = self.known.write();
        known.retain(|old| !current.contains(old));
        let excess = known.len().saturating_sub(REPLACED_MAX);
        known.drain(..excess);
        known.extend(current);
    }

    /// `text` without the secrets.
    pub(super) fn redact<'a>(&self, text: &'a str) -> Cow<'a, str> {
        let known = self.known.read();
        let mut found: Vec<&String> = known.iter().filter(|secret| text.contains(*secret)).collect();
        // One secret may contain another.
        found.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        found.into_iter().fold(text.into(), |text, secret| text.replace(secret, REDACTED).into())
    }

    /// The body of an HTTP error without the secrets. JSON stays valid.
    pub(super) fn redact_body(&self, body: &[u8]) -> Bytes {
        let text = String::from_utf8_lossy(body);
        match RawJson::parse(text.to_string()) {
            Ok(_) => self.redact_strings(&text).into(),
            Err(_) => self.redact(&text).into_owned().into(),
        }
    }

    /// Removes the secrets from `message` if it is an error, or the result of a tool that has failed.
    pub(super) fn redact_message(&self, message: &mut Message) {
        let Message::Response(Response { outcome, .. }) = message else { return };
        if self.known.read().is_empty() {
            return;
        }
        let json = match outcome {
            Ok(result) if !is_tool_error(result) => return,
            Ok(json) | Err(json) => json,
        };
        let text = self.redact_strings(json.get());
        if text != json.get() {
            *json = RawJson::parse(text).unwrap_or_else(|error| unreachable!("JSON was broken: {error}"));
        }
    }

    /// Valid `json` with each of its strings redacted, however it is escaped. The rest keeps its bytes.
    fn redact_strings(&self, json: &str) -> String {
        let (mut out, mut rest) = (String::with_capacity(json.len()), json);
        while let Some(start) = rest.find('"') {
            let (before, string) = rest.split_at(start);
            let (string, after) = string.split_at(string_bytes(string));
            // A string with half of a surrogate pair cannot be decoded.
            let text = serde_json::from_str(string).unwrap_or_else(|_| string.trim_matches('"').to_owned());
            out += before;
            match self.redact(&text) {
                Cow::Borrowed(_) => out += string,
                Cow::Owned(text) => out += &serde_json::Value::from(text).to_string(),
            }
            rest = after;
        }
        out + rest
    }
}

/// Everything secret that `upstream` gets now.
fn values(upstream: &config::Upstream) -> Vec<String> {
    let mut all = Vec::new();
    for value in written_headers(upstream).values().filter_map(|text| resolve(text).ok()) {
        // "Bearer TOKEN", "Basic BASE64" and "name=COOKIE; name=COOKIE".
        let credentials = value.split_once(' ').map_or("", |(_, credentials)| credentials.trim());
        let basic = BASE64.decode(credentials.as_bytes()).ok().and_then(|pair| String::from_utf8(pair).ok());
        all.extend(basic.iter().flat_map(|pair| pair.splitn(2, ':')).map(str::to_owned));
        all.extend(value.split(';').filter_map(|pair| Some(pair.split_once('=')?.1.to_owned())));
        all.extend([credentials.to_owned(), value]);
    }
    let written = upstream.headers.values().chain(upstream.env.values());
    let names = written.flat_map(|text| references(text)).chain(upstream.env_pass.iter().map(String::as_str));
    all.extend(names.filter_map(|name| resolve(&format!("${{{name}}}")).ok()));
    if let Some(uri) = upstream.url.as_ref().and_then(|url| url.parse::<http::Uri>().ok()) {
        let user = uri.authority().and_then(|authority| authority.as_str().rsplit_once('@'));
        let of_user = user.into_iter().flat_map(|(user, _)| user.splitn(2, ':'));
        let pairs = uri.query().unwrap_or_default().split('&');
        let of_query = pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
        for value in of_user.chain(of_query) {
            let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
            all.extend([value.to_owned(), decoded(value), decoded(&value.replace('+', " "))]);
        }
    }
    all
}

/// The forms in which a text may have `value`: line by line, and as part of a URL.
fn forms(value: &str) -> impl Iterator<Item = String> {
    value.lines().map(|line| line.trim().to_owned()).chain([utf8_percent_encode(value, ESCAPED).to_string()])
}

fn is_tool_error(result: &RawJson) -> bool {
    result.to_object().is_ok_and(|result| matches!(result.read("isError"), Ok(Some(true))))
}

/// Length of the JSON string at the start of `json`, with its quotes.
fn string_bytes(json: &str) -> usize {
    let mut is_escaped = false;
    let inside = json.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    });
    inside.map_or(json.len(), |inside| inside + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(url: &str, header: &str) -> Secrets {
        let headers = [("Authorization".to_owned(), header.to_owned())].into();
        Secrets::new(&config::Upstream { url: Some(url.to_owned()), headers, ..config::Upstream::new("up") })
    }

    #[test]
    fn each_form_of_a_secret_is_redacted_and_a_short_value_is_not() {
        let secrets = secrets("http://me:pass%21word@host/?v=12345&key=a%2Fb+cde", "Basic bWU6aHVudGVyMg==");
        for form in ["pass!word", "a%2Fb+cde", "a/b cde", "a%2Fb%20cde", "bWU6aHVudGVyMg==", "hunter2"] {
            assert_eq!(secrets.redact(&format!("bad {form} 12345")), "bad [redacted] 12345");
        }
    }

    #[test]
    fn a_secret_is_redacted_in_json_however_it_is_escaped_and_the_rest_keeps_its_bytes() {
        let secrets = secrets("http://host/?account=123456", "Bearer a/b&cdef");
        let body = br#"{"id":123456, "a":"\"a\/b\u0026cdef\\","b":"\u0026","c":"\ud800 123456"}"#;
        let wanted = r#"{"id":123456, "a":"\"[redacted]\\","b":"\u0026","c":"\\ud800 [redacted]"}"#;
        assert_eq!(secrets.redact_body(body), wanted);
    }

    #[test]
    fn a_replaced_token_is_redacted_like_its_successor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "first-token\n").unwrap();
        let secrets = secrets("http://host/", &format!("key-${{file:{}}}", file.path().display()));
        std::fs::write(&file, "second-token\n").unwrap();
        secrets.refresh();
        assert_eq!(secrets.redact("first-token second-token"), "[redacted] [redacted]");
    }
}
