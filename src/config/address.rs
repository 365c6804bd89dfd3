//! Addresses as users write them: to listen on, and to be reached by.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::Deserialize;

/// Address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Listen {
    /// Loopback and the port that the node's number gives.
    Auto,
    /// Nowhere.
    Off,
    /// Here.
    #[serde(untagged)]
    At(SocketAddr),
}

/// An address to be reached by.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Address {
    /// Found out at start.
    Auto,
    /// HOST:PORT.
    #[serde(untagged)]
    At(String),
}

/// A URL for people to read: without the credentials that may stand before the host and in the query.
#[must_use]
pub fn public_url(url: &str) -> String {
    let (address, query) = url.split_once('?').map_or((url, None), |(address, query)| (address, Some(query)));
    let (scheme, rest) = address.split_once("://").map_or(("", address), |(scheme, rest)| (scheme, rest));
    let host_at = rest.split('/').next().and_then(|host| host.rfind('@')).map_or(0, |at| at + 1);
    let mut shown = if scheme.is_empty() { String::new() } else { format!("{scheme}://") };
    shown += &rest[host_at..];
    for (at, part) in query.into_iter().flat_map(|query| query.split('&')).enumerate() {
        shown.push(if at == 0 { '?' } else { '&' });
        shown += part.split('=').next().unwrap_or_default();
        shown += "=***";
    }
    shown
}

/// A block of addresses, or a single one; `None` if `text` is neither.
///
/// Addresses of clients are never IPv4 within IPv6, so such a block would match no client: it is refused.
#[must_use]
pub fn network(text: &str) -> Option<IpNet> {
    let block: Option<IpNet> = text.parse().ok().or_else(|| text.parse().ok().map(IpAddr::into));
    block.filter(|block| block.addr().to_canonical() == block.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_a_url_are_not_shown() {
        assert_eq!(public_url("https://me:pw@h:1/mcp?api_key=s&b=2#x"), "https://h:1/mcp?api_key=***&b=***");
        assert_eq!(public_url("http://h/a@b"), "http://h/a@b");
        assert_eq!(public_url("/mcp/?s"), "/mcp/?s=***");
    }
}
