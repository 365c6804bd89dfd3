//! Upstreams as real processes and real HTTP servers, seen through `Provider` only.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests"
)]

/// The allocator of the node, so that its costs are counted.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

mod bridge;
#[path = "../common/clock.rs"]
mod clock;
mod fake_http;
mod field;
mod http;
mod isolation;
mod launcher;
mod lies;
#[path = "../common/loopback.rs"]
mod loopback;
mod once;
#[path = "../common/open_files.rs"]
mod open_files;
mod quirky;
mod responses;
mod rules;
mod shares;
mod stdio;
mod support;
mod tasks;
mod unowned;
