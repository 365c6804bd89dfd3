//! From arguments to exit code: parse, run, print, report errors.

use std::fmt::Display;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};

use super::args::{
    BudgetCommand, Cli, Command, ConfigCommand, LimitsCommand, QuotaCommand, ToolsCommand, UpstreamCommand,
};
use super::error::CliError;
use super::start;
use super::{access, admin, budget, doctor, init, limits, paint, quota, show, status, upstreams};
use crate::node::Launch;

/// Runs the program: `start` calls `run_node` once the configuration is checked.
pub fn run<E: Display>(run_node: impl FnOnce(Launch) -> Result<(), E>) -> ExitCode {
    let cli = Cli::parse();
    let said = match &cli.command {
        Command::Start(args) => start::start(args, run_node),
        Command::Init(args) => init::init(args),
        Command::Config { command: ConfigCommand::Check(args), config } => show::check(args, config),
        Command::Config { command: ConfigCommand::Show(args), config } => show::show(args, config),
        Command::Doctor(args) => doctor::doctor(args),
        Command::Completions { shell } => Ok(completions(*shell)),
        other => call_node(other),
    };
    match said.and_then(|text| paint::print(&text)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            paint::print_error(&error.to_string());
            ExitCode::from(error.exit_code())
        }
    }
}

/// Reports a failure outside of user commands, and returns its exit code.
#[must_use]
pub fn fail(reason: &str) -> ExitCode {
    paint::print_error(reason);
    ExitCode::FAILURE
}

/// Commands that talk to a node: they wait for one thing at a time, so one thread does.
fn call_node(command: &Command) -> Result<String, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| CliError::System { what: "start the event loop", source })?;
    runtime.block_on(async {
        match command {
            Command::Status(args) => status::status(args).await,
            Command::Members(args) => status::members(args).await,
            Command::Drain(args) => admin::drain(args).await,
            Command::Undrain(args) => admin::undrain(args).await,
            Command::Remove(args) => admin::remove(args).await,
            Command::TransferLeader(args) => admin::transfer(args).await,
            Command::Reload(args) => admin::reload(args).await,
            Command::Quota(QuotaCommand::Show(args)) => quota::show(args).await,
            Command::Quota(QuotaCommand::Set(args)) => quota::set(args).await,
            Command::Budget(BudgetCommand::Show(args)) => budget::show(args).await,
            Command::Budget(BudgetCommand::Set(args)) => budget::set(args).await,
            Command::Budget(BudgetCommand::Remove(args)) => budget::remove(args).await,
            Command::Key(command) => access::key(command).await,
            Command::Access(command) => access::access(command).await,
            Command::Limits(LimitsCommand::Show(args)) => limits::show(args).await,
            Command::Limits(LimitsCommand::Unblock(args)) => limits::unblock(args).await,
            Command::Healthcheck(args) => status::healthcheck(args).await,
            Command::Upstream(UpstreamCommand::List(args)) => upstreams::list(args).await,
            Command::Tools(ToolsCommand::List(args)) => upstreams::tools(args).await,
            Command::Upstream(UpstreamCommand::Test(args)) => upstreams::test(args).await,
            other => unreachable!("{other:?} asks no node"),
        }
    })
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut out = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "erlmcp-node", &mut out);
    String::from_utf8_lossy(&out).into_owned()
}
