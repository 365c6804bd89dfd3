//! Upstream MCP servers: each is a child process (stdio) or a URL (Streamable HTTP), and each is one
//! [`Provider`].
//!
//! Messages pass through unchanged: params and results are raw, and only ids and progress tokens are
//! replaced. A slow or dead upstream costs its own callers one error in bounded time, and other clients
//! nothing.
//!
//! [`Provider`]: crate::mcp::Provider

mod bridge;
mod catalog;
mod client;
mod credentials;
mod failure;
mod health;
mod options;
mod permits;
mod pool;
mod provider;
mod registry;
mod secrets;
mod session_slots;
mod supervisor;
mod transport;
mod upstream_state;

/// Runs `work` in the background, for callers that cannot wait. `work` must end by itself. Does nothing while
/// the node shuts down.
fn run_beside(work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(work);
    }
}

pub use failure::missing_program;
pub use options::UpstreamOptions;
pub use registry::{UpstreamDeps, UpstreamError, Upstreams};
pub use supervisor::check::{CheckStep, check_upstream};
pub use transport::http::tls;
pub use transport::stdio::confinement::{has_landlock, hide_process};
pub use transport::stdio::guard::{GUARD_COMMAND, guard_main};
pub use transport::stdio::launcher::{LAUNCHER_COMMAND, launcher_main, own_program};
pub use transport::stdio::protected::protected_paths;
