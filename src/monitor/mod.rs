//! Counters of this node: connections, messages, latencies.
//!
//! Recording is on the path of every message: a few relaxed atomic adds in a shard of the thread, never a
//! lock, never an allocation.

mod cluster;
mod recorder;

pub use cluster::{Capacity, ClusterMetrics, Contact, LastMessage, MetricsMessage};
pub use recorder::{NewTransport, OpenConnection, Recorder};
