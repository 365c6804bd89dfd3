//! The command line of `erlmcp-node`.
//!
//! Commands return their text and `run` prints it: only this folder writes to standard output. Commands that
//! ask a running node use HTTP like any client; none of them opens a store.

mod access;
mod admin;
mod args;
mod budget;
mod client;
mod doctor;
mod ensure;
mod error;
mod first_process;
mod http;
mod init;
mod limits;
mod paint;
mod private;
mod quota;
mod run;
mod settings;
mod show;
mod start;
mod status;
mod upstreams;

pub use error::CliError;
pub use first_process::{is_first_process, run_as_child};
pub use run::{fail, run};
