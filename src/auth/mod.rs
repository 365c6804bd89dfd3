//! Who sends a request, and whether it may reach this node: the principal, the client's address and the host
//! check.

pub mod client_address;
pub mod host_check;
mod principal;

pub use principal::{ANONYMOUS, Client, ClientKey, Principal};

/// The token in the value of an `Authorization` header; `None` unless its scheme is `Bearer`.
#[must_use]
pub fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
