//! Session ids: `<node>.<sealed>`. Every node and proxy sees the home of a session, and every node of the cluster
//! can rebuild the session from the rest.
//!
//! The seal is ChaCha20-Poly1305 with a random nonce. It is bound to the node, the principal, its credential and
//! its endpoint. Whoever has an id and that credential can use the session, so spans and logs have only its digest.

use std::sync::Arc;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use erlmcp_peer::random;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{digest, hkdf};

use super::copy::{CopiedState, Counter, SessionCopy};
use super::session::SessionParams;
use crate::auth::{Client, Principal};
use crate::mcp::{ClientCapabilities, Era, RawJson, Version};

/// Longest id.
pub const ID_LENGTH_MAX: usize = 200;
/// Longest `clientInfo` that fits into an id whose node has seven digits.
const CLIENT_INFO_BYTES_MAX: usize = 106;
const DIGEST_BYTES: usize = 8;

/// The name of the session `id` in spans and logs: the first 16 hex digits of its SHA-256.
#[must_use]
pub fn id_digest(id: &str) -> String {
    HEXLOWER.encode(&digest::digest(&digest::SHA256, id.as_bytes()).as_ref()[..DIGEST_BYTES])
}

/// The node that `id` names, whether or not the id is valid.
pub(super) fn home(id: &str) -> Option<u64> {
    id.split_once('.')?.0.parse().ok()
}

/// Whether an id holds all that the client has said of itself.
pub(super) fn holds_description(params: &SessionParams) -> bool {
    Arc::ptr_eq(&params.capabilities, ClientCapabilities::of_flags(params.capabilities.flags()))
        && params.client_info.as_ref().is_none_or(|info| info.get().len() <= CLIENT_INFO_BYTES_MAX)
}

/// The content of a valid session id.
pub struct OpenedId {
    version: Version,
    flags: u8,
    created_unix_ms: u64,
    client_info: Vec<u8>,
}

impl OpenedId {
    /// Time of `initialize`, in milliseconds since 1970.
    pub(super) fn created_unix_ms(&self) -> u64 {
        self.created_unix_ms
    }

    /// The copy which says that `client` has ended the session `id`.
    #[must_use]
    pub fn ended(self, id: &str, client: &Client) -> SessionCopy {
        let (id, client, created_unix_ms) = (id.to_owned(), client.clone(), self.created_unix_ms);
        SessionCopy { id, client, created_unix_ms, counter: Counter::ENDED, state: CopiedState::default() }
    }

    /// The session as far as its id describes it, for its `client`.
    #[must_use]
    pub fn params(self, client: &Client) -> SessionParams {
        SessionParams {
            principal: client.principal.clone(),
            version: self.version,
            capabilities: ClientCapabilities::of_flags(self.flags).clone(),
            described_bytes: self.client_info.len(),
            client_info: String::from_utf8(self.client_info).ok().and_then(|text| RawJson::parse(text).ok()),
            address: client.address,
            created_unix_ms: Some(self.created_unix_ms),
        }
    }
}

/// Makes the ids of this node, and opens those of its cluster.
#[derive(Clone, Debug)]
pub struct SessionIds {
    node: u64,
    key: LessSafeKey,
}

impl SessionIds {
    /// Ids of `node`; `secret` is one that only the nodes of its cluster have.
    #[must_use]
    pub fn new(secret: &[u8], node: u64) -> SessionIds {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"erlmcp session ids v1").extract(secret);
        let Ok(key) = secret.expand(&[b"seal"], &CHACHA20_POLY1305) else {
            unreachable!("one key is short enough")
        };
        SessionIds { node, key: LessSafeKey::new(UnboundKey::from(key)) }
    }

    /// The node that makes them.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.node
    }

    /// The id of a new session. That of a session which ends with its connection rebuilds nothing.
    #[must_use]
    pub fn mint(&self, params: &SessionParams) -> Arc<str> {
        let Some(created_unix_ms) = params.created_unix_ms else {
            return self.mint_for_connection(&params.principal);
        };
        let revisions = (0_u8..).zip(Version::all(Era::Legacy));
        let version = revisions.filter(|(_, it)| **it == params.version.as_str()).map(|(at, _)| at).next();
        let info =
            params.client_info.as_ref().map(RawJson::get).filter(|it| it.len() <= CLIENT_INFO_BYTES_MAX);
        let head = [version.unwrap_or_default(), params.capabilities.flags()];
        let content = [&head[..], &created_unix_ms.to_be_bytes(), info.unwrap_or_default().as_bytes()];
        self.seal(&params.principal, content.concat())
    }

    /// The content of `id`; `None` unless a node of this cluster has made it for a session of `principal`.
    pub(super) fn open(&self, id: &str, principal: &Principal) -> Option<OpenedId> {
        let content = self.unseal(id, principal)?;
        let (&[version, flags], rest) = content.split_first_chunk()?;
        let (created, client_info) = rest.split_first_chunk()?;
        let version = Version::known(Version::all(Era::Legacy).get(usize::from(version))?)?;
        let (created_unix_ms, client_info) = (u64::from_be_bytes(*created), client_info.to_vec());
        Some(OpenedId { version, flags, created_unix_ms, client_info })
    }

    /// The id of something that ends with a connection of `principal` to this node.
    #[must_use]
    pub fn mint_for_connection(&self, principal: &Principal) -> Arc<str> {
        self.seal(principal, Vec::new())
    }

    /// The other node that has made `id` for a connection of `principal`.
    #[must_use]
    pub fn other_node_of_connection(&self, id: &str, principal: &Principal) -> Option<u64> {
        home(id)
            .filter(|home| *home != self.node && self.unseal(id, principal).is_some_and(|it| it.is_empty()))
    }

    fn seal(&self, principal: &Principal, mut content: Vec<u8>) -> Arc<str> {
        let (node, nonce) = (self.node.to_string(), random::bytes::<NONCE_LEN>());
        let (once, bound) = (Nonce::assume_unique_for_key(nonce), bound(&node, principal));
        let sealed = self.key.seal_in_place_append_tag(once, bound, &mut content);
        assert!(sealed.is_ok(), "{} bytes are too many to seal", content.len());
        format!("{node}.{}", BASE64URL_NOPAD.encode(&[&nonce[..], &content].concat())).into()
    }

    fn unseal(&self, id: &str, principal: &Principal) -> Option<Vec<u8>> {
        let (node, sealed) = id.split_once('.').filter(|_| id.len() <= ID_LENGTH_MAX)?;
        let mut bytes = BASE64URL_NOPAD.decode(sealed.as_bytes()).ok()?;
        let nonce = Nonce::assume_unique_for_key(*bytes.first_chunk()?);
        let length = self.key.open_within(nonce, bound(node, principal), &mut bytes, NONCE_LEN..).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

fn bound(node: &str, principal: &Principal) -> Aad<String> {
    Aad::from([node, ".", &principal.as_owner()].concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn params(capabilities: &str, client_info: &str) -> SessionParams {
        let raw = |text: &str| RawJson::parse(text.to_owned()).unwrap();
        SessionParams {
            principal: Principal::new("key:a", 1),
            version: Version::known("2025-03-26").unwrap(),
            capabilities: ClientCapabilities::read(&raw(capabilities)).unwrap().shared(),
            client_info: Some(raw(client_info)),
            described_bytes: 0,
            address: [127, 0, 0, 1].into(),
            created_unix_ms: Some(1_234),
        }
    }

    fn rebuilt(params: &SessionParams) -> SessionParams {
        let id = SessionIds::new(b"secret", 1_000_000).mint(params);
        assert!(id.len() <= ID_LENGTH_MAX && id.bytes().all(|byte| byte.is_ascii_graphic()), "{id}");
        assert_eq!(home(&id), Some(1_000_000));
        let client = Client { principal: params.principal.clone(), address: params.address };
        SessionIds::new(b"secret", 2).open(&id, &client.principal).unwrap().params(&client)
    }

    #[test]
    fn another_node_rebuilds_a_usual_session_from_its_id_alone() {
        let info = format!("\"{}\"", "x".repeat(CLIENT_INFO_BYTES_MAX - 2));
        let sent = params(r#"{"roots": {"listChanged": true}, "elicitation": {"url": {}}}"#, &info);
        let got = rebuilt(&sent);
        assert!(holds_description(&sent));
        assert_eq!((got.version, got.created_unix_ms), (sent.version, Some(1_234)));
        assert_eq!(
            got.capabilities.to_raw().get(),
            r#"{"elicitation":{"url":{}},"roots":{"listChanged":true}}"#
        );
        assert_eq!(got.client_info.unwrap().get(), info);
    }

    #[test]
    fn an_id_that_cannot_hold_the_description_still_says_what_the_client_can_be_asked() {
        let long = format!("\"{}\"", "x".repeat(CLIENT_INFO_BYTES_MAX - 1));
        for (capabilities, info) in [
            (r#"{"sampling":{}}"#, &*long),
            (r#"{"sampling":{},"experimental":{}}"#, "{}"),
            (r#"{"sampling":{"other":{}}}"#, "{}"),
            (r#"{"sampling":{},"roots":{"listChanged":false}}"#, "{}"),
        ] {
            let sent = params(capabilities, info);
            let got = rebuilt(&sent).capabilities;
            assert!(!holds_description(&sent), "{capabilities}");
            assert!(got.has("sampling") && !got.has("elicitation") && !got.has_under("roots", "listChanged"));
        }
    }

    #[test]
    fn an_id_opens_only_for_its_cluster_principal_credential_endpoint_and_purpose() {
        let (ids, params) = (SessionIds::new(b"secret", 1), params("{}", "{}"));
        let (id, own) = (ids.mint(&params), &params.principal);
        assert_ne!(id, ids.mint(&params));
        assert!(SessionIds::new(b"other", 1).open(&id, own).is_none());
        let at_endpoint = own.clone().at(Some("x"));
        for other in
            [Principal::new("key:b", 1), Principal::new("key:a", 2), at_endpoint, Principal::ANONYMOUS]
        {
            assert!(ids.open(&id, &other).is_none(), "{other}");
        }
        let (of_connection, second) = (ids.mint_for_connection(own), SessionIds::new(b"secret", 2));
        assert!(ids.open(&of_connection, own).is_none());
        assert_eq!([&of_connection, &id].map(|id| second.other_node_of_connection(id, own)), [Some(1), None]);
    }

    proptest! {
        #[test]
        fn no_altered_or_shortened_id_opens(at in 0_usize..200, removed in 0_usize..200, put in "\\PC{0,3}") {
            let (ids, params) = (SessionIds::new(b"secret", 12), params("{}", "{}"));
            let id = ids.mint(&params);
            let at = at % (id.len() + 1);
            for rest in [0, 1, removed].map(|removed| id.get(at + removed..).unwrap_or_default()) {
                let altered = [&id[..at], &put, rest].concat();
                prop_assert_eq!(ids.open(&altered, &params.principal).is_some(), *altered == *id);
            }
        }
    }
}
