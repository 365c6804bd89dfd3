//! `erlmcp-load`: how many requests per second an MCP server takes, how fast it responds, and at what cost.
//!
//! It uses no code of the node, so that it finds errors that a shared parser would hide.

mod args;
mod benchmark;
mod client;
mod floor;
mod floor_proxy;
mod plan;
mod process;
mod progress;
mod report;
mod run;
mod script;
mod stats;
mod target;
mod tls;
mod wire;
mod worker;

use std::process::ExitCode;

use clap::Parser as _;

use args::{Cli, Task};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let done = match Cli::parse().task {
        Task::Run(args) => run::run(&args).await,
        Task::Ramp(args) => run::ramp(&args).await,
        Task::Hold(args) => run::hold(&args).await,
        Task::Stats(args) => stats::print(&args.nodes).await.map(|()| ExitCode::SUCCESS),
        Task::Report(args) => benchmark::report(&args),
        Task::Worker => worker::work().await.map(|()| ExitCode::SUCCESS),
        Task::Floor(args) => floor::serve(&args).await.map(|()| ExitCode::SUCCESS),
    };
    done.unwrap_or_else(|error| {
        let _ = report::print_error(&format!("erlmcp-load: {error:#}\n"));
        ExitCode::from(run::FAILED)
    })
}
