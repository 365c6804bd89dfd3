//! Whether a response is a peer's: HMAC-SHA256 over each response and the request to which it responds.
//!
//! Without signatures, a process that listens on the port of a dead node would be believed, and one "yes"
//! counts as a copy of the log. The signature covers the request's nonce, the status, the digest of the body,
//! the time and the responding node, so a response fits one request only. Refusals are signed too, also for
//! requests of unknown senders: they depend on nothing of the sender but its nonce.

use data_encoding::HEXLOWER;
use http::{HeaderMap, StatusCode};

use crate::auth::{DIGEST, FROM, PeerAuth, TIME, digest_of, nonce};
use crate::node_tag::NodeTag;

/// The digest of a body that is not known when its head is sent.
const STREAM: &str = "-";

/// The headers of a response that are signed, in this order.
const SIGNED: [&str; 3] = [DIGEST, TIME, FROM];

/// A response whose head was signed by a peer.
#[derive(Debug, Clone)]
pub struct VerifiedResponse {
    /// The responding node.
    pub from: NodeTag,
    /// Difference between its clock and ours, in milliseconds; positive if its clock is ahead.
    pub ahead_ms: i64,
    /// Digest of the body, or [`STREAM`].
    digest: String,
}

impl VerifiedResponse {
    /// Whether `body` is the signed one; never for a stream.
    #[must_use]
    pub fn is_body(&self, body: &[u8]) -> bool {
        digest_of(body) == self.digest
    }
}

impl PeerAuth {
    /// The headers that prove a response to the request with `headers`; none if it has no valid nonce.
    /// `body` is `None` for a stream.
    #[must_use]
    pub fn sign_response(&self, headers: &HeaderMap, status: StatusCode, body: Option<&[u8]>) -> HeaderMap {
        let Some(subject) = subject(headers, status) else { return HeaderMap::new() };
        let digest = body.map_or(STREAM.to_owned(), digest_of);
        self.seal(subject, &SIGNED, &[digest, self.clock.unix_ms().to_string(), self.me.to_string()])
    }

    /// Checks the head of a response to our `request` to the node `to`. Another node may only respond that it
    /// is another node.
    #[must_use]
    pub fn verify_response(
        &self,
        request: &HeaderMap,
        to: Option<NodeTag>,
        status: StatusCode,
        response: &HeaderMap,
    ) -> Option<VerifiedResponse> {
        let [digest, time, from] = self.unseal(subject(request, status)?, SIGNED, response).ok()?;
        let from: NodeTag = from.parse().ok()?;
        if to.is_some_and(|to| to != from) && status != StatusCode::MISDIRECTED_REQUEST {
            return None;
        }
        let ahead_ms = time.parse::<u64>().ok()?.checked_signed_diff(self.clock.unix_ms())?;
        Some(VerifiedResponse { from, ahead_ms, digest: digest.to_owned() })
    }
}

/// Ties a signature to one request and one status. `None` if the request has no valid nonce.
fn subject(request: &HeaderMap, status: StatusCode) -> Option<String> {
    Some(format!("erlmcp-answer-v2\n{}\n{}", HEXLOWER.encode(&nonce(request)?), status.as_u16()))
}

#[cfg(test)]
mod tests {
    use erlmcp_ledger::{Incarnation, NodeId};
    use http::HeaderValue;

    use super::*;
    use crate::auth::{NONCE, SIGNATURE};
    use crate::clock::PeerClock;
    use crate::secret::ClusterSecret;

    const SECRET: &str = "0123456789abcdef:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn tag(id: NodeId) -> NodeTag {
        NodeTag { id, incarnation: Incarnation::new(u128::from(id)) }
    }

    fn auth(id: NodeId, secret: &str) -> PeerAuth {
        PeerAuth::new(ClusterSecret::from_text(secret).unwrap(), tag(id), PeerClock::start())
    }

    fn request(one: &PeerAuth) -> HeaderMap {
        one.sign("POST", "/a", b"ask", Some(tag(2)), 0)
    }

    #[test]
    fn a_response_is_proven_with_its_body() {
        let (one, two) = (auth(1, SECRET), auth(2, SECRET));
        let request_headers = request(&one);
        let signed = two.sign_response(&request_headers, StatusCode::OK, Some(b"yes"));
        let proven = one.verify_response(&request_headers, Some(tag(2)), StatusCode::OK, &signed).unwrap();
        assert_eq!(proven.from, tag(2));
        assert!(proven.ahead_ms.abs() < 60_000);
        assert!(proven.is_body(b"yes") && !proven.is_body(b"no") && !proven.is_body(b""));
        let head = two.sign_response(&request_headers, StatusCode::OK, None);
        let stream = one.verify_response(&request_headers, Some(tag(2)), StatusCode::OK, &head).unwrap();
        assert!(!stream.is_body(b""));
    }

    #[test]
    fn a_response_fits_one_request_one_status_and_one_node() {
        let (one, two) = (auth(1, SECRET), auth(2, SECRET));
        let (request_headers, other) = (request(&one), request(&one));
        let signed = two.sign_response(&request_headers, StatusCode::OK, Some(b"yes"));
        let is_proven = |request: &HeaderMap, to: Option<NodeTag>, status, response: &HeaderMap| {
            one.verify_response(request, to, status, response).is_some()
        };
        assert!(is_proven(&request_headers, None, StatusCode::OK, &signed));
        assert!(!is_proven(&other, None, StatusCode::OK, &signed), "of another request");
        assert!(!is_proven(&request_headers, None, StatusCode::GONE, &signed), "another status");
        assert!(!is_proven(&request_headers, Some(tag(3)), StatusCode::OK, &signed), "of another node");
        let elsewhere = two.sign_response(&request_headers, StatusCode::MISDIRECTED_REQUEST, Some(b""));
        assert!(is_proven(&request_headers, Some(tag(3)), StatusCode::MISDIRECTED_REQUEST, &elsewhere));
        for name in [FROM, TIME, DIGEST, SIGNATURE] {
            let mut altered = signed.clone();
            altered.insert(name, HeaderValue::from_static("00"));
            assert!(!is_proven(&request_headers, None, StatusCode::OK, &altered), "{name} altered");
            altered.remove(name);
            assert!(!is_proven(&request_headers, None, StatusCode::OK, &altered), "{name} missing");
        }
    }

    #[test]
    fn a_response_needs_a_peers_signature_and_a_request_is_not_a_response() {
        let (one, outsider) = (auth(1, SECRET), auth(2, "a secret of quite another cluster, yes"));
        let request_headers = request(&one);
        let signed = outsider.sign_response(&request_headers, StatusCode::OK, Some(b"yes"));
        assert!(one.verify_response(&request_headers, None, StatusCode::OK, &signed).is_none());
        assert!(one.verify_response(&request_headers, None, StatusCode::OK, &HeaderMap::new()).is_none());
        assert!(
            one.verify_response(&request_headers, None, StatusCode::OK, &request_headers).is_none(),
            "our own, sent back"
        );
        let mut malformed = HeaderMap::new();
        malformed.insert(NONCE, HeaderValue::from_static("00\t11"));
        assert!(outsider.sign_response(&malformed, StatusCode::OK, None).is_empty());
        assert!(outsider.sign_response(&HeaderMap::new(), StatusCode::OK, None).is_empty());
    }
}
