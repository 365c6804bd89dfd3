//! Task ids of upstreams as clients get them: sealed for their owner. The id also contains the upstream.
//!
//! A task must always have the same id for the same owner, so the nonce is not random: it is the first
//! 12 bytes of HMAC-SHA256, with a second key, over purpose, owner and content (a synthetic IV, after RFC
//! 5297). Equal contents for equal owners give equal seals, as intended; others share a nonce with a chance
//! of 2^-32 after 2^32 seals. There is no expiry, because only the upstream knows when a task ends. Errors
//! never tell why a seal does not open.

use data_encoding::BASE64URL_NOPAD;
use erlmcp_peer::random;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};

use super::owner::Owner;
use crate::mcp::Provider;

/// Purpose of a seal; its name is the prefix of the seal, and the seal is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A task's id.
    Task,
    /// Continuation of a list of tasks.
    Cursor,
}

impl Purpose {
    fn word(self) -> &'static str {
        match self {
            Purpose::Task => "ut1.",
            Purpose::Cursor => "uc1.",
        }
    }
}

/// The two keys that seal ids of upstreams' tasks; the same on every node of the cluster.
pub struct TaskKey {
    seal: LessSafeKey,
    nonce: hmac::Key,
    node: u64,
}

/// Separates the name of a provider from the node that runs its process. No name has it.
const AT_NODE: char = '@';

impl TaskKey {
    /// Derives the keys from a secret of the cluster (HKDF-SHA256).
    #[must_use]
    pub fn derive(cluster_secret: &[u8]) -> TaskKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"erlmcp task ids v1").extract(cluster_secret);
        let (Ok(seal), Ok(nonce)) =
            (secret.expand(&[b"seal"], &CHACHA20_POLY1305), secret.expand(&[b"nonce"], hmac::HMAC_SHA256))
        else {
            unreachable!("one key is short enough")
        };
        TaskKey { seal: LessSafeKey::new(UnboundKey::from(seal)), nonce: hmac::Key::from(nonce), node: 0 }
    }

    /// The same keys for the node with this id.
    #[must_use]
    pub fn on_node(self, node: u64) -> TaskKey {
        TaskKey { node, ..self }
    }

    /// The name of `provider` in a seal. Each node has its own processes, whose tasks may have the same ids.
    pub(super) fn name_of(&self, provider: &dyn Provider) -> String {
        let name = provider.name();
        if provider.is_process() { format!("{name}{AT_NODE}{}", self.node) } else { name.to_owned() }
    }

    /// The node whose process runs the task `sealed` of `owner`; `None` if every node can serve it.
    pub(super) fn node_of(&self, owner: &Owner, sealed: &str) -> Option<u64> {
        self.open(Purpose::Task, owner, sealed)?.0.split_once(AT_NODE)?.1.parse().ok()
    }

    /// Keys of this process alone.
    #[must_use]
    pub fn random() -> TaskKey {
        TaskKey::derive(&random::bytes::<32>())
    }

    /// Whether `id` looks like a sealed task; all others are the node's own.
    pub(super) fn is_sealed(id: &str) -> bool {
        id.starts_with(Purpose::Task.word())
    }

    /// Seals `upstream_id` of `provider` for `owner`, in characters that a header may have.
    pub(super) fn seal(&self, purpose: Purpose, owner: &Owner, provider: &str, upstream_id: &str) -> String {
        // Names of providers have no NUL.
        let mut body = [provider.as_bytes(), b"\0", upstream_id.as_bytes()].concat();
        let bound = bound(purpose, owner);
        let nonce = self.nonce_of(&bound, &body);
        let once = Nonce::assume_unique_for_key(nonce);
        let sealed = self.seal.seal_in_place_append_tag(once, Aad::from(bound), &mut body);
        assert!(sealed.is_ok(), "{} bytes are too many to seal", body.len());
        format!("{}{}", purpose.word(), BASE64URL_NOPAD.encode(&[&nonce[..], &body].concat()))
    }

    /// Provider and content of a seal by [`TaskKey::seal`] for this purpose and owner; `None` for everything
    /// else.
    pub(super) fn open(&self, purpose: Purpose, owner: &Owner, sealed: &str) -> Option<(String, String)> {
        let bytes = BASE64URL_NOPAD.decode(sealed.strip_prefix(purpose.word())?.as_bytes()).ok()?;
        let (nonce, body) = bytes.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut body = body.to_vec();
        let open = self.seal.open_in_place(nonce, Aad::from(bound(purpose, owner)), &mut body).ok()?;
        let (provider, upstream_id) = str::from_utf8(open).ok()?.split_once('\0')?;
        Some((provider.to_owned(), upstream_id.to_owned()))
    }

    fn nonce_of(&self, bound: &[u8], body: &[u8]) -> [u8; NONCE_LEN] {
        let mut context = hmac::Context::with_key(&self.nonce);
        context.update(&u64::try_from(bound.len()).unwrap_or(u64::MAX).to_be_bytes());
        context.update(bound);
        context.update(body);
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&context.sign().as_ref()[..NONCE_LEN]);
        nonce
    }
}

fn bound(purpose: Purpose, owner: &Owner) -> Vec<u8> {
    [purpose.word().as_bytes(), owner.binding()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> TaskKey {
        TaskKey::derive(b"secret")
    }

    #[test]
    fn the_same_task_shows_the_same_id_on_every_node_and_another_owner_another() {
        let (alice, bob) = (Owner::session("a"), Owner::session("b"));
        let id = key().seal(Purpose::Task, &alice, "up", "task-1");
        assert_eq!(id, key().seal(Purpose::Task, &alice, "up", "task-1"));
        assert_eq!(key().open(Purpose::Task, &alice, &id), Some(("up".to_owned(), "task-1".to_owned())));
        for other in [
            key().seal(Purpose::Task, &bob, "up", "task-1"),
            key().seal(Purpose::Task, &alice, "up", "task-2"),
            key().seal(Purpose::Task, &alice, "upt", "ask-1"),
        ] {
            assert_ne!(id[..20], other[..20], "the nonces differ");
        }
        assert!(id.len() < 70 && id.bytes().all(|b| b.is_ascii_graphic()), "{id}");
    }

    #[test]
    fn a_seal_opens_only_for_its_owner_its_purpose_and_its_key() {
        let owner = Owner::session("a");
        let id = key().seal(Purpose::Task, &owner, "up", "task-1");
        assert_eq!(key().open(Purpose::Task, &Owner::session("b"), &id), None);
        assert_eq!(TaskKey::derive(b"other").open(Purpose::Task, &owner, &id), None);
        assert_eq!(key().open(Purpose::Cursor, &owner, &id.replace("ut1.", "uc1.")), None);
        assert_eq!(key().open(Purpose::Cursor, &owner, &id), None);
        for short in ["", "ut1.", "ut1.AAAA", "task-1"] {
            assert_eq!(key().open(Purpose::Task, &owner, short), None, "{short}");
        }
    }

    #[test]
    fn any_altered_digit_is_found() {
        let owner = Owner::session("a");
        let id = key().seal(Purpose::Task, &owner, "up", "task-1");
        for at in 0..id.len() {
            for digit in [b'A', b'B', b'_'] {
                let mut altered = id.clone().into_bytes();
                if altered[at] == digit {
                    continue;
                }
                altered[at] = digit;
                let altered = String::from_utf8(altered).unwrap();
                assert_eq!(key().open(Purpose::Task, &owner, &altered), None, "digit {at}");
            }
        }
    }

    #[test]
    fn an_id_with_any_text_is_returned_unchanged() {
        let owner = Owner::session("a");
        for upstream_id in ["", "\0", "ut1.AAAA", "ü\n{}", &"x".repeat(100_000)] {
            let id = key().seal(Purpose::Task, &owner, "up", upstream_id);
            assert_eq!(key().open(Purpose::Task, &owner, &id).unwrap().1, upstream_id);
        }
    }
}
