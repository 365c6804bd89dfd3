//! Values with `${NAME}` and `${file:/path}`, so that no secret has to stand in a configuration file.
//!
//! Values are read when they are used: at each start of a program, at a reload, and when a server refuses
//! a token. An error names the variable or the file, never a value.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use data_encoding::BASE64;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;
use url::Url;

use super::secrets::Secrets;
use crate::config::Upstream;
use crate::mcp::TRACE_HEADERS;

/// Replaces each `${NAME}` by a variable of the node, and each `${file:PATH}` by the content of that file
/// without line ends at its end.
///
/// # Errors
/// The variable or file that is missing.
pub(super) fn resolve(text: &str) -> Result<String, String> {
    let (mut out, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) = after.split_once('}').ok_or("\"${\" has no closing \"}\"")?;
        out += before;
        out += &match name.strip_prefix("file:") {
            Some(path) => {
                let read =
                    std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"));
                read?.trim_end_matches(['\r', '\n']).to_owned()
            }
            None => std::env::var(name).map_err(|_| format!("the variable {name} is not set"))?,
        };
        rest = after;
    }
    Ok(out + rest)
}

/// The text between the braces of each `${...}` in `text`.
pub(super) fn references(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).filter_map(|after| Some(after.split_once('}')?.0))
}

/// The path of each `${file:PATH}` in `text`.
pub(super) fn named_files(text: &str) -> impl Iterator<Item = PathBuf> {
    references(text).filter_map(|name| name.strip_prefix("file:")).map(PathBuf::from)
}

/// The values of `written` now; `None` for one that cannot be read.
pub(super) fn values(written: &BTreeMap<String, String>) -> Vec<Option<String>> {
    written.values().map(|text| resolve(text).ok()).collect()
}

/// The operator's headers for `upstream`: those of its section, and `Authorization` for a user in its URL.
pub(super) fn written_headers(upstream: &Upstream) -> BTreeMap<String, String> {
    let mut headers = upstream.headers.clone();
    let url = upstream.url.as_deref().and_then(|url| Url::parse(url).ok());
    if let Some(url) = url.filter(|url| !url.username().is_empty() || url.password().is_some())
        && !headers.keys().any(|name| name.eq_ignore_ascii_case("authorization"))
    {
        let pair = [url.username(), url.password().unwrap_or_default()].join(":");
        let pair: Vec<u8> = percent_decode_str(&pair).collect();
        headers.insert("Authorization".to_owned(), format!("Basic {}", BASE64.encode(&pair)));
    }
    headers
}

/// Headers that the operator adds to each request to one upstream.
pub(super) struct OwnHeaders {
    written: BTreeMap<String, String>,
    now: RwLock<HeaderMap>,
    /// They include each value that was sent.
    pub(super) secrets: Arc<Secrets>,
}

impl OwnHeaders {
    /// `written` was checked with [`headers`] at the start of the node.
    pub(super) fn new(written: BTreeMap<String, String>, secrets: Arc<Secrets>) -> OwnHeaders {
        let now = headers(&written).unwrap_or_default();
        OwnHeaders { written, now: RwLock::new(now), secrets }
    }

    /// `headers` of the protocol, and those of the operator that are not among them. A header that is made
    /// from a client's request never replaces one of the operator.
    pub(super) fn with<'a>(&self, headers: &'a HeaderMap) -> Cow<'a, HeaderMap> {
        let mut all = Cow::Borrowed(headers);
        for (name, value) in &*self.now.read() {
            let is_of_client =
                name.as_str().starts_with("mcp-param-") || TRACE_HEADERS.contains(&name.as_str());
            if is_of_client || !headers.contains_key(name) {
                all.to_mut().insert(name, value.clone());
            }
        }
        all
    }

    /// Whether [`OwnHeaders::renew`] would change a value.
    pub(super) fn are_stale(&self) -> bool {
        headers(&self.written).is_ok_and(|next| next != *self.now.read())
    }

    /// Reads files and variables again. True if a value has changed.
    pub(super) fn renew(&self) -> bool {
        let Ok(next) = headers(&self.written) else { return false };
        self.secrets.refresh();
        let mut now = self.now.write();
        std::mem::replace(&mut *now, next) != *now
    }
}

/// The headers with their values.
///
/// # Errors
/// The header, and what is wrong with it.
pub(super) fn headers(written: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let read = |(name, text): (&String, &String)| {
        let error = |reason: &str| format!("headers.{name}: {reason}");
        let value = resolve(text).map_err(|reason| error(&reason))?;
        let name = HeaderName::try_from(name).map_err(|_| error("this is not the name of a header"))?;
        let mut value = HeaderValue::try_from(value).map_err(|_| error("a header cannot have this value"))?;
        value.set_sensitive(true);
        Ok((name, value))
    };
    written.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_and_files_are_replaced_and_a_missing_one_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        std::fs::write(&path, "s3cret\r\n").unwrap();
        let text = format!("a ${{file:{}}} ${{CARGO_PKG_NAME}}$", path.display());
        assert_eq!(resolve(&text).unwrap(), "a s3cret erlmcp-node$");
        assert_eq!(resolve("${NOT_SET_1}").unwrap_err(), "the variable NOT_SET_1 is not set");
        assert!(resolve("x${file:/none}").unwrap_err().starts_with("cannot read /none: "));
        assert!(resolve("${HOME").unwrap_err().contains("no closing"));
    }

    #[test]
    fn a_replaced_token_is_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        std::fs::write(&path, "one\n").unwrap();
        let written =
            BTreeMap::from([("Authorization".to_owned(), format!("Bearer ${{file:{}}}", path.display()))]);
        let headers = OwnHeaders::new(written, Arc::new(Secrets::new(&crate::config::Upstream::new("up"))));
        assert!(!headers.renew(), "it is the same");
        std::fs::write(&path, "two\n").unwrap();
        assert!(headers.renew());
        let sent = || headers.with(&HeaderMap::new())["authorization"].clone();
        assert_eq!(sent(), "Bearer two");
        std::fs::remove_file(&path).unwrap();
        assert!(!headers.renew());
        assert_eq!(sent(), "Bearer two", "the last known value stays");
    }
}
