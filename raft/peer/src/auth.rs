//! This node among its peers: its key, and the sender and receiver that each request names.
//!
//! All nodes have the same key, so TLS proves "a node of this cluster", not which one. Therefore each request
//! names both nodes with their incarnation, and the receiver refuses what is not for it. A node that lost its
//! data, or that took over an address, is not mistaken for the earlier one.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clock::PeerClock;
use crate::error::PeerRefusal;
use crate::link_key::LinkKey;
use crate::links::Links;
use crate::node_tag::NodeTag;
use crate::secret::ClusterSecret;

const FROM: &str = "erlmcp-from";
const TO: &str = "erlmcp-to";

/// The receiver of a request whose sender does not know yet which node has the address.
const ANY_NODE: &str = "-";

/// Connections and requests that the peer port turned away since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TurnedAway {
    /// Connections that did not finish the TLS handshake in time, or were evicted for newer ones.
    pub unauthenticated: u64,
    /// Connections whose handshake failed: another secret, another cluster, or another protocol.
    pub unproven: u64,
    /// Requests for another node, or for an earlier incarnation of this one.
    pub misdirected: u64,
}

/// Authenticates the connections and requests of one node. Cheap to clone.
#[derive(Clone)]
pub struct PeerAuth {
    pub(crate) key: Arc<LinkKey>,
    pub(crate) me: NodeTag,
    pub(crate) clock: PeerClock,
    pub(crate) turned_away: Arc<Mutex<TurnedAway>>,
    pub(crate) links: Arc<Links>,
}

impl PeerAuth {
    /// For the node `me`.
    #[must_use]
    pub fn new(secret: ClusterSecret, me: NodeTag, clock: PeerClock) -> Self {
        let (turned_away, links) = Default::default();
        Self { key: Arc::new(LinkKey::new(&secret)), me, clock, turned_away, links }
    }

    /// Names this node as the sender of a request, and `to` as its receiver. `to` is `None` if the receiver's
    /// identity is not known yet.
    pub(crate) fn name_parties(&self, headers: &mut HeaderMap, to: Option<NodeTag>) {
        let to = to.map_or_else(|| ANY_NODE.to_owned(), |to| to.to_string());
        for (name, node) in [(FROM, self.me.to_string()), (TO, to)] {
            if let Ok(node) = HeaderValue::try_from(node) {
                headers.insert(name, node);
            }
        }
    }

    /// The sender of a request that arrived over TLS.
    ///
    /// # Errors
    /// Status 421 if the request is for another node, 400 if it does not name both nodes.
    pub(crate) fn check_parties(&self, headers: &HeaderMap) -> Result<NodeTag, PeerRefusal> {
        let from = node(headers, FROM)?;
        if headers.get(TO).is_some_and(|to| to == ANY_NODE) {
            return Ok(from);
        }
        let to = node(headers, TO)?;
        if to != self.me {
            self.turned_away.lock().misdirected += 1;
            let message = format!("this is node {}, not {to}", self.me);
            return Err(PeerRefusal::new(StatusCode::MISDIRECTED_REQUEST, "misdirected", message));
        }
        Ok(from)
    }
}

fn node(headers: &HeaderMap, name: &str) -> Result<NodeTag, PeerRefusal> {
    let node = headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
    node.ok_or_else(|| PeerRefusal::unreadable(format!("the header {name} does not name a node")))
}

#[cfg(test)]
mod tests {
    use erlmcp_ledger::{Incarnation, NodeId};

    use super::*;

    fn tag(id: NodeId) -> NodeTag {
        NodeTag { id, incarnation: Incarnation::new(u128::from(id)) }
    }

    fn auth(id: NodeId) -> PeerAuth {
        let secret = ClusterSecret::from_text("a secret that a secret store has made").unwrap();
        PeerAuth::new(secret, tag(id), PeerClock::start())
    }

    fn request(to: Option<NodeTag>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        auth(1).name_parties(&mut headers, to);
        headers
    }

    #[test]
    fn a_request_for_this_node_or_for_any_node_names_its_sender() {
        for to in [Some(tag(2)), None] {
            assert_eq!(auth(2).check_parties(&request(to)).unwrap(), tag(1));
        }
    }

    #[test]
    fn a_request_for_another_node_or_an_earlier_incarnation_is_refused() {
        let two = auth(2);
        for to in [tag(3), NodeTag { id: 2, incarnation: Incarnation::new(99) }] {
            assert_eq!(two.check_parties(&request(Some(to))).unwrap_err().code, "misdirected");
        }
        assert_eq!(two.turned_away.lock().misdirected, 2);
    }

    #[test]
    fn missing_and_malformed_headers_are_refused() {
        for name in [FROM, TO] {
            let mut headers = request(None);
            headers.remove(name);
            assert_eq!(auth(2).check_parties(&headers).unwrap_err().code, "unreadable");
            headers.insert(name, HeaderValue::from_bytes(b"\xff\xfe junk").unwrap());
            assert_eq!(auth(2).check_parties(&headers).unwrap_err().code, "unreadable");
        }
    }
}
