//! Cookies of one session at an upstream: many balancers find the server of a session by them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;

use crate::util::clock;

/// Most cookies of one session, as RFC 6265, section 6.1, suggests.
const COOKIES_MAX: usize = 50;

/// Values by name. All requests of a session go to one address, so its cookies are always sent there.
#[derive(Clone, Default)]
pub(super) struct Cookies(Arc<Mutex<BTreeMap<String, String>>>);

impl Cookies {
    pub(super) fn all(&self) -> BTreeMap<String, String> {
        self.0.lock().clone()
    }

    pub(super) fn replace(&self, all: BTreeMap<String, String>) {
        *self.0.lock() = all;
    }

    /// Keeps the cookies that a response sets, and drops those that it deletes.
    pub(super) fn keep(&self, response: &HeaderMap) {
        for cookie in response.get_all(SET_COOKIE).iter().filter_map(|line| line.to_str().ok()) {
            let (pair, attributes) = cookie.split_once(';').unwrap_or((cookie, ""));
            let Some((name, value)) = pair.split_once('=') else { continue };
            let mut cookies = self.0.lock();
            if is_over(attributes) {
                cookies.remove(name.trim());
            } else if cookies.len() < COOKIES_MAX || cookies.contains_key(name.trim()) {
                cookies.insert(name.trim().to_owned(), value.trim().to_owned());
            }
        }
    }

    /// Adds them to the headers of a request, after a cookie of the operator.
    pub(super) fn add_to(&self, headers: &mut Cow<'_, HeaderMap>) {
        let cookies = self.0.lock();
        if cookies.is_empty() {
            return;
        }
        let own = headers.get(COOKIE).and_then(|own| own.to_str().ok()).map(str::to_owned);
        let all = own.into_iter().chain(cookies.iter().map(|(name, value)| format!("{name}={value}")));
        if let Ok(all) = HeaderValue::try_from(all.collect::<Vec<_>>().join("; ")) {
            headers.to_mut().insert(COOKIE, all);
        }
    }
}

/// Whether the attributes of a cookie end its life at once, which deletes it.
fn is_over(attributes: &str) -> bool {
    attributes.split(';').filter_map(|attribute| attribute.split_once('=')).any(|(name, value)| {
        match name.trim().to_ascii_lowercase().as_str() {
            "max-age" => value.trim().parse::<i64>().is_ok_and(|seconds| seconds <= 0),
            "expires" => httpdate::parse_http_date(value.trim()).is_ok_and(|end| {
                let now = Duration::from_millis(clock::unix_ms());
                end.duration_since(UNIX_EPOCH).unwrap_or_default() <= now
            }),
            _ => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_are_kept_replaced_and_deleted_as_the_server_says() {
        let cookies = Cookies::default();
        let sent = || {
            let mut headers =
                Cow::Owned(HeaderMap::from_iter([(COOKIE, HeaderValue::from_static("mine=1"))]));
            cookies.add_to(&mut headers);
            headers[COOKIE].to_str().unwrap().to_owned()
        };
        let set = |line: &'static str| {
            cookies.keep(&HeaderMap::from_iter([(SET_COOKIE, HeaderValue::from_static(line))]));
        };
        assert_eq!(sent(), "mine=1");
        set("server=a; Path=/; HttpOnly");
        set("route=x; Max-Age=60");
        assert_eq!(sent(), "mine=1; route=x; server=a");
        set("server=b");
        set("route=; Expires=Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(sent(), "mine=1; server=b");
        set("server=b; max-age=0");
        assert_eq!(sent(), "mine=1");
    }
}
