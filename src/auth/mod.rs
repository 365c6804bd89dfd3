//! Who sends a request, and whether it may reach this node: the principal, the client's address and the host
//! check.

pub mod client_address;
pub mod host_check;
mod principal;

pub use principal::{Client, ClientKey, Principal};
