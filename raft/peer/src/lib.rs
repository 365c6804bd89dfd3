//! The link between nodes: HTTP inside TLS 1.3, on the peer port.
//!
//! Raft uses it, and so does every other part that talks to another node. It knows nothing about consensus.
#![warn(clippy::expect_used)]

mod auth;
pub mod causes;
mod client;
mod clock;
mod connector;
mod error;
mod frame;
mod link_key;
mod links;
mod node_tag;
mod private_file;
pub mod random;
mod secret;
mod server;
#[cfg(test)]
mod server_tests;
mod stranger;
mod stream_pool;
mod stream_service;
#[cfg(test)]
mod stream_tests;
mod tls;
mod unauthenticated;

pub use auth::{PeerAuth, TurnedAway};
pub use client::{PeerChannel, PeerClient, Target};
pub use clock::{PeerClock, millis};
pub use error::{LeaderHint, PeerError, PeerRefusal, unreachable};
pub use frame::{Frame, StreamError};
pub use links::Links;
pub use node_tag::NodeTag;
pub use private_file::create_private_file;
pub use secret::{ClusterSecret, SecretError};
pub use server::{PeerReply, PeerRequest, PeerRoutes, PeerServer, to_body};
pub use stream_pool::{LinkReport, ResponseFrames, StreamPool};
pub use stream_service::{FrameWriter, StreamService};
