//! Routes for operators and their tools: health, the cluster as this node knows it, and actions.
//!
//! Actions need the admin token. Whether reading does is decided in `entrance.rs`.

mod cluster_metrics;
mod context;
mod entrance;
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
pub use entrance::Entrance;
pub(crate) use health::is_draining;
pub use health::{NotReady, Readiness};
pub use reload::{ReloadError, ReloadHandle, ReloadMode, ReloadRequest};
pub use routes::AdminRoutes;
pub use socket::{open_socket, socket_path};
pub use state::NodeState;
pub use token::{AdminToken, TOKEN_BYTES_MIN, TokenError};
pub use tools::NodeTools;
