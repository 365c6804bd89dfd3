//! Session ids: `<node>.<random><authenticator>`, so that every node and proxy sees the home of a session.
//!
//! With 160 random bits an id cannot be guessed. Whoever has it can use the session, so spans and logs have
//! only its digest. The authenticator is a truncated HMAC of the rest, so a node forwards no request for a
//! made-up id.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use erlmcp_peer::random;
use ring::{digest, hmac};
use subtle::ConstantTimeEq as _;

/// Longest id that is looked up at all.
pub const ID_LENGTH_MAX: usize = 128;
const RANDOM_BYTES: usize = 20;
const AUTHENTICATOR_BYTES: usize = 8;
const DIGEST_BYTES: usize = 8;

/// The name of the session `id` in spans and logs: the first 16 hex digits of its SHA-256.
#[must_use]
pub fn id_digest(id: &str) -> String {
    HEXLOWER.encode(&digest::digest(&digest::SHA256, id.as_bytes()).as_ref()[..DIGEST_BYTES])
}

/// Makes the session ids of this node, and recognises those of its cluster.
#[derive(Clone, Debug)]
pub struct SessionIds {
    node: u64,
    key: hmac::Key,
}

impl SessionIds {
    /// Ids of `node`; `secret` is one that only the nodes of its cluster have.
    #[must_use]
    pub fn new(secret: &[u8], node: u64) -> SessionIds {
        SessionIds { node, key: hmac::Key::new(hmac::HMAC_SHA256, secret) }
    }

    /// A new one.
    #[must_use]
    pub fn mint(&self) -> Arc<str> {
        let signed = format!("{}.{}", self.node, random::hex::<RANDOM_BYTES>());
        [&*signed, &self.authenticator(&signed)].concat().into()
    }

    /// The home of the session `id`, if another node of this cluster has made it.
    #[must_use]
    pub fn other_home(&self, id: &str) -> Option<u64> {
        let home = id.split_once('.')?.0.parse().ok().filter(|home| *home != self.node)?;
        let signed_bytes =
            id.len().checked_sub(2 * AUTHENTICATOR_BYTES).filter(|_| id.len() <= ID_LENGTH_MAX)?;
        let (signed, authenticator) = id.split_at_checked(signed_bytes)?;
        bool::from(self.authenticator(signed).as_bytes().ct_eq(authenticator.as_bytes())).then_some(home)
    }

    fn authenticator(&self, signed: &str) -> String {
        HEXLOWER.encode(&hmac::sign(&self.key, signed.as_bytes()).as_ref()[..AUTHENTICATOR_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_visible_ascii_names_its_node_and_is_never_the_same() {
        let ids = SessionIds::new(b"secret", 7);
        let (one, two) = (ids.mint(), ids.mint());
        assert!(one.bytes().all(|b| (0x21..=0x7e).contains(&b)), "{one}");
        assert!(one.starts_with("7."), "{one}");
        assert_ne!(one, two);
    }

    #[test]
    fn only_an_id_that_another_node_of_the_cluster_has_made_names_a_home() {
        let (one, two) = (SessionIds::new(b"secret", 1), SessionIds::new(b"secret", 2));
        let id = two.mint();
        assert_eq!((one.other_home(&id), two.other_home(&id)), (Some(2), None));
        assert_eq!(SessionIds::new(b"other", 1).other_home(&id), None);
        for at in 0..id.len() {
            let other = if &id[at..=at] == "3" { "4" } else { "3" };
            for forged in [[&id[..at], other, &id[at + 1..]].concat(), id[..at].to_owned()] {
                assert_eq!(one.other_home(&forged), None, "{forged}");
            }
        }
        for forged in
            [format!("0{id}"), format!("+{id}"), id.to_uppercase(), format!("2.{}x", "é".repeat(20))]
        {
            assert_eq!(one.other_home(&forged), None, "{forged}");
        }
    }
}
