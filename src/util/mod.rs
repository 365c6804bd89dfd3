//! Small parts without knowledge of MCP or the cluster: clocks, timers, a queue, an HTTP client, and limits
//! of the system.

pub(crate) mod affinity;
pub mod clock;
pub mod http_client;
pub mod memory;
pub mod open_files;
pub mod queue;
pub mod timer;
