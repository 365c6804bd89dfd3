//! Which host names this node accepts, and which pages may call it: the stop to DNS rebinding.
//!
//! If an attacker lets the name of its page point to this node, the browser still sends that name in Host and
//! Origin.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Uri, header};
use parking_lot::Mutex;

use crate::config::ServiceConfig;

/// The longest DNS name (RFC 1035). An error repeats no more of a request.
const DNS_NAME_BYTES_MAX: usize = 253;
/// Refused hosts and origins that are logged, in the life of the process: any client can invent more.
const LOGGED_MAX: usize = 64;

/// The request is for another host, or from a page of another origin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// The request names no host, or several.
    #[error("the request must name exactly one host in its Host header")]
    NoHost,
    /// The host, here without its port, is not allowed.
    #[error("host {0:?} is not allowed; add it to http.allowed_hosts")]
    Host(String),
    /// `Origin` is not allowed, or is given twice.
    #[error("origin {0:?} is not allowed; add it to http.allowed_origins")]
    Origin(String),
}

/// The allow-lists. Loopback, with any port, is always on both.
#[derive(Clone, Debug)]
pub struct HostCheck {
    hosts: Vec<String>,
    origins: Vec<String>,
    /// The service listens on all addresses of the machine, so each of them may be its host.
    is_everywhere: bool,
    logged: Arc<Mutex<Vec<OriginError>>>,
}

impl HostCheck {
    /// Allows the hosts (names without port) and origins (scheme, name and port) that the configuration
    /// names, and the host of `address`, on which the service listens, beside loopback.
    #[must_use]
    pub fn new(config: &ServiceConfig, address: SocketAddr) -> HostCheck {
        let http = &config.http;
        let lower = |name: &String| name.to_ascii_lowercase();
        HostCheck {
            hosts: http.allowed_hosts.iter().map(lower).chain(host_of(address)).collect(),
            origins: http.allowed_origins.iter().map(lower).collect(),
            is_everywhere: address.ip().is_unspecified(),
            logged: Arc::default(),
        }
    }

    /// Allows the host of a second address, too.
    #[must_use]
    pub fn also_at(mut self, address: Option<SocketAddr>) -> HostCheck {
        self.hosts.extend(address.and_then(host_of));
        self.is_everywhere |= address.is_some_and(|address| address.ip().is_unspecified());
        self
    }

    /// Checks a request and returns its origin, if it has one, to be allowed to read the response.
    ///
    /// # Errors
    /// [`OriginError`]
    pub fn check(&self, uri: &Uri, headers: &HeaderMap) -> Result<Option<HeaderValue>, OriginError> {
        let mut hosts = headers.get_all(header::HOST).iter();
        let target = uri.authority().map(http::uri::Authority::as_str);
        let host = match (hosts.next(), hosts.next()) {
            (Some(host), None) => host.to_str().ok(),
            (None, _) => target,
            (Some(_), Some(_)) => None,
        };
        // Two names in one request: a proxy may have checked the other one.
        let is_one = |host: &str| target.is_none_or(|target| is_same_host(target, host));
        let host = host.filter(|host| is_one(host)).ok_or(OriginError::NoHost)?;
        if !self.allows_host(host) {
            return Err(OriginError::Host(shortened(without_port(host).unwrap_or(host).as_bytes())));
        }
        let mut origins = headers.get_all(header::ORIGIN).iter();
        match (origins.next(), origins.next()) {
            (None, _) => Ok(None),
            (Some(origin), None) if origin.to_str().is_ok_and(|text| self.allows_origin(text)) => {
                Ok(Some(origin.clone()))
            }
            (Some(origin), _) => Err(OriginError::Origin(shortened(origin.as_bytes()))),
        }
    }

    /// Logs the refusal of a host or origin, unless it was logged before.
    pub fn log_once(&self, refused: &OriginError) {
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && !logged.contains(refused) {
            logged.push(refused.clone());
            tracing::warn!("refused a request: {refused}");
        }
    }

    fn allows_host(&self, host: &str) -> bool {
        let Some(name) = without_port(host) else { return false };
        // DNS rebinding needs a name, never an address.
        let is_address = self.is_everywhere && address_of(name).is_some();
        is_address || is_loopback(name) || self.hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
    }

    fn allows_origin(&self, origin: &str) -> bool {
        if self.origins.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin)) {
            return true;
        }
        let host = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        host.and_then(without_port).is_some_and(is_loopback)
    }
}

/// A name from a request, for an error text.
fn shortened(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(DNS_NAME_BYTES_MAX)]).into_owned()
}

fn is_same_host(one: &str, other: &str) -> bool {
    let names = without_port(one).zip(without_port(other));
    names.is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
}

/// The host name for clients of a server that listens on `address`; `None` for an address that stands for all
/// interfaces.
fn host_of(address: SocketAddr) -> Option<String> {
    match address.ip() {
        ip if ip.is_unspecified() => None,
        IpAddr::V4(ip) => Some(ip.to_string()),
        IpAddr::V6(ip) => Some(format!("[{ip}]")),
    }
}

/// The name in `name[:port]`, brackets of IPv6 included; `None` if it is something else.
fn without_port(host: &str) -> Option<&str> {
    let end = match host.find(']') {
        Some(end) if host.starts_with('[') => end + 1,
        Some(_) => return None,
        None => host.find(':').unwrap_or(host.len()),
    };
    let (name, port) = host.split_at(end);
    let port_is_fine = match port.strip_prefix(':') {
        Some(digits) => digits.len() <= 5 && digits.bytes().all(|b| b.is_ascii_digit()),
        None => port.is_empty(),
    };
    (port_is_fine && !name.is_empty() && !name.contains(['/', '@', '?', '#'])).then_some(name)
}

fn address_of(name: &str) -> Option<IpAddr> {
    name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name).parse().ok()
}

fn is_loopback(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost") || address_of(name).is_some_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowing(hosts: &[&str], origins: &[&str], address: &str) -> HostCheck {
        let mut config = ServiceConfig::default();
        config.http.allowed_hosts = hosts.iter().map(ToString::to_string).collect();
        config.http.allowed_origins = origins.iter().map(ToString::to_string).collect();
        HostCheck::new(&config, address.parse().unwrap())
    }

    fn check(host: Option<&str>, origin: Option<&str>) -> Result<bool, OriginError> {
        let guard = allowing(&["mcp.example.com"], &["https://app.example.com:8443"], "127.0.0.1:80");
        let mut headers = HeaderMap::new();
        if let Some(host) = host {
            headers.insert(header::HOST, host.parse().unwrap());
        }
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().unwrap());
        }
        guard.check(&Uri::from_static("/mcp"), &headers).map(|origin| origin.is_some())
    }

    #[test]
    fn loopback_and_configured_names_are_answered_with_any_port() {
        for host in
            ["localhost", "LocalHost:8080", "127.0.0.1:1", "127.8.9.1", "[::1]:80", "mcp.Example.com:443"]
        {
            assert_eq!(check(Some(host), None), Ok(false), "{host}");
        }
    }

    #[test]
    fn a_request_for_one_host_that_names_another_is_refused() {
        let guard = allowing(&["mcp.example.com"], &[], "127.0.0.1:80");
        for (target, host, is_fine) in [
            ("http://mcp.example.com/mcp", "MCP.example.com:80", true),
            ("http://evil.example.com/mcp", "mcp.example.com", false),
            ("http://mcp.example.com/mcp", "localhost", false),
            ("http://mcp.example.com/mcp", "evil.example.com", false),
        ] {
            let headers = HeaderMap::from_iter([(header::HOST, host.parse().unwrap())]);
            assert_eq!(guard.check(&target.parse().unwrap(), &headers).is_ok(), is_fine, "{target} {host}");
        }
    }

    #[test]
    fn the_address_listened_on_is_a_name_unless_it_is_all_of_them() {
        let named = |address: &str| host_of(address.parse().unwrap());
        assert_eq!(named("10.0.0.7:8080").as_deref(), Some("10.0.0.7"));
        assert_eq!(named("[fd00::7]:8080").as_deref(), Some("[fd00::7]"));
        assert_eq!((named("0.0.0.0:8080"), named("[::]:8080")), (None, None));
        let guard = allowing(&[], &[], "[fd00::7]:80");
        let headers = HeaderMap::from_iter([(header::HOST, "[fd00::7]:80".parse().unwrap())]);
        assert_eq!(guard.check(&Uri::from_static("/mcp"), &headers), Ok(None));
    }

    #[test]
    fn a_service_on_all_addresses_answers_to_each_of_them_but_to_no_other_name() {
        let guard = allowing(&[], &[], "0.0.0.0:80");
        for (host, is_fine) in [("10.0.0.7:80", true), ("[fd00::7]", true), ("evil.example.com", false)] {
            let headers = HeaderMap::from_iter([(header::HOST, host.parse().unwrap())]);
            assert_eq!(guard.check(&Uri::from_static("/mcp"), &headers).is_ok(), is_fine, "{host}");
        }
    }

    #[test]
    fn other_hosts_are_foreign() {
        let foreign = [
            "evil.example.com",
            "localhost.evil.com",
            "localhost:80:80",
            "localhost:x",
            "",
            "10.0.0.1",
            "[::1",
            "[::2]",
            "evil@localhost",
            "localhost/",
            "127.0.0.1.evil.com",
            "127.0.0.1]",
        ];
        for host in foreign {
            assert!(
                matches!(check(Some(host), None), Err(OriginError::Host(_) | OriginError::NoHost)),
                "{host}"
            );
        }
        assert_eq!(check(None, None), Err(OriginError::NoHost));
        let text = |host: &str| check(Some(host), None).unwrap_err().to_string();
        assert_eq!(text("erlmcp:8080"), "host \"erlmcp\" is not allowed; add it to http.allowed_hosts");
        assert!(text(&"x".repeat(60_000)).len() < 400);
    }

    #[test]
    fn only_loopback_and_configured_origins_may_call() {
        for origin in
            ["http://localhost:3000", "https://127.0.0.1", "http://[::1]:9", "https://app.example.com:8443"]
        {
            assert_eq!(check(Some("localhost"), Some(origin)), Ok(true), "{origin}");
        }
        for origin in [
            "null",
            "http://evil.example.com",
            "https://app.example.com",
            "file://localhost",
            "localhost",
            "http://localhost.evil.com",
            "http://localhost@evil.com",
        ] {
            assert_eq!(
                check(Some("localhost"), Some(origin)),
                Err(OriginError::Origin(origin.into())),
                "{origin}"
            );
        }
    }

    #[test]
    fn two_hosts_or_two_origins_are_foreign() {
        let guard = allowing(&[], &[], "0.0.0.0:80");
        let mut headers = HeaderMap::new();
        headers.append(header::HOST, "localhost".parse().unwrap());
        assert_eq!(guard.check(&Uri::from_static("/"), &headers), Ok(None));
        headers.append(header::ORIGIN, "http://localhost".parse().unwrap());
        headers.append(header::ORIGIN, "http://localhost".parse().unwrap());
        assert!(matches!(guard.check(&Uri::from_static("/"), &headers), Err(OriginError::Origin(_))));
        headers.append(header::HOST, "localhost".parse().unwrap());
        assert_eq!(guard.check(&Uri::from_static("/"), &headers), Err(OriginError::NoHost));
    }
}
