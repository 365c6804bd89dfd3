//! The HTTP edge over real sockets, with a provider that does what a test asks: every status, every code,
//! every limit.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops where it fails")]
#![allow(unreachable_pub, reason = "its modules are read by one another only")]

/// The allocator of the node, so that its costs are counted.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

mod batches;
mod bounds;
#[path = "../common/clock.rs"]
mod clock;
mod draining;
mod eviction;
mod fairness;
mod fake;
mod forms;
mod full;
mod idle;
mod legacy;
mod limits;
mod modern;
#[path = "../common/open_files.rs"]
mod open_files;
mod parked;
mod phases;
mod proxies;
mod rates;
mod reading;
mod refusals;
mod server;
mod sessions;
mod stopping;
mod streams;
mod tcp;
mod transports;
mod websocket;
mod wire;
