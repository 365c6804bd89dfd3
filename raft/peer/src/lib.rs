//! The link between nodes: signed requests and responses over HTTP, on the peer port.
//!
//! Raft uses it, and so does every other part that talks to another node. It knows nothing about consensus.
#![warn(clippy::expect_used)]

mod auth;
mod auth_error;
pub mod causes;
mod client;
mod clock;
mod error;
mod links;
mod node_tag;
mod nonces;
mod private_file;
pub mod random;
mod response_auth;
mod secret;
mod server;
mod unauthenticated;

pub use auth::{PeerAuth, Proven, TurnedAway};
pub use auth_error::{AuthError, WINDOW_MS};
pub use client::{PeerChannel, PeerClient, Target, unreachable};
pub use clock::{PeerClock, millis};
pub use error::{LeaderHint, PeerError, PeerRefusal};
pub use links::Links;
pub use node_tag::NodeTag;
pub use nonces::{CONSENSUS, RELAYED};
pub use private_file::create_private_file;
pub use response_auth::VerifiedResponse;
pub use secret::{ClusterSecret, SecretError};
pub use server::{PeerReply, PeerRequest, PeerRoutes, PeerServer, to_body};
