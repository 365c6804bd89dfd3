//! Arguments and help texts of the command line, each command with an example.
//!
//! The work of a command is in the file of its name. A flag that sets a configuration key names that key in
//! its help and is checked like a value from a file.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::api::{Rate, TIME_UNITS};
use crate::config::NODE_ID_MAX;

const EXIT_CODES: &str = "Exit codes: 0 done; 1 failed; 2 wrong usage; \
78 refused to open a client port beyond this machine without TLS and API keys.";

/// A cluster of nodes that acts as one MCP server.
#[derive(Debug, Parser)]
#[command(name = "erlmcp-node", version, after_help = EXIT_CODES, propagate_version = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Command,
}

/// Command to carry out
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Create a node's data directory, cluster secret and admin token. Safe to repeat
    #[command(after_help = "Example: erlmcp-node init --id 1\n\
        On another machine: copy the cluster secret there first, then run\n  \
        erlmcp-node init --id 2 --join 10.0.0.1:9201")]
    Init(InitArgs),
    /// Run a node in the foreground
    #[command(after_help = "Example: erlmcp-node start --id 1\n\
        In a container: erlmcp-node start --init --id 1 --data-dir /data\n\
        SIGTERM or Ctrl-C lets calls in flight finish, then stops. A second signal stops at once.\n\n\
        Exit codes: 0 stopped by a signal; 1 failed; 2 wrong usage; 78 refused to open a client port beyond \
        this machine without TLS and API keys.")]
    Start(StartArgs),
    /// Show the state of the cluster
    #[command(after_help = "Example: erlmcp-node status --watch\n\
        Example: erlmcp-node status --wait 120\n\
        Exit codes: 0 a node responded, and with --wait all nodes report a healthy cluster; 1 otherwise.")]
    Status(StatusArgs),
    /// List the nodes of the cluster
    #[command(after_help = "Example: erlmcp-node members --json")]
    Members(ClientArgs),
    /// Take a node out of service: its sessions move to other nodes, and it refuses new clients
    #[command(after_help = "Example: erlmcp-node drain --id 2 --wait\n\
        Running calls end where they run. Sessions on WebSocket, TCP and HTTP with SSE stay until their \
        connections close.")]
    Drain(DrainArgs),
    /// Put a drained node back into service
    #[command(after_help = "Example: erlmcp-node undrain --id 2")]
    Undrain(TargetArgs),
    /// Remove a node from the cluster
    #[command(after_help = "Example: erlmcp-node remove --id 3\n\
        Drain the node first. If it is lost, use --dead --now: the other nodes then get the connections that \
        were reserved for it.\n\
        With --dead --now you confirm that the node does not run and will never start again with its data. \
        If it does, the cluster admits more connections than its limit: look at the machine first, or cut \
        its power.")]
    Remove(RemoveArgs),
    /// Make another node the leader
    #[command(after_help = "Example: erlmcp-node transfer-leader --to 2")]
    TransferLeader(TransferArgs),
    /// Show or set the cluster's connection limit
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Add, list or remove the API keys of clients
    #[command(subcommand)]
    Key(KeyCommand),
    /// Apply, show or explain the roles, which say who may use what
    #[command(subcommand)]
    Access(AccessCommand),
    /// Show or set a rate over all nodes: for an upstream, an API key, or all messages
    #[command(subcommand)]
    Budget(BudgetCommand),
    /// Show or unblock addresses that a node refuses because they send too much
    #[command(subcommand)]
    Limits(LimitsCommand),
    /// List or test the MCP servers behind a node
    #[command(subcommand)]
    Upstream(UpstreamCommand),
    /// List the tools of the upstreams
    #[command(subcommand)]
    Tools(ToolsCommand),
    /// Make running nodes apply new upstreams, secret files, rate limits and the log level
    #[command(after_help = "Example: erlmcp-node reload\n\
        Without --url it reloads every node of this machine that runs. SIGHUP does the same for one node.\n\
        A configuration with an error changes nothing.")]
    Reload(ReloadArgs),
    /// Check or show the configuration
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Check this machine: limits, disk, ports, and how to fix what is too low
    #[command(after_help = "Example: erlmcp-node doctor --json\n\
        Exit codes: 0 a node can run here, perhaps with warnings; 1 it cannot.")]
    Doctor(DoctorArgs),
    /// Exit with code 0 if a node is ready. For container health checks
    #[command(after_help = "Example: erlmcp-node healthcheck --id 1")]
    Healthcheck(HealthcheckArgs),
    /// Print a completion script for your shell
    #[command(after_help = "Example: erlmcp-node completions bash > \
        ~/.local/share/bash-completion/completions/erlmcp-node")]
    Completions {
        /// Name of the shell
        shell: Shell,
    },
}

/// Sources of the configuration.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct ConfigArgs {
    /// Configuration file, or a directory with cluster.toml and runtime.toml. Can be repeated: later files
    /// override earlier ones [default: config/ in the working directory, if it exists]
    #[arg(long = "config", value_name = "PATH", env = "ERLMCP_CONFIG", value_delimiter = ':', global = true)]
    pub(super) config: Vec<PathBuf>,
    /// Directory for the state of the nodes [key cluster.data_dir]
    #[arg(long, value_name = "DIR", global = true)]
    pub(super) data_dir: Option<PathBuf>,
    /// Set a configuration key, for example --set connections.per_node=5000. Can be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_and_value, global = true)]
    pub(super) set: Vec<(String, String)>,
}

#[derive(Args, Debug)]
pub(super) struct InitArgs {
    /// Number of the node. It cannot be changed later
    #[arg(long, value_name = "N", env = "ERLMCP_NODE_ID", value_parser = node_id)]
    pub(super) id: u64,
    /// Peer address of any running node of the cluster. Not needed if the configuration lists the nodes
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(super) join: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

#[derive(Args, Debug)]
pub(super) struct StartArgs {
    /// Number of the node
    #[arg(long, value_name = "N", env = "ERLMCP_NODE_ID", value_parser = node_id)]
    pub(super) id: u64,
    /// Peer address of any running node of the cluster, for this start only
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(super) join: Option<String>,
    /// Run init first if the data directory is empty. For containers. It creates a new cluster secret only if
    /// the configuration names no other nodes and --join is not given
    #[arg(long)]
    pub(super) init: bool,
    /// Allow client ports that other machines can reach. There is no authentication yet
    /// [key connections.insecure]
    #[arg(long)]
    pub(super) insecure: bool,
    /// Log level: error, warn, info, debug or trace [key telemetry.log]
    #[arg(long, value_name = "LEVEL")]
    pub(super) log: Option<String>,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

/// The node that a command asks.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct ClientArgs {
    /// URL of the node to ask, http:// or https:// [default: the first node of the configuration that
    /// responds]
    #[arg(long, value_name = "URL", env = "ERLMCP_URL")]
    pub(super) url: Option<String>,
    /// File with the admin token, for a node of another machine that requires access
    #[arg(long, value_name = "FILE", requires = "url")]
    pub(super) token_file: Option<PathBuf>,
    /// Number of the node to ask
    #[arg(long, value_name = "N", conflicts_with = "url", value_parser = node_id)]
    pub(super) id: Option<u64>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

#[derive(Args, Debug)]
pub(super) struct StatusArgs {
    /// Refresh every second until Ctrl-C
    #[arg(long)]
    pub(super) watch: bool,
    /// Wait until every node reports a healthy cluster, and is ready or drained [default: 60]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60")]
    #[arg(conflicts_with = "watch")]
    pub(super) wait: Option<u32>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// The node that carries out an operator's command, and the token for it.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct AdminArgs {
    /// URL of the node to ask, http:// or https:// [default: the first node of this machine that responds]
    #[arg(long, value_name = "URL", env = "ERLMCP_URL")]
    pub(super) url: Option<String>,
    /// File with the admin token of a node of another machine
    #[arg(long, value_name = "FILE", requires = "url")]
    pub(super) token_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

#[derive(Args, Debug)]
pub(super) struct TargetArgs {
    /// Number of the node
    #[arg(long, value_name = "N", value_parser = node_id)]
    pub(super) id: u64,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct DrainArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Wait until the node has no sessions and no calls [default: 600]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "600")]
    pub(super) wait: Option<u32>,
}

#[derive(Args, Debug)]
pub(super) struct RemoveArgs {
    /// Number of the node
    #[arg(long, value_name = "N", value_parser = node_id)]
    pub(super) id: u64,
    /// Confirm that the node is lost: it will never start again with its data
    #[arg(long)]
    pub(super) dead: bool,
    /// Confirm that the node does not run now, so that its connections are free at once
    #[arg(long, requires = "dead")]
    pub(super) now: bool,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct ReloadArgs {
    /// Only show what would change
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct TransferArgs {
    /// Number of the next leader [default: the cluster chooses]
    #[arg(long, value_name = "N", value_parser = node_id)]
    pub(super) to: Option<u64>,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Make a key and print it. The cluster keeps only its hash, so it cannot be shown again
    #[command(after_help = "Example: erlmcp-node key add ci --expires 90d")]
    Add {
        /// Name of the key: letters, digits, '.', '_', '-' or '@'. Roles and budgets call it key:NAME
        name: String,
        /// Time until it expires, in seconds (s), minutes (m), hours (h) or days (d) [default: never]
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        expires: Option<u64>,
        #[command(flatten)]
        operate: AdminArgs,
    },
    /// List the names and times of the keys
    #[command(after_help = "Example: erlmcp-node key list --json")]
    List(AdminArgs),
    /// Remove a key. Its sessions and streams end on every node
    #[command(after_help = "Example: erlmcp-node key remove ci")]
    Remove {
        /// Name of the key
        name: String,
        #[command(flatten)]
        operate: AdminArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum AccessCommand {
    /// Replace the roles of the cluster, and show who gains and loses what
    #[command(after_help = "Example: erlmcp-node access apply access.toml --dry-run\n\
        After the first file, nothing is allowed without a rule. A small file:\n\n  \
        [[role]]\n  name = \"dev\"\n  members = [\"key:ci\"]\n  \
        allow = [{ upstream = \"github\", tools = [\"*\"], read_only = true }]")]
    Apply {
        /// The roles and endpoints, in TOML
        file: PathBuf,
        /// Only show what would change
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        operate: AdminArgs,
    },
    /// Print the roles file that is in effect
    #[command(after_help = "Example: erlmcp-node access show > access.toml")]
    Show(AdminArgs),
    /// Name the rule that decides whether a client may use a tool, prompt or resource
    #[command(after_help = "Example: erlmcp-node access explain key:ci github__create_issue")]
    Explain {
        /// key:NAME, or anonymous
        principal: String,
        /// The tool, prompt or resource, as clients see it
        name: String,
        /// Decide for the endpoint /mcp/NAME
        #[arg(long, value_name = "NAME")]
        endpoint: Option<String>,
        #[command(flatten)]
        operate: AdminArgs,
    },
}

/// A time such as `90d`, in seconds.
fn seconds(text: &str) -> Result<u64, String> {
    let of_unit = |(unit, unit_s): (&str, u32)| {
        Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * u64::from(unit_s))
    };
    let time_s = TIME_UNITS.into_iter().find_map(of_unit).filter(|time_s| *time_s > 0);
    time_s.ok_or_else(|| "it must be a time such as 90d, 12h, 30m or 60s".to_owned())
}

#[derive(Debug, Subcommand)]
pub(super) enum BudgetCommand {
    /// Show the budgets, their use, and the share of each node
    #[command(after_help = "Example: erlmcp-node budget show --json")]
    Show(ClientArgs),
    /// Limit the requests to an upstream, the messages of an API key, or all messages, over all nodes together
    #[command(after_help = "Example: erlmcp-node budget set github --rate 5000/h --burst 100\n\
        Example: erlmcp-node budget set key:ci --rate 100/s\n\
        Example: erlmcp-node budget set cluster --rate 20000/s\n\
        A budget is divided among the nodes by demand, so one node can use nearly all of it.\n\
        Further requests get an error with the time until the next one is allowed.\n\
        The budget is kept when nodes restart.")]
    Set(SetBudgetArgs),
    /// Remove a budget
    #[command(after_help = "Example: erlmcp-node budget remove github")]
    Remove(RemoveBudgetArgs),
}

#[derive(Args, Debug)]
pub(super) struct SetBudgetArgs {
    /// Name of an upstream, key:NAME for an API key, or "cluster" for all messages of clients
    #[arg(value_name = "NAME")]
    pub(super) name: String,
    /// Requests per second (s), minute (m), hour (h) or day (d), for example 5000/h
    #[arg(long, value_name = "N/UNIT")]
    pub(super) rate: Rate,
    /// Burst: requests allowed at once [default: a tenth of the number in --rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) burst: Option<u32>,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct RemoveBudgetArgs {
    /// Name of an upstream, key:NAME for an API key, or "cluster" for all messages of clients
    #[arg(value_name = "NAME")]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum LimitsCommand {
    /// Show the blocked addresses, and the ten that were refused most
    #[command(after_help = "Example: erlmcp-node limits show --id 2\n\
        Each node has its own list. It is empty if limits.enabled is false.")]
    Show(ClientArgs),
    /// Serve a blocked address again
    #[command(after_help = "Example: erlmcp-node limits unblock 203.0.113.7 --url http://localhost:8081")]
    Unblock(UnblockArgs),
}

#[derive(Args, Debug)]
pub(super) struct UnblockArgs {
    /// The address, as `limits show` prints it
    #[arg(value_name = "ADDRESS")]
    pub(super) address: IpAddr,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum QuotaCommand {
    /// Show the limit and how it is divided among the nodes
    #[command(after_help = "Example: erlmcp-node quota show --verbose")]
    Show(ShowQuotaArgs),
    /// Change the limit or how long nodes keep their share of it. Open connections stay open
    #[command(after_help = "Example: erlmcp-node quota set --connections 50000\n\
        If more connections are open than the new limit allows, none is closed: nodes refuse new ones until \
        enough have ended.\n\
        A node that has lost contact with the cluster goes on serving its guaranteed share of the limit. It \
        closes further connections when its lease ends.\n\
        The guaranteed share of a lost node stays reserved until: erlmcp-node remove --id N --dead --now")]
    Set(SetQuotaArgs),
}

#[derive(Args, Debug)]
pub(super) struct ShowQuotaArgs {
    /// Also show the guaranteed share, the demand and the lease of each node
    #[arg(long, short)]
    pub(super) verbose: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Args, Debug)]
#[group(id = "limit", required = true, multiple = true)]
#[group(args = ["connections", "lease_ms", "guaranteed_percent"])]
pub(super) struct SetQuotaArgs {
    /// Connection limit of the whole cluster, 1 to 1000000000
    #[arg(long, value_name = "N")]
    pub(super) connections: Option<u64>,
    /// How long a node without contact to the cluster may serve more than its guaranteed share: 3000 to
    /// 3600000 ms
    #[arg(long, value_name = "MS")]
    pub(super) lease_ms: Option<u64>,
    /// Guaranteed share of a node, in percent of its even share of the limit: 0 to 6400
    #[arg(long, value_name = "PERCENT")]
    pub(super) guaranteed_percent: Option<u64>,
    #[command(flatten)]
    pub(super) operate: AdminArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum UpstreamCommand {
    /// List the upstreams of a node: state, tools, and the cause of a failure
    #[command(after_help = "Example: erlmcp-node upstream list --url http://localhost:8081")]
    List(AdminArgs),
    /// Start or connect an upstream as a node would, and print each step. Needs no running node
    #[command(after_help = "Example: erlmcp-node upstream test time\n\
        Exit codes: 0 it works; 1 it does not. It ends within 10 s for each upstream.")]
    Test(TestUpstreamArgs),
}

#[derive(Subcommand, Debug)]
pub(super) enum ToolsCommand {
    /// List each tool with its upstream, and whether it is hidden from clients and why
    #[command(after_help = "Example: erlmcp-node tools list --json")]
    List(AdminArgs),
}

#[derive(Args, Debug)]
pub(super) struct TestUpstreamArgs {
    /// Name of the upstream in the configuration
    #[arg(required_unless_present = "all")]
    pub(super) name: Option<String>,
    /// Test all upstreams
    #[arg(long, conflicts_with = "name")]
    pub(super) all: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Check the configuration and list every error
    #[command(after_help = "Example: erlmcp-node config check --config config/")]
    Check(ShowArgs),
    /// Show every key with its value, unit and source
    #[command(after_help = "Example: erlmcp-node config show raft --id 2\n\
        Print a commented file with all defaults: erlmcp-node config show --defaults")]
    Show(ShowArgs),
}

#[derive(Args, Debug)]
pub(super) struct ShowArgs {
    /// Show only keys that begin with this text, for example raft or http.header
    pub(super) prefix: Option<String>,
    /// Number of the node for which the values are shown
    #[arg(long, value_name = "N", env = "ERLMCP_NODE_ID", default_value = "1", value_parser = node_id)]
    pub(super) id: u64,
    /// Print the defaults as a commented configuration file
    #[arg(long)]
    pub(super) defaults: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args, Debug)]
pub(super) struct DoctorArgs {
    /// Number of the node whose directory and ports are checked
    #[arg(long, value_name = "N", env = "ERLMCP_NODE_ID", default_value = "1", value_parser = node_id)]
    pub(super) id: u64,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

#[derive(Args, Debug)]
pub(super) struct HealthcheckArgs {
    /// URL of the node to ask, http:// or https://
    #[arg(long, value_name = "URL", env = "ERLMCP_URL")]
    pub(super) url: Option<String>,
    /// Number of the node to ask
    #[arg(long, value_name = "N", env = "ERLMCP_NODE_ID", default_value = "1", value_parser = node_id)]
    pub(super) id: u64,
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

fn node_id(text: &str) -> Result<u64, String> {
    let id = text.parse().ok().filter(|id| (1..=NODE_ID_MAX).contains(id));
    id.ok_or_else(|| format!("it must be a whole number between 1 and {NODE_ID_MAX}"))
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    Ok((key.trim().to_string(), value.to_string()))
}

fn host_and_port(text: &str) -> Result<String, String> {
    let port =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
    match port {
        Some(1u16..) => Ok(text.to_string()),
        _ => Err("it must be HOST:PORT such as 10.0.0.1:9201".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_an_example() {
        fn check(command: &clap::Command) {
            for sub in command.get_subcommands() {
                if sub.has_subcommands() {
                    check(sub);
                } else {
                    let help = sub.get_after_help().map(ToString::to_string).unwrap_or_default();
                    assert!(help.contains("Example: erlmcp-node"), "{} has no example", sub.get_name());
                }
            }
        }
        check(&Cli::command());
    }

    #[test]
    fn the_commands_of_the_guide_parse() {
        for line in [
            "erlmcp-node init --id 1",
            "erlmcp-node init --id 2 --join 10.0.0.1:9201",
            "erlmcp-node start --id 1 --insecure --set raft.heartbeat_ms=50 --config a --config b",
            "erlmcp-node start --init --id 1 --join 10.0.0.1:9201",
            "erlmcp-node status --json --watch",
            "erlmcp-node members --id 3",
            "erlmcp-node drain --id 2",
            "erlmcp-node undrain --id 2 --url http://a --token-file t",
            "erlmcp-node transfer-leader",
            "erlmcp-node transfer-leader --to 2",
            "erlmcp-node remove --id 3 --dead",
            "erlmcp-node remove --id 3 --dead --now",
            "erlmcp-node quota show --id 2 --json",
            "erlmcp-node quota set --connections 5000",
            "erlmcp-node quota set --guaranteed-percent 50 --url http://a --token-file t",
            "erlmcp-node quota set --connections 5000 --lease-ms 3000 --json",
            "erlmcp-node limits show --id 2 --json",
            "erlmcp-node budget show",
            "erlmcp-node budget set github --rate 5000/h --burst 100 --url http://a --token-file t",
            "erlmcp-node budget remove github",
            "erlmcp-node limits unblock 203.0.113.7 --url http://a --token-file t",
            "erlmcp-node config check",
            "erlmcp-node config --config a check",
            "erlmcp-node config check --config a --set b=c",
            "erlmcp-node config show raft --json",
            "erlmcp-node doctor --json",
            "erlmcp-node healthcheck",
            "erlmcp-node completions zsh",
        ] {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn wrong_usage_is_exit_code_2() {
        for line in [
            "erlmcp-node",
            "erlmcp-node start",
            "erlmcp-node start --id 0",
            "erlmcp-node start --id one",
            "erlmcp-node init --id 2 --join nowhere",
            "erlmcp-node init --id 2 --join host:0",
            "erlmcp-node drain",
            "erlmcp-node remove --id 3 --now",
            "erlmcp-node quota",
            "erlmcp-node quota set",
            "erlmcp-node quota set --connections many",
            "erlmcp-node quota set --lease-ms forever",
            "erlmcp-node limits unblock everybody",
            "erlmcp-node budget set github --rate many",
            "erlmcp-node start --id 1 --set novalue",
            "erlmcp-node frobnicate",
        ] {
            assert_eq!(parse(line).unwrap_err().exit_code(), 2, "{line}");
        }
        assert_eq!(parse("erlmcp-node --help").unwrap_err().kind(), ErrorKind::DisplayHelp);
    }

    #[test]
    fn a_set_flag_is_split_at_the_first_equals_sign() {
        assert_eq!(key_and_value("a.b=c=d"), Ok(("a.b".to_string(), "c=d".to_string())));
    }
}
