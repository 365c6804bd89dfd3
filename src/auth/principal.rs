//! Who a client is, and the key by which its use of shared resources is counted.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::client_address::address_block;

/// Name of the principal of clients without credentials; many people share it.
const ANONYMOUS: &str = "anonymous";

/// The identity that a client has proven. The default is anonymous. It is serialized as its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Principal(Option<Arc<Named>>);

#[derive(Debug, PartialEq, Eq, Hash)]
struct Named {
    name: Box<str>,
    key: ClientKey,
}

impl Principal {
    /// The principal of clients without credentials.
    pub const ANONYMOUS: Principal = Principal(None);

    /// Whether it stands for any client without credentials.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }
}

impl From<&str> for Principal {
    fn from(name: &str) -> Principal {
        Principal((name != ANONYMOUS).then(|| {
            let mut hash = [0; 16];
            hash.copy_from_slice(&digest(&SHA256, name.as_bytes()).as_ref()[..16]);
            Arc::new(Named { name: name.into(), key: ClientKey::Principal(hash) })
        }))
    }
}

impl From<String> for Principal {
    fn from(name: String) -> Principal {
        name.as_str().into()
    }
}

impl From<Principal> for String {
    fn from(principal: Principal) -> String {
        principal.to_string()
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0.as_ref().map_or(ANONYMOUS, |named| &named.name))
    }
}

/// The key of every table that shares something out among clients: rates, sessions, permits and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientKey {
    /// A hash of the name of a principal, from whatever address it comes.
    Principal([u8; 16]),
    /// The address of an anonymous client, or the first one of its IPv6 /64.
    Address(IpAddr),
}

/// The sender of messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Who it is.
    pub principal: Principal,
    /// Its address, which a trusted proxy may have reported.
    pub address: IpAddr,
}

impl Client {
    /// The client at `address`. Every transport gets its client here; none has credentials.
    #[must_use]
    pub fn identify(address: IpAddr) -> Client {
        Client { principal: Principal::ANONYMOUS, address }
    }

    /// Its key: the principal, otherwise the address block.
    #[must_use]
    pub fn key(&self) -> ClientKey {
        ClientKey::of(&self.principal, self.address)
    }
}

impl ClientKey {
    /// The key of `principal` at `address`.
    #[must_use]
    pub fn of(principal: &Principal, address: IpAddr) -> ClientKey {
        principal.0.as_ref().map_or_else(|| ClientKey::Address(address_block(address)), |named| named.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(principal: &str, address: &str) -> ClientKey {
        ClientKey::of(&principal.into(), address.parse().unwrap())
    }

    #[test]
    fn a_client_is_its_principal_and_otherwise_its_address_block() {
        assert_eq!(key("ada", "10.0.0.1"), key("ada", "10.0.0.2"));
        assert_ne!(key("ada", "10.0.0.1"), key("bob", "10.0.0.1"));
        assert_ne!(key("ada", "10.0.0.1"), key(ANONYMOUS, "10.0.0.1"));
        assert_ne!(key(ANONYMOUS, "10.0.0.1"), key(ANONYMOUS, "10.0.0.2"));
        assert_eq!(key(ANONYMOUS, "fd00::1"), key(ANONYMOUS, "fd00::2"));
        assert_ne!(key(ANONYMOUS, "fd00::1"), key(ANONYMOUS, "fd00:0:0:1::1"));
    }
}
