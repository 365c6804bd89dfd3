//! A node: all parts assembled, started in order, and stopped in reverse.
//!
//! It has no behaviour of its own: each part gets its settings and owns its tasks. Ports are bound before
//! anything else starts, so a port in use is found at once.

mod bind;
mod collector;
mod error;
mod launch;
mod operators;
mod options;
mod run;
mod stop;
mod upstreams;

pub use error::NodeError;
pub use launch::Launch;
pub use options::lowered_limits;
pub use run::run;
