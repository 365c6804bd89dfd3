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

mod answers;
mod bridge;
mod fake_http;
mod field;
mod http;
mod isolation;
mod launcher;
mod lies;
mod once;
mod quirky;
mod shares;
mod stdio;
mod support;
mod tasks;
mod unowned;
