//! The table of all metrics. `/metrics`, the messages between nodes, the responses under `/cluster` and
//! `docs/reference/metrics.md` are made from it.

use std::fmt::Write as _;

/// Behaviour of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows, from 0 at the start of the node. Its name in Prometheus ends with `_total`.
    Counter,
    /// A current value. The values of several nodes can be added.
    Gauge,
    /// A current value of one node; a sum over nodes has no meaning.
    State,
    /// Many durations, as a histogram.
    Duration,
}

/// Declares all metrics, by group: help text, constant, kind, label if it has one, and name.
macro_rules! metrics {
    ($($(#[doc = $about:literal])+ $group:ident {
        $($(#[doc = $help:literal])+ $metric:ident: $kind:ident $(by $label:literal)? = $name:literal;)+
    })+) => {
        /// Metrics about one subject.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Group {
            $($(#[doc = $about])+ $group,)+
        }

        impl Group {
            /// Every group, in the order of the document.
            pub const ALL: &[Group] = &[$(Group::$group),+];

            /// Its subject.
            #[must_use]
            pub fn about(self) -> &'static str {
                match self { $(Group::$group => concat!($($about),+).trim()),+ }
            }
        }

        /// A metric of the node.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Metric {
            $($($(#[doc = $help])+ $metric,)+)+
        }

        impl Metric {
            /// Every metric, in the order of its declaration.
            pub const ALL: &[Metric] = &[$($(Metric::$metric),+),+];

            /// Its name in Prometheus, without `_total`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $($(Metric::$metric => $name),+),+ }
            }

            /// Its behaviour.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self { $($(Metric::$metric => Kind::$kind),+),+ }
            }

            /// The name of its label, if there is a value for each of several things.
            #[must_use]
            pub const fn label(self) -> Option<&'static str> {
                match self { $($(Metric::$metric => first(&[$($label)?])),+),+ }
            }

            /// Its group.
            #[must_use]
            pub const fn group(self) -> Group {
                match self { $($(Metric::$metric => Group::$group),+),+ }
            }

            /// Its meaning, as one sentence without a full stop.
            #[must_use]
            pub fn help(self) -> &'static str {
                match self { $($(Metric::$metric => concat!($($help),+).trim()),+),+ }
            }
        }
    };
}

const fn first(labels: &[&'static str]) -> Option<&'static str> {
    match labels {
        [label, ..] => Some(label),
        [] => None,
    }
}

// A metric whose name ends with `_seconds` is counted in microseconds.
metrics! {
    /// Messages of clients
    Messages {
        /// Messages received from clients
        MessagesReceived: Counter = "erlmcp_messages_received";
        /// Messages that passed the access rules and the rates of tools
        MessagesAuthorized: Counter = "erlmcp_messages_authorized";
        /// Messages sent to clients
        MessagesSent: Counter = "erlmcp_messages_sent";
        /// Messages refused before they were served, by reason
        MessagesRefused: Counter by "reason" = "erlmcp_messages_refused";
        /// Requests that ended in an error, by JSON-RPC code; tool_error is a result with isError
        RequestsFailed: Counter by "error_type" = "erlmcp_requests_failed";
        /// Calls in flight; open event streams do not count
        CallsInFlight: Gauge = "erlmcp_calls_in_flight";
    }
    /// Latency of requests
    Latency {
        /// Time from a client's request to its response, by method
        RequestDuration: Duration by "mcp_method_name" = "mcp_server_operation_duration_seconds";
    }
    /// Tools
    Tools {
        /// Time that a tool takes
        ToolDuration: Duration by "gen_ai_tool_name" = "erlmcp_tool_duration_seconds";
        /// Calls of a tool that ended in an error, or in a result with isError
        ToolCallsFailed: Counter by "gen_ai_tool_name" = "erlmcp_tool_calls_failed";
    }
    /// Connections and sessions of clients
    Connections {
        /// Client connections that are open
        ConnectionsOpen: Gauge by "transport" = "erlmcp_connections_open";
        /// Client connections accepted
        ConnectionsAccepted: Counter by "transport" = "erlmcp_connections_accepted";
        /// Client connections refused, by reason
        ConnectionsRefused: Counter by "reason" = "erlmcp_connections_refused";
        /// Client connections that the node may hold now, by its share of the cluster's limit
        ConnectionsLimit: Gauge = "erlmcp_connections_limit";
        /// Client connections that all nodes together may hold
        ClusterConnectionsLimit: State = "erlmcp_cluster_connections_limit";
        /// Time until the node must have renewed its share of the limit; 0 if there is nothing to renew
        ConnectionsLimitExpires: State = "erlmcp_connections_limit_expires_seconds";
        /// End of the TLS certificate for clients and operators, since 1970; 0 without TLS
        CertificateExpiry: State = "erlmcp_tls_certificate_expiry_timestamp_seconds";
        /// Sessions of clients that are open
        SessionsOpen: Gauge = "erlmcp_sessions_open";
        /// Sessions of clients opened
        SessionsOpened: Counter = "erlmcp_sessions_opened";
        /// Sessions that were evicted
        SessionsEvicted: Counter = "erlmcp_sessions_evicted";
        /// Sessions that this node has taken over, or rebuilt after an eviction or a restart
        SessionsRebuilt: Counter = "erlmcp_sessions_rebuilt";
        /// Copies of sessions that this node holds, including those of ended sessions
        SessionCopies: Gauge = "erlmcp_session_copies";
        /// Copies of sessions that were evicted
        SessionCopiesEvicted: Counter = "erlmcp_session_copies_evicted";
        /// Sessions with changes that are not copied to another node yet
        SessionCopiesPending: Gauge = "erlmcp_session_copies_pending";
        /// Memory charged to clients, by budget: requests, responses, sessions or listeners
        ClientMemory: Gauge by "budget" = "erlmcp_client_memory_bytes";
        /// Notifications dropped because their clients read too slowly
        NotificationsDropped: Counter = "erlmcp_notifications_dropped";
    }
    /// Requests that the node forwards to the home of their session, suspended call or task
    Forwarding {
        /// Requests forwarded, by the node that they went to
        Forwarded: Counter by "home" = "erlmcp_forwarded_requests";
        /// Forwarded requests and event streams that their home did not complete
        ForwardedFailed: Counter by "home" = "erlmcp_forwarded_requests_failed";
        /// Forwarded requests and event streams that have not ended
        ForwardedInFlight: Gauge by "home" = "erlmcp_forwarded_requests_in_flight";
        /// Open connections on which requests are forwarded
        ForwardingConnections: Gauge by "home" = "erlmcp_forwarding_connections_open";
    }
    /// Upstream servers
    Upstreams {
        /// Time that an upstream takes to respond to a request
        UpstreamDuration: Duration by "upstream" = "mcp_client_operation_duration_seconds";
        /// Whether the node can use an upstream: 1, or 0 after a failure; the sum is a number of nodes
        UpstreamUp: Gauge by "upstream" = "erlmcp_upstream_up";
        /// Requests for an upstream
        UpstreamCalls: Counter by "upstream" = "erlmcp_upstream_calls";
        /// Requests for an upstream that got no response: it was down, full or too slow
        UpstreamCallsFailed: Counter by "upstream" = "erlmcp_upstream_calls_failed";
        /// Requests in flight at an upstream
        UpstreamCallsInFlight: Gauge by "upstream" = "erlmcp_upstream_calls_in_flight";
        /// Restarts of an upstream after a failure
        UpstreamRestarts: Counter by "upstream" = "erlmcp_upstream_restarts";
        /// Messages of an upstream that were not valid, or too long
        UpstreamInvalid: Counter by "upstream" = "erlmcp_upstream_messages_invalid";
        /// Responses of an upstream to no running request
        UpstreamUnexpected: Counter by "upstream" = "erlmcp_upstream_responses_unexpected";
        /// Notifications of an upstream that reached no client
        UpstreamDropped: Counter by "upstream" = "erlmcp_upstream_notifications_dropped";
        /// Messages of an upstream dropped because their client could not be determined
        UpstreamUnowned: Counter by "upstream" = "erlmcp_upstream_messages_without_client";
        /// Sessions at an upstream that were evicted
        UpstreamEvicted: Counter by "upstream" = "erlmcp_upstream_sessions_evicted";
    }
    /// The cluster, as one node sees it
    Cluster {
        /// Members of the cluster
        Nodes: State = "erlmcp_nodes";
        /// Members that have sent no metrics to the node for three intervals
        NodesUnreachable: State = "erlmcp_nodes_unreachable";
        /// Whether the node is ready for new clients: 1 or 0
        Ready: State = "erlmcp_ready";
        /// Whether the node has contact with a leader that has a majority: 1 or 0
        HasLeader: State = "erlmcp_raft_has_leader";
        /// Whether the node leads: 1 or 0
        IsLeader: State = "erlmcp_raft_is_leader";
        /// The revision of the roles file that the node applies; 0 before the first
        RolesRevision: State = "erlmcp_roles_revision";
        /// The current term; each election begins a new one
        RaftTerm: State = "erlmcp_raft_term";
        /// Terms that have begun since the start of the node
        RaftElections: State = "erlmcp_raft_elections";
        /// The last log entry that is committed, as far as the node knows
        RaftCommitted: State = "erlmcp_raft_committed";
        /// The last log entry that the node has applied
        RaftApplied: State = "erlmcp_raft_applied";
        /// Committed log entries that the node has not applied yet
        RaftLag: State = "erlmcp_raft_lag";
        /// Connections and requests refused at the port for other nodes, by reason
        PeerRefused: Counter by "reason" = "erlmcp_peer_requests_refused";
    }
    /// The store
    Store {
        /// Whether the store accepts writes: 1 or 0
        StoreHealthy: State = "erlmcp_store_healthy";
        /// Size of the store on the disk
        StoreSize: Gauge = "erlmcp_store_size_bytes";
        /// Times that the store has waited for the disk
        StoreSyncs: Counter = "erlmcp_store_syncs";
        /// The last time that the disk took
        StoreSyncLast: State = "erlmcp_store_sync_last_seconds";
        /// The longest time that the disk took
        StoreSyncMax: State = "erlmcp_store_sync_max_seconds";
    }
    /// Traces for OpenTelemetry
    Traces {
        /// Requests and spans that are missing in traces, by reason: queue_full, not_taken (the collector
        /// refused them or was away) or too_many (telemetry.spans_per_second_max)
        TelemetryDropped: Counter by "reason" = "erlmcp_telemetry_dropped";
    }
    /// The process
    Process {
        /// Version of the program; the value is always 1
        BuildInfo: Gauge by "version" = "erlmcp_build_info";
        /// Start of the node, since 1970
        StartTime: State = "process_start_time_seconds";
        /// CPU time used
        CpuTime: Counter = "process_cpu_seconds";
        /// Memory in use
        Memory: Gauge = "process_resident_memory_bytes";
        /// Open files and sockets
        OpenFiles: Gauge = "process_open_fds";
        /// Files and sockets that may be open
        OpenFilesMax: Gauge = "process_max_fds";
    }
}

/// Beginning of the document.
const ABOUT: &str = "\
# Metrics
Every node has these metrics at `/metrics` on its HTTP port, in the format of Prometheus, or in OpenMetrics \
if the client accepts it. They are those of this node alone; Prometheus adds up the nodes. How to set it up: \
[Prometheus](../guides/prometheus/README.md).

Counters begin at 0 when the node starts. Times are in seconds. The names that begin with `mcp_` follow the \
OpenTelemetry conventions for MCP. A metric with a label has one series for each value of that label. If \
there are more than 200 of them, the others are counted together as `_OTHER`; so are unknown methods and \
error codes.

<!-- Written by `ERLMCP_REWRITE=1 cargo test --test config_files` from src/telemetry/metrics/metric.rs. -->
";

impl Metric {
    /// Whether its values are microseconds, which are written as seconds.
    #[must_use]
    pub fn is_time(self) -> bool {
        self.name().ends_with("_seconds")
    }

    /// `docs/reference/metrics.md`: a table of all metrics for each group.
    #[must_use]
    pub fn document() -> String {
        let mut page = String::from(ABOUT);
        for group in Group::ALL {
            let _ = writeln!(page, "\n## {}\n| name | label | meaning |\n|---|---|---|", group.about());
            for metric in Metric::ALL.iter().filter(|metric| metric.group() == *group) {
                let total = if metric.kind() == Kind::Counter { "_total" } else { "" };
                let label = metric.label().map(|label| format!("`{label}`")).unwrap_or_default();
                let _ = writeln!(page, "| `{}{total}` | {label} | {}. |", metric.name(), metric.help());
            }
        }
        page
    }
}
