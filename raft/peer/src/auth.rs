//! Authentication on the peer port: HMAC-SHA256 over every request.
//!
//! The signature covers method, path, body digest, time, nonce, sender, receiver and cluster id. It is in the
//! headers (the digest represents the body), so an unauthenticated request is refused before its body is
//! read. Sender and receiver are named with their incarnation: a node that lost its data, or that took over
//! an address, is not mistaken for the earlier one. The comparison takes constant time (ring). Requests older
//! or newer than 30 s are refused, and so is a repeated nonce.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use ring::{digest, hmac};
use serde::{Deserialize, Serialize};

use crate::auth_error::{AuthError, WINDOW_MS};
use crate::clock::PeerClock;
use crate::links::Links;
use crate::node_tag::NodeTag;
use crate::nonces::NonceBook;
use crate::random;
use crate::secret::{ClusterSecret, unhex};

const CLUSTER: &str = "erlmcp-cluster";
pub(crate) const FROM: &str = "erlmcp-from";
const TO: &str = "erlmcp-to";
pub(crate) const TIME: &str = "erlmcp-time";
pub(crate) const NONCE: &str = "erlmcp-nonce";
pub(crate) const DIGEST: &str = "erlmcp-digest";
pub(crate) const SIGNATURE: &str = "erlmcp-signature";

/// The headers of a request that are signed, in this order.
const SIGNED: [&str; 6] = [DIGEST, TIME, NONCE, FROM, TO, CLUSTER];

/// A request with a valid signature; its body must still match the digest.
#[derive(Debug, Clone)]
pub struct Proven {
    /// Node that sent it.
    pub from: NodeTag,
    digest: String,
}

impl Proven {
    /// Whether `body` is the signed one.
    ///
    /// # Errors
    /// [`AuthError::Tampered`] when it is not.
    pub fn check_body(&self, body: &[u8]) -> Result<(), AuthError> {
        if digest_of(body) == self.digest { Ok(()) } else { Err(AuthError::Tampered) }
    }
}

/// Requests that the peer port turned away since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TurnedAway {
    /// Connections without a signed request in time, or in favour of newer ones.
    pub unauthenticated: u64,
    /// Requests with a wrong signature, time or receiver, or received twice.
    pub unproven: u64,
    /// Requests for which the budget of nonces was full.
    pub nonces_full: u64,
}

/// Signs and checks requests of one node.
#[derive(Clone)]
pub struct PeerAuth {
    secret: ClusterSecret,
    pub(crate) me: NodeTag,
    pub(crate) clock: PeerClock,
    nonces: Arc<Mutex<NonceBook>>,
    pub(crate) turned_away: Arc<Mutex<TurnedAway>>,
    pub(crate) links: Arc<Links>,
    /// Requests sent earlier might have been received by the previous process.
    started_ms: u64,
}

impl PeerAuth {
    /// For the node `me`.
    #[must_use]
    pub fn new(secret: ClusterSecret, me: NodeTag, clock: PeerClock) -> Self {
        let started_ms = clock.unix_ms();
        let (nonces, turned_away, links) = Default::default();
        Self { secret, me, clock, nonces, turned_away, links, started_ms }
    }

    /// The headers that authenticate a request. `to` is `None` if the receiver's identity is not known yet;
    /// `ahead_ms` is the known difference of the receiver's clock.
    #[must_use]
    pub fn sign(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
        to: Option<NodeTag>,
        ahead_ms: i64,
    ) -> HeaderMap {
        let time = self.clock.unix_ms().saturating_add_signed(ahead_ms).to_string();
        let (from, to) = (self.me.to_string(), to.map_or_else(|| "-".to_owned(), |to| to.to_string()));
        let cluster = self.secret.cluster_id().to_owned();
        self.seal(
            subject(method, path),
            &SIGNED,
            &[digest_of(body), time, random::hex::<16>(), from, to, cluster],
        )
    }

    /// Headers with these `names` and `values`, and a signature of `subject` and the values, one a line. No
    /// header can hold a line break.
    pub(crate) fn seal(&self, subject: String, names: &[&'static str], values: &[String]) -> HeaderMap {
        let text = format!("{subject}\n{}", values.join("\n"));
        let signature = HEXLOWER.encode(hmac::sign(self.secret.key(), text.as_bytes()).as_ref());
        let all = names.iter().zip(values).chain([(&SIGNATURE, &signature)]);
        all.filter_map(|(name, value)| Some((HeaderName::from_static(name), value.parse().ok()?))).collect()
    }

    /// The values of the headers `names`, if a peer signed them together with `subject`.
    pub(crate) fn unseal<'a, const N: usize>(
        &self,
        subject: String,
        names: [&'static str; N],
        headers: &'a HeaderMap,
    ) -> Result<[&'a str; N], AuthError> {
        let mut values = [""; N];
        for (value, name) in values.iter_mut().zip(names) {
            *value = header(headers, name)?;
        }
        let signature = unhex(header(headers, SIGNATURE)?).ok_or(AuthError::Unsigned(SIGNATURE))?;
        let text = format!("{subject}\n{}", values.join("\n"));
        hmac::verify(self.secret.key(), text.as_bytes(), &signature).map_err(|_| AuthError::WrongSecret)?;
        Ok(values)
    }

    /// Checks the headers of a request.
    ///
    /// # Errors
    /// [`AuthError`] with the first thing that is wrong.
    pub fn verify(&self, method: &str, path: &str, headers: &HeaderMap) -> Result<Proven, AuthError> {
        self.check(method, path, headers).inspect_err(|error| match error {
            AuthError::Busy => self.turned_away.lock().nonces_full += 1,
            _ => self.turned_away.lock().unproven += 1,
        })
    }

    fn check(&self, method: &str, path: &str, headers: &HeaderMap) -> Result<Proven, AuthError> {
        let (ours, theirs) = (self.secret.cluster_id(), header(headers, CLUSTER)?);
        if theirs != ours {
            let theirs = theirs.chars().take(64).collect();
            return Err(AuthError::OtherCluster { ours: ours.to_owned(), theirs });
        }
        let [digest, time, _, from, to, _] = self.unseal(subject(method, path), SIGNED, headers)?;
        let from: NodeTag = from.parse().map_err(|()| AuthError::Unsigned(FROM))?;
        let time: u64 = time.parse().map_err(|_| AuthError::Unsigned(TIME))?;
        let nonce = nonce(headers).ok_or(AuthError::Unsigned(NONCE))?;
        if to != "-" && to != self.me.to_string() {
            return Err(AuthError::Misdirected { ours: self.me, theirs: to.to_owned() });
        }
        let apart = self.clock.unix_ms().abs_diff(time);
        if apart > WINDOW_MS || time < self.started_ms {
            return Err(AuthError::Stale(apart));
        }
        self.nonces.lock().admit(path, nonce, self.clock.uptime_ms())?;
        Ok(Proven { from, digest: digest.to_owned() })
    }
}

fn subject(method: &str, path: &str) -> String {
    format!("erlmcp-peer-v2\n{method}\n{path}")
}

fn header<'a>(headers: &'a HeaderMap, name: &'static str) -> Result<&'a str, AuthError> {
    headers.get(name).and_then(|value| value.to_str().ok()).ok_or(AuthError::Unsigned(name))
}

pub(crate) fn nonce(request: &HeaderMap) -> Option<[u8; 16]> {
    unhex(header(request, NONCE).ok()?)?.try_into().ok()
}

pub(crate) fn digest_of(body: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, body).as_ref())
}

#[cfg(test)]
mod tests {
    use erlmcp_ledger::{Incarnation, NodeId};
    use http::{HeaderValue, StatusCode};

    use super::*;

    fn tag(id: NodeId) -> NodeTag {
        NodeTag { id, incarnation: Incarnation::new(u128::from(id)) }
    }

    fn auth(id: NodeId, secret: &str) -> PeerAuth {
        PeerAuth::new(ClusterSecret::from_text(secret).unwrap(), tag(id), PeerClock::start())
    }

    const SECRET: &str = "0123456789abcdef:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    /// Nodes 1 and 2. Node 2 verifies and starts first: it refuses requests signed before its start.
    fn pair() -> (PeerAuth, PeerAuth) {
        let two = auth(2, SECRET);
        (auth(1, SECRET), two)
    }

    #[test]
    fn a_signed_request_is_accepted_once() {
        let (one, two) = pair();
        let headers = one.sign("POST", "/a?b=c", b"body", Some(tag(2)), 0);
        let proven = two.verify("POST", "/a?b=c", &headers).unwrap();
        assert_eq!(proven.from, tag(1));
        assert_eq!(proven.check_body(b"body"), Ok(()));
        assert_eq!(two.verify("POST", "/a?b=c", &headers).unwrap_err(), AuthError::Replayed);
    }

    #[test]
    fn signatures_cover_the_texts_that_nodes_of_other_releases_expect() {
        let (one, two) = pair();
        let request = one.sign("POST", "/a", b"", None, 0);
        let response = two.sign_response(&request, StatusCode::GONE, None);
        let [time, nonce, from] = [TIME, NONCE, FROM].map(|name| header(&request, name).unwrap());
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let request_headers =
            format!("erlmcp-peer-v2\nPOST\n/a\n{empty}\n{time}\n{nonce}\n{from}\n-\n0123456789abcdef");
        let [time, from] = [TIME, FROM].map(|name| header(&response, name).unwrap());
        let responded = format!("erlmcp-answer-v2\n{nonce}\n410\n-\n{time}\n{from}");
        for (headers, text) in [(&request, request_headers), (&response, responded)] {
            let signature =
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), text.as_bytes());
            assert_eq!(headers[SIGNATURE], HEXLOWER.encode(signature.as_ref()), "{text}");
        }
    }

    #[test]
    fn a_tampered_body_path_method_or_header_is_refused() {
        let (one, two) = pair();
        let sign = || one.sign("POST", "/a", b"body", Some(tag(2)), 0);
        let proven = two.verify("POST", "/a", &sign()).unwrap();
        assert_eq!(proven.check_body(b"bodY"), Err(AuthError::Tampered));
        assert_eq!(two.verify("GET", "/a", &sign()).unwrap_err(), AuthError::WrongSecret);
        assert_eq!(two.verify("POST", "/b", &sign()).unwrap_err(), AuthError::WrongSecret);
        for (name, value) in [(FROM, tag(3).to_string()), (DIGEST, "00".repeat(32)), (NONCE, "00".repeat(16))]
        {
            let mut headers = sign();
            headers.insert(name, HeaderValue::from_str(&value).unwrap());
            assert_eq!(two.verify("POST", "/a", &headers).unwrap_err(), AuthError::WrongSecret);
        }
    }

    #[test]
    fn another_cluster_and_another_secret_are_different_errors() {
        let two = auth(2, SECRET);
        let other_cluster = auth(1, "a secret of quite another cluster, yes");
        let headers = other_cluster.sign("POST", "/a", b"", None, 0);
        assert!(matches!(two.verify("POST", "/a", &headers), Err(AuthError::OtherCluster { .. })));

        let other_secret = auth(1, &SECRET.replace(":01", ":10"));
        let headers = other_secret.sign("POST", "/a", b"", None, 0);
        assert_eq!(two.verify("POST", "/a", &headers).unwrap_err(), AuthError::WrongSecret);
    }

    #[test]
    fn a_request_for_an_earlier_incarnation_of_this_node_is_refused() {
        let (one, two) = pair();
        let before = NodeTag { id: 2, incarnation: Incarnation::new(99) };
        let headers = one.sign("POST", "/a", b"", Some(before), 0);
        assert!(matches!(two.verify("POST", "/a", &headers), Err(AuthError::Misdirected { .. })));
        let headers = one.sign("POST", "/a", b"", None, 0);
        assert!(two.verify("POST", "/a", &headers).is_ok());
    }

    #[test]
    fn a_request_outside_the_window_is_refused_and_its_sender_can_correct_itself() {
        let (one, two) = pair();
        let window = i64::try_from(WINDOW_MS).unwrap();
        for off in [window + 1_000, -window - 1_000] {
            let headers = one.sign("POST", "/a", b"", None, off);
            assert!(matches!(two.verify("POST", "/a", &headers), Err(AuthError::Stale(_))));
            let response = two.sign_response(&headers, StatusCode::UNAUTHORIZED, Some(b""));
            let proven = one.verify_response(&headers, None, StatusCode::UNAUTHORIZED, &response);
            let ahead = proven.unwrap().ahead_ms;
            assert!(ahead.abs() < 5_000, "both clocks are this machine's, yet {ahead} ms apart");
        }
        // Requests signed before the start are refused for that reason, so the start must be long ago.
        let two = PeerAuth { started_ms: 0, ..two };
        for off in [window - 2_000, 2_000 - window] {
            let headers = one.sign("POST", "/a", b"", None, off);
            assert!(two.verify("POST", "/a", &headers).is_ok());
        }
    }

    #[test]
    fn a_request_from_before_the_start_is_refused_as_the_process_before_may_have_seen_it() {
        let (one, two) = pair();
        let headers = one.sign("POST", "/a", b"", Some(tag(2)), -1_000);
        assert!(matches!(two.verify("POST", "/a", &headers), Err(AuthError::Stale(_))));
        let headers = one.sign("POST", "/a", b"", Some(tag(2)), 0);
        assert!(two.verify("POST", "/a", &headers).is_ok());
        assert_eq!(two.turned_away.lock().unproven, 1);
    }

    #[test]
    fn missing_and_malformed_headers_are_refused_without_a_panic() {
        let (one, two) = pair();
        let whole = one.sign("POST", "/a", b"", None, 0);
        for name in [CLUSTER, FROM, TO, TIME, NONCE, DIGEST, SIGNATURE] {
            let mut headers = whole.clone();
            headers.remove(name);
            assert!(matches!(two.verify("POST", "/a", &headers), Err(AuthError::Unsigned(_))));
            headers.insert(name, HeaderValue::from_bytes(b"\xff\xfe junk").unwrap());
            assert!(two.verify("POST", "/a", &headers).is_err());
        }
    }
}
