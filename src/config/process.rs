//! Sections `telemetry`, `monitor`, `admin` and `runtime`: the process and its operators.

use serde::Deserialize;

use super::address::Listen;
use super::key::{Kind, section};

section! {
    /// Logs and traces.
    Telemetry: Default = "telemetry";

    /// Log level: error, warn, info, debug or trace. Or levels by module, for example
    /// "info,erlmcp_raft=debug". Also ERLMCP_LOG.
    log: String = "info", Kind::Text { empty: false };
    /// Format of log lines on standard error.
    format: Format = "text", Kind::OneOf(&["text", "json"]);
    /// Address of an OpenTelemetry collector that gets traces by OTLP over HTTP. "" means none. While no
    /// collector listens there, the node makes no traces.
    otlp_endpoint: String = "http://localhost:4318", Kind::Text { empty: true };
    /// File with a private CA certificate (PEM), if the collector uses https with one.
    otlp_ca_file: String = "", Kind::Text { empty: true };
    /// Fraction of the requests that are traced. Clients that send trace context decide for themselves.
    trace_sample_ratio: f64 = 0.1, Kind::Ratio;
    /// Limit on the requests that are traced per second, even if clients request more traces.
    spans_per_second_max: u32 = 1000, 1..=1_000_000, "requests";
}

section! {
    /// Metrics that the nodes exchange.
    Monitor: Default = "monitor";

    /// Interval at which a node sends its metrics to the others. After three missed intervals, status shows
    /// the node as "unreachable".
    sync_interval_ms: u64 = 1000, 100..=60_000, "milliseconds";
}

section! {
    /// Access of operators.
    Admin: Default = "admin";

    /// Address for health checks and operators. It responds even when clients use all connections. "auto" is
    /// 127.0.0.1 with the port from port_base, "off" opens no port. Commands on the same machine use
    /// admin.sock in the data directory instead. Addresses that other machines can reach need
    /// access.mode = "required", or connections.insecure.
    listen: Listen = "auto", Kind::Listen;
    /// File with the token for operator commands, mode 0600. "auto" is admin.token in the node's data
    /// directory, which init derives from the cluster secret, so it is the same on all nodes.
    token_file: String = "auto", Kind::Text { empty: false };
    /// Offer the node's own tools (echo, cluster_status, cluster_members, cluster_quota) to clients also if
    /// there are upstreams.
    tools: bool = false, Kind::Bool;
}

section! {
    /// Threads and files.
    Runtime: Default = "runtime";

    /// Threads that serve clients. 0 means one for each core.
    worker_threads: usize = 0, 0..=1024, "threads";
    /// Pin each worker thread to one of the CPUs that the process may use, round robin. Other threads and
    /// upstream processes are not pinned. Give each node on a machine its own CPUs, for example with taskset.
    cpu_binding: bool = false, Kind::Bool;
    /// Limit on open files that the node sets for itself at its start. 0 means as many as the system allows.
    open_files: u64 = 0, 0..=1_073_741_816, "files";
    /// Connections that may wait to be accepted. The system limits this to net.core.somaxconn.
    backlog: u32 = 2048, 1..=65_535, "connections";
}

/// The form of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// For people.
    Text,
    /// For machines.
    Json,
}
