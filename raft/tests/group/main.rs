//! Groups of whole replicas within one process, over real loopback sockets and real stores.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test stops at the first surprise"
)]

mod cluster;
mod common;
mod disk_format;
mod faults;
mod membership;
mod shares;
