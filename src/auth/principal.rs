//! Who a client is, and the key by which its use of shared resources is counted.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::client_address::address_block;

/// Name of the principal of clients without credentials; many people share it.
pub const ANONYMOUS: &str = "anonymous";

/// The identity that a client has proven, and the endpoint at which it acts. Sessions, tasks and suspended
/// calls belong to both together. The default is anonymous, at `/mcp`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Written", into = "Written")]
pub struct Principal {
    named: Option<Arc<Named>>,
    endpoint: Option<Arc<str>>,
}

/// A principal between nodes: its name, the number of its credential, and its endpoint.
type Written = (String, u64, Option<String>);

#[derive(Debug, PartialEq, Eq, Hash)]
struct Named {
    name: Box<str>,
    /// Tells a key from an earlier one with the same name.
    credential: u64,
    key: ClientKey,
}

impl Principal {
    /// The principal of clients without credentials.
    pub const ANONYMOUS: Principal = Principal { named: None, endpoint: None };

    /// The principal `name`, as the credential with this number proves it. State that belongs to another
    /// credential of that name is not its own.
    #[must_use]
    pub fn new(name: &str, credential: u64) -> Principal {
        let named = (name != ANONYMOUS).then(|| {
            let mut hash = [0; 16];
            hash.copy_from_slice(&digest(&SHA256, name.as_bytes()).as_ref()[..16]);
            Arc::new(Named { name: name.into(), credential, key: ClientKey::Principal(hash) })
        });
        Principal { named, endpoint: None }
    }

    /// The number of its credential; 0 without one.
    #[must_use]
    pub fn credential(&self) -> u64 {
        self.named.as_ref().map_or(0, |named| named.credential)
    }

    /// A text that only equal principals have.
    #[must_use]
    pub fn as_owner(&self) -> String {
        format!("{:x} {self}", self.credential())
    }

    /// Whether it stands for any client without credentials.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.named.is_none()
    }

    /// Its name, such as `key:ci`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.named.as_ref().map_or(ANONYMOUS, |named| &named.name)
    }

    /// The name of its endpoint, unless that is `/mcp`.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.endpoint.as_deref()
    }

    /// The same identity at `endpoint`.
    #[must_use]
    pub fn at(self, endpoint: Option<&str>) -> Principal {
        Principal { endpoint: endpoint.map(Arc::from), ..self }
    }
}

impl From<&str> for Principal {
    fn from(name: &str) -> Principal {
        Principal::new(name, 0)
    }
}

impl From<Written> for Principal {
    fn from((name, credential, endpoint): Written) -> Principal {
        Principal::new(&name, credential).at(endpoint.as_deref())
    }
}

impl From<Principal> for Written {
    fn from(principal: Principal) -> Written {
        (principal.name().to_owned(), principal.credential(), principal.endpoint().map(ToOwned::to_owned))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        self.endpoint().map_or(Ok(()), |endpoint| write!(f, " at /mcp/{endpoint}"))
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
    /// The client at `address`, before it has shown a credential.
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
        principal.named.as_ref().map_or_else(|| ClientKey::Address(address_block(address)), |named| named.key)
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
