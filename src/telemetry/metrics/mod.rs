//! The figures of a node: declared once, counted without a lock, read by everything that reports them.
//!
//! The register is a value that is handed in, not a global: several nodes can run in one process.

mod figure;
mod histogram;
mod history;
mod register;
mod report;
mod text;

pub use figure::{Figure, Group, Kind};
pub use histogram::{BOUNDS_US, Durations, Histogram, seconds};
pub use history::History;
pub use register::{OTHER, Register, SERIES_MAX, Series, TOOL_ERROR};
pub use report::{Report, SINCE_START, Span};
pub use text::Format;

use register::own_shard;
