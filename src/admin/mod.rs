//! Routes for operators and their tools: health, the cluster as this node knows it, and actions.
//!
//! Reading is open to every client that reaches the port; actions need the admin token.

mod cluster_metrics;
mod context;
mod handlers;
mod health;
mod measure;
mod quota_report;
mod reload;
mod routes;
mod socket;
mod state;
mod token;
mod tools;

pub use context::Admin;
pub(crate) use health::is_draining;
pub use health::{NotReady, Readiness};
pub use reload::{ReloadError, ReloadHandle, ReloadMode, ReloadRequest};
pub use routes::AdminRoutes;
pub use socket::{for_owner, open_socket, socket_path};
pub use state::NodeState;
pub use token::{AdminToken, TOKEN_BYTES_MIN, TokenError};
pub use tools::NodeTools;
