//! Address of a client: the other end of the connection, or the address that a trusted proxy reports.
//!
//! A proxy appends the address of its client to `X-Forwarded-For`; the client may have written the entries
//! before it. So the list is read from its end, up to the first address that is not a trusted proxy.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::HeaderMap;
use ipnet::IpNet;

/// The header in which proxies report their clients.
const FORWARDED: &str = "x-forwarded-for";

/// The address of the client that sent a request, in the request's extensions. An IPv4 address is always
/// stored as one, even if it arrived on an IPv6 socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientAddress(pub IpAddr);

/// Represents all addresses of one client: the owner of an IPv6 address usually has the whole /64.
pub(crate) fn address_block(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) >> 64 << 64).into()),
    }
}

/// The proxies whose header is trusted; none by default.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Arc<[IpNet]>);

/// The other end of one connection.
#[derive(Clone, Debug)]
pub struct RemoteAddr {
    address: IpAddr,
    /// Those to believe; `None` if this end is not one of them.
    proxies: Option<TrustedProxies>,
}

impl TrustedProxies {
    /// Trusts all addresses in `blocks`.
    #[must_use]
    pub fn new(blocks: &[IpNet]) -> TrustedProxies {
        TrustedProxies(blocks.into())
    }

    /// The other end of a connection, judged once for all its requests.
    #[must_use]
    pub fn remote(&self, address: SocketAddr) -> RemoteAddr {
        let address = address.ip().to_canonical();
        RemoteAddr { address, proxies: self.trusts(address).then(|| self.clone()) }
    }

    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.0.iter().any(|block| block.contains(&address))
    }
}

impl RemoteAddr {
    /// Whether it is a proxy that may speak for its clients.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.proxies.is_some()
    }

    /// Whether a request with these headers was forwarded by this end, which is not trusted to do that.
    #[must_use]
    pub fn is_unknown_proxy(&self, headers: &HeaderMap) -> bool {
        self.proxies.is_none() && headers.contains_key(FORWARDED)
    }

    /// The client of a request with these headers.
    #[must_use]
    pub fn client(&self, headers: &HeaderMap) -> ClientAddress {
        let mut nearest = self.address;
        if let Some(proxies) = &self.proxies {
            // Several lines are one list in their order.
            let lines = headers.get_all(FORWARDED).iter().rev();
            for entry in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
                // If an entry is not an IP address, ignore it and all entries to its left: no trusted proxy
                // confirmed them.
                let Some(address) = read(entry) else { break };
                nearest = address;
                if !proxies.trusts(address) {
                    break;
                }
            }
        }
        ClientAddress(nearest)
    }
}

/// An address, perhaps in brackets or with a port.
fn read(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim_matches([' ', '\t']);
    let bare = || text.strip_prefix('[')?.strip_suffix(']')?.parse().ok().map(IpAddr::V6);
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse().ok().or_else(with_port).or_else(bare).map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const PROXY: &str = "10.0.0.1:4000";

    fn proxies() -> TrustedProxies {
        TrustedProxies::new(&["10.0.0.0/8", "fd00::/8"].map(|block| block.parse().unwrap()))
    }

    fn client_of(remote: &str, lines: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(FORWARDED, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        proxies().remote(remote.parse().unwrap()).client(&headers).0.to_string()
    }

    #[test]
    fn the_last_address_that_is_not_a_trusted_proxy_is_the_client() {
        for (lines, client) in [
            (&[][..], "10.0.0.1"),
            (&["203.0.113.7"], "203.0.113.7"),
            (&["203.0.113.7, 10.0.0.2"], "203.0.113.7"),
            (&["198.51.100.1, 203.0.113.7,10.0.0.2 ,\t10.0.0.3"], "203.0.113.7"),
            (&["198.51.100.1", "203.0.113.7", "10.0.0.2"], "203.0.113.7"),
            (&["203.0.113.7, 10.0.0.2", "10.0.0.3"], "203.0.113.7"),
            (&["10.0.0.4, 10.0.0.3", "10.0.0.2"], "10.0.0.4"),
        ] {
            assert_eq!(client_of(PROXY, lines), client, "{lines:?}");
        }
    }

    #[test]
    fn the_header_of_an_untrusted_peer_is_ignored() {
        for remote in ["203.0.113.9:1", "[2001:db8::1]:1", "11.0.0.1:1"] {
            let address = remote.parse::<SocketAddr>().unwrap().ip().to_string();
            assert_eq!(client_of(remote, &["198.51.100.1"]), address);
        }
        let remote = TrustedProxies::default().remote(PROXY.parse().unwrap());
        let headers = HeaderMap::from_iter([(FORWARDED.parse().unwrap(), HeaderValue::from_static("::1"))]);
        assert_eq!(remote.client(&headers).0.to_string(), "10.0.0.1", "nobody is trusted");
    }

    #[test]
    fn entries_may_have_ports_and_brackets_and_either_family() {
        for (entry, client) in [
            ("203.0.113.7:51000", "203.0.113.7"),
            ("2001:db8::7", "2001:db8::7"),
            ("[2001:db8::7]", "2001:db8::7"),
            ("[2001:db8::7]:51000", "2001:db8::7"),
            ("::ffff:203.0.113.7", "203.0.113.7"),
            ("203.0.113.7, ::ffff:10.0.0.9", "203.0.113.7"),
            ("203.0.113.7, [fd00::1]:443", "203.0.113.7"),
        ] {
            assert_eq!(client_of(PROXY, &[entry]), client, "{entry}");
            assert_eq!(client_of("[::ffff:10.0.0.1]:4000", &[entry]), client, "{entry} over IPv6");
        }
    }

    #[test]
    fn an_invalid_entry_hides_all_entries_to_its_left() {
        for garbage in
            ["unknown", "", " ", "_hidden", "[203.0.113.7]", "203.0.113.7:", "1.2.3", "a:80", "\u{e9}"]
        {
            assert_eq!(client_of(PROXY, &[garbage]), "10.0.0.1", "{garbage:?}");
            assert_eq!(client_of(PROXY, &[&format!("203.0.113.7, {garbage}, 10.0.0.2")]), "10.0.0.2");
            assert_eq!(client_of(PROXY, &["203.0.113.7", garbage, "10.0.0.2"]), "10.0.0.2");
        }
    }

    /// Every list of up to `length` of `words`.
    fn lists<'a>(words: &[&'a str], length: usize) -> Vec<Vec<&'a str>> {
        let mut all = vec![Vec::new()];
        let mut last = all.clone();
        for _ in 0..length {
            let longer =
                |list: &Vec<&'a str>| words.iter().map(|word| [&list[..], &[*word]].concat()).collect();
            last = last.iter().flat_map(|list| -> Vec<_> { longer(list) }).collect();
            all.extend(last.iter().cloned());
        }
        all
    }

    /// The result does not depend on what the client writes into the header, nor on how the proxies split its
    /// lines.
    #[test]
    fn a_client_cannot_choose_its_own_address() {
        let words = ["10.0.0.2", "198.51.100.1", "[2001:db8::1]:5", "unknown", ""];
        for forged in lists(&words, 4) {
            for honest in ["203.0.113.7", "203.0.113.7, 10.0.0.2", "203.0.113.7:6, [fd00::1], 10.0.0.3"] {
                let in_lines = [&forged[..], &[honest]].concat();
                assert_eq!(client_of(PROXY, &in_lines), "203.0.113.7", "{in_lines:?}");
                let in_one = in_lines.join(", ");
                assert_eq!(client_of(PROXY, &[&in_one]), "203.0.113.7", "{in_one:?}");
            }
        }
    }

    /// The rule in other words: of the readable entries at the end, the last one that is not trusted,
    /// otherwise the first one, otherwise the peer.
    #[test]
    fn the_walk_keeps_to_the_rule() {
        let words = ["10.0.0.2", "10.0.0.3", "203.0.113.7", "198.51.100.1", "unknown"];
        for list in lists(&words, 5) {
            let from = list.iter().rposition(|word| *word == "unknown").map_or(0, |at| at + 1);
            let readable = &list[from..];
            let foreign = readable.iter().rfind(|word| !word.starts_with("10."));
            let wanted = foreign.or(readable.first()).copied().unwrap_or("10.0.0.1");
            assert_eq!(client_of(PROXY, &[&list.join(",")]), wanted, "{list:?}");
        }
    }
}
