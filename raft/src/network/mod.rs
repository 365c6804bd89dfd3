//! Raft's messages to the other nodes: their addresses, the client, and contact with a quorum.

pub(crate) mod address_book;
pub(crate) mod hello;
pub(crate) mod quorum;
pub(crate) mod raft_client;
