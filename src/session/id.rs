//! Session ids: `<node>.<random>`, so that an operator sees which node has the session.
//!
//! With 160 random bits an id cannot be guessed. It identifies a session but is not a credential.

use std::sync::Arc;

use erlmcp_peer::random;

/// Longest id that is looked up at all.
pub const ID_LENGTH_MAX: usize = 128;
const RANDOM_BYTES: usize = 20;

/// A new id for a session of the node `node_id`.
#[must_use]
pub fn mint(node_id: u64) -> Arc<str> {
    format!("{node_id}.{}", random::hex::<RANDOM_BYTES>()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_visible_ascii_names_its_node_and_is_never_the_same() {
        let (one, two) = (mint(7), mint(7));
        assert!(one.bytes().all(|b| (0x21..=0x7e).contains(&b)), "{one}");
        assert!(one.starts_with("7."), "{one}");
        assert_ne!(one, two);
        assert!(one.len() - "7.".len() >= 128 / 4, "{one} has fewer than 128 random bits");
    }
}
