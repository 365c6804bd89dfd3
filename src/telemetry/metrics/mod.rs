//! The metrics of a node: declared once, counted without a lock, read by everything that reports them.
//!
//! The registry is a value that is handed in, not a global: several nodes can run in one process.

mod histogram;
mod history;
mod metric;
mod registry;
mod report;
mod text;

pub use histogram::{BOUNDS_US, Durations, Histogram, seconds};
pub use history::History;
pub use metric::{Group, Kind, Metric};
pub use registry::{OTHER, Registry, SERIES_MAX, Series, TOOL_ERROR};
pub use report::{Report, SINCE_START, Span};
pub use text::Format;

use registry::own_shard;
