//! One MCP server to every client, however many machines stand behind it: the node as a library.
//!
//! Each group below is a layer, the highest first. A folder imports only from later groups, which
//! `tests/tidy` checks. `docs/internals/architecture.md` shows the path of a request through them.
#![warn(clippy::expect_used)]

pub mod cli;

pub mod node;

pub mod cluster;

pub mod access;
pub mod admin;
pub mod transport;

pub mod pipeline;

pub mod net;
pub mod router;
pub mod upstream;

pub mod admission;
pub mod monitor;
pub mod session;

pub mod api;
pub mod mcp;

pub mod memory;

pub mod auth;

pub mod config;
pub mod telemetry;

pub mod util;
