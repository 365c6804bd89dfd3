//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::report::Expectation;
use crate::script::{Revision, Workload};
use crate::target::Target;

/// Load generator for MCP servers
#[derive(Parser)]
#[command(version, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) task: Task,
}

#[derive(Subcommand)]
pub(crate) enum Task {
    /// Send requests and report rate, latency and errors
    #[command(after_help = "Examples:\n  \
        erlmcp-load run http://127.0.0.1:8080 --connections 100 --rate 5000\n  \
        erlmcp-load run tcp://127.0.0.1:9101 --connections 1000 --closed --expect 'p99<50ms'\n\n\
        Exit codes: 1 an expectation was not met, 2 wrong command line, 3 the load could not be produced.")]
    Run(RunArgs),
    /// Open connections at a steady rate until one is refused
    #[command(after_help = "Example: erlmcp-load ramp tcp://127.0.0.1:9101 --connections 30000")]
    Ramp(RampArgs),
    /// Hold many connections that send little, and report each that is lost
    #[command(after_help = "Example: erlmcp-load hold tcp://127.0.0.1:9101 tcp://127.0.0.1:9102 \
        --connections 20000 --expect lost=0")]
    Hold(HoldArgs),
    /// Print the metrics that the nodes of a cluster report
    #[command(after_help = "Example: erlmcp-load stats 127.0.0.1:8080 127.0.0.1:8081")]
    Stats(StatsArgs),
    /// Serve the same requests with the least possible work, to compare a server with it
    #[command(after_help = "Examples:\n  \
        erlmcp-load floor tcp --listen 127.0.0.1:7000\n  \
        erlmcp-load floor proxy --to 127.0.0.1:8080")]
    Floor(FloorArgs),
    /// Turn the runs of a benchmark into a page, and judge them
    #[command(hide = true)]
    Report(ReportArgs),
    /// One process of a run
    #[command(hide = true)]
    Worker,
}

/// Servers and requests of a run.
#[derive(Args)]
pub(crate) struct LoadArgs {
    /// Servers, or nodes of one; the scheme names the transport: http, tcp, ws, or sse for HTTP with SSE.
    /// With TLS: https, tls, wss, sses; name a private CA in SSL_CERT_FILE
    #[arg(required = true, value_name = "SCHEME://HOST:PORT")]
    pub(crate) targets: Vec<Target>,
    /// Share of each server in the connections, for example 7,3; even by default
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = positive)]
    pub(crate) weights: Vec<u32>,
    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = positive)]
    pub(crate) connections: u32,
    /// New connections per second; by default 1000 for `ramp`, otherwise as many as possible
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) connect_rate: Option<u32>,
    /// Request to send
    #[arg(long, value_enum, default_value_t = Method::Call)]
    pub(crate) method: Method,
    /// Tool to call
    #[arg(long, value_name = "TOOL", default_value = "echo")]
    pub(crate) call: String,
    /// Arguments of the tool. Without them it gets {"text": ...} and must return the text
    #[arg(long, value_name = "JSON")]
    pub(crate) arguments: Option<Value>,
    /// Bytes of that text
    #[arg(long, value_name = "BYTES", default_value_t = 16, conflicts_with = "arguments")]
    pub(crate) payload: usize,
    /// Revision of the protocol
    #[arg(long, value_enum, default_value_t = Revision::Modern)]
    pub(crate) era: Revision,
    /// Header of each request by HTTP, for example 'Authorization: Bearer abc'; may be repeated
    #[arg(long, value_name = "NAME: VALUE")]
    pub(crate) header: Vec<String>,
    /// Process of a server on this machine, to report its CPU time and memory; may be repeated
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Vec<u32>,
    /// Fail unless this holds, for example 'p99<50ms', 'lost=0' or 'rate>10000'; may be repeated
    #[arg(long, value_name = "EXPECTATION")]
    pub(crate) expect: Vec<Expectation>,
    /// Allow targets on other machines. Ask their owners first
    #[arg(long)]
    pub(crate) allow_remote: bool,
    /// Print the report as JSON
    #[arg(long, conflicts_with = "csv")]
    pub(crate) json: bool,
    /// Print a line of CSV for each second instead of the report
    #[arg(long)]
    pub(crate) csv: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Method {
    /// tools/call
    Call,
    /// tools/list
    List,
    /// ping, which only the revision 2025-11-25 has
    Ping,
}

#[derive(Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Seconds of the measurement
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) duration: u64,
    /// Requests per second of all connections together. A latency counts from the moment at which the request
    /// was due, sent or not
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = positive)]
    pub(crate) rate: u32,
    /// Send the next request of a connection after its response, to find the highest rate
    #[arg(long, conflicts_with = "rate")]
    pub(crate) closed: bool,
}

#[derive(Args)]
pub(crate) struct RampArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Go on after a refusal, and count them
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Args)]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    /// Seconds to hold them
    #[arg(long, value_name = "S", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) duration: u64,
    /// Seconds between two requests of a connection
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = positive)]
    pub(crate) interval: u32,
    /// Connect clients that are lost again, to the next server if there are several
    #[arg(long)]
    pub(crate) reconnect: bool,
}

#[derive(Args)]
pub(crate) struct StatsArgs {
    /// Nodes of the cluster
    #[arg(required = true, value_name = "HOST:PORT")]
    pub(crate) nodes: Vec<Target>,
}

#[derive(Args)]
pub(crate) struct ReportArgs {
    /// File of scripts/run-cluster-benchmark.sh with a run in each line
    pub(crate) runs: PathBuf,
    /// Path of the results without .json, .csv and .html
    #[arg(long, value_name = "PATH")]
    pub(crate) out: PathBuf,
    /// Results of an earlier run (.json)
    #[arg(long, value_name = "OLD.json")]
    pub(crate) compare: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FloorTransport {
    Http,
    Tcp,
    /// Send each request by HTTP to the server that --to names
    Proxy,
}

#[derive(Args)]
pub(crate) struct FloorArgs {
    #[arg(value_enum)]
    pub(crate) transport: FloorTransport,
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub(crate) listen: SocketAddr,
    /// Server behind the proxy
    #[arg(long, value_name = "HOST:PORT", required_if_eq("transport", "proxy"))]
    pub(crate) to: Option<SocketAddr>,
    /// Serve TLS with this certificate, in PEM format
    #[arg(long, value_name = "FILE", requires = "key_file", conflicts_with = "to")]
    pub(crate) cert_file: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
}

fn positive(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|number| *number > 0).ok_or_else(|| "it must be a number from 1".to_owned())
}

impl LoadArgs {
    /// The request that is sent again and again.
    ///
    /// # Errors
    /// Options that contradict each other.
    pub(crate) fn workload(&self) -> Result<Workload> {
        let text =
            (self.method == Method::Call && self.arguments.is_none()).then(|| "x".repeat(self.payload));
        let (method, params) = match self.method {
            Method::Call => {
                let arguments = self.arguments.clone().unwrap_or_else(|| json!({ "text": text }));
                ("tools/call", json!({ "name": self.call, "arguments": arguments }))
            }
            Method::List => ("tools/list", json!({})),
            Method::Ping => ("ping", json!({})),
        };
        if self.method == Method::Ping && self.era == Revision::Modern {
            bail!("the revision 2026-07-28 has no ping; add --era 2025-11-25");
        }
        let mut headers = String::new();
        for header in &self.header {
            let (name, value) = header.split_once(':').context("a header looks like 'NAME: VALUE'")?;
            ensure!(!header.contains(['\r', '\n']), "a header is one line");
            headers += &format!("{}: {}\r\n", name.trim(), value.trim());
        }
        Ok(Workload { revision: self.era, method: method.to_owned(), params, text, headers })
    }
}
