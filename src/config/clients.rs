//! Sections `http`, `connections`, `limits`, `session` and `drain`: the limits for clients, from the first
//! byte of a connection to the end of a session.

use erlmcp_ledger::CONNECTIONS_MAX;

use super::address::Listen;
use super::key::{Kind, section};
use super::sections::Sections;

section! {
    /// Connections of clients by HTTP.
    #[allow(rustdoc::bare_urls, reason = "the texts are for operators too, who see no links")]
    Http: Default = "http";

    /// Address for clients: MCP, status and health. "auto" is 127.0.0.1 with the port from port_base. "off"
    /// is not possible. Addresses that other machines can reach need TLS, here or at a trusted proxy, or else
    /// connections.insecure.
    listen: Listen = "auto", Kind::Listen;
    /// Further host names that clients may use, without port. Loopback names and the address above are always
    /// allowed, and IP addresses if it is 0.0.0.0. This list protects against DNS rebinding.
    allowed_hosts: Vec<String> = [], Kind::Texts;
    /// Further web origins whose pages may call the node, for example "https://app.example.com". Loopback
    /// origins are always allowed; others get status 403.
    allowed_origins: Vec<String> = [], Kind::Texts;
    /// Addresses of your proxies, for example "10.0.0.0/8" or "fd00::1". The node trusts their
    /// X-Forwarded-For header: the client is its last entry that is not a trusted proxy.
    trusted_proxies: Vec<String> = [], Kind::Texts;
    /// Time limit for the headers of a request, and for a message by TCP or WebSocket, from the first byte.
    header_timeout_ms: u64 = 10_000, 100..=600_000, "milliseconds";
    /// Size limit for all headers of a request together. Larger ones get status 431.
    header_bytes_max: usize = 65_536, 8192..=1_048_576, "bytes";
    /// Size limit for one message from a client. Larger ones get status 413. The default is the limit of the
    /// official SDKs.
    body_bytes_max: usize = 4_194_304, 1024..=67_108_864, "bytes";
    /// Memory limit for all messages that are arriving, waiting or being served, suspended calls included.
    /// One client's requests may use half of it, small ones three quarters. If it is exceeded, the client
    /// that uses most loses its oldest unfinished message. With little memory, the node lowers this value to
    /// a sixteenth of it.
    bodies_bytes_max: usize = 50_331_648, 1_048_576..=1_099_511_627_776, "bytes";
    /// Memory limit for output that clients have not read yet. If it is exceeded, the client that uses most
    /// loses its notifications, and then the connection with its oldest response. With little memory, the
    /// node lowers this value to an eighth of it.
    responses_bytes_max: usize = 100_663_296, 1_048_576..=1_099_511_627_776, "bytes";
    /// Time from connecting to the end of the first request. Slower clients are disconnected.
    first_message_timeout_ms: u64 = 10_000, 100..=600_000, "milliseconds";
    /// Time limit for a request. Progress reports extend it. The default is above the 60 s of client SDKs, so
    /// clients give up first.
    request_timeout_ms: u64 = 90_000, 100..=86_400_000, "milliseconds";
    /// Time limit for a request that reports progress, also at upstreams.
    request_max_ms: u64 = 600_000, 100..=604_800_000, "milliseconds";
    /// Interval of comments on quiet event streams, so that load balancers do not close them.
    sse_keepalive_ms: u64 = 15_000, 1000..=600_000, "milliseconds";
    /// A call in a session that takes longer gets its response as an event stream, which survives a lost
    /// connection.
    sse_after_ms: u64 = 1000, 0..=600_000, "milliseconds";
    /// Connection limit of this node over all transports. If connections.per_node is lower, that applies.
    connections_max: u32 = 25_000, 1..=1_000_000, "connections";
}

section! {
    /// Clients over plain TCP: one JSON-RPC message per line.
    Tcp: Default = "tcp";

    /// Address for clients over plain TCP. "auto" is 127.0.0.1 with the port from port_base, "off" opens no
    /// port. Addresses that other machines can reach need the same as http.listen.
    listen: Listen = "auto", Kind::Listen;
}

section! {
    /// Limits of connections.
    Connections: Default = "connections";

    /// Connection limit of the whole cluster. Used only when the cluster is formed; later change it with
    /// `erlmcp-node quota set`.
    global: u32 = 100_000, 1..=CONNECTIONS_MAX as i64, "connections";
    /// Connection limit of this node. The node lowers it at its start if the limit on open files requires it.
    per_node: u32 = 25_000, 1..=1_000_000, "connections";
    /// A connection without a running request or open stream is closed after this time.
    idle_timeout_s: u64 = 300, 1..=86_400, "seconds";
    /// If the node is full, a new client evicts the connection that has been idle longest, if that is at
    /// least this time.
    evict_idle_ms: u64 = 5_000, 100..=3_600_000, "milliseconds";
    /// New connections that this node takes per second. Further ones wait in the listen queue.
    accept_per_second: u32 = 5_000, 1..=1_000_000, "connections";
    /// Kernel send and receive buffer of each client connection (SO_SNDBUF, SO_RCVBUF). 0 leaves both to the
    /// kernel's autotuning. The kernel caps other values at net.core.wmem_max and net.core.rmem_max.
    socket_buffer_bytes: u32 = 0, 0..=268_435_456, "bytes";
    /// Open files reserved for the data store, other nodes, operators and clients that are refused. Upstreams
    /// by URL get at most a quarter of the rest, processes another quarter, and clients the remainder.
    reserve_files: u32 = 512, 32..=65_536, "files";
    /// Allow client ports that other machines can reach, even without TLS or API keys. Same as --insecure.
    insecure: bool = false, Kind::Bool;
}

/// Whether clients need a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessMode {
    /// By the addresses of the client ports.
    Auto,
    /// A client without a credential is anonymous.
    Open,
    /// A client without a credential is refused.
    Required,
}

section! {
    /// Authentication of clients. Keys and roles are in the cluster: see `erlmcp-node key` and `access`.
    Access: Default = "access";

    /// "required": every client needs an API key, and /cluster/... needs the admin token. "open": a client
    /// without a key is anonymous. "auto" is "open" on loopback and with connections.insecure, and otherwise
    /// "required". Set the same on all nodes.
    mode: AccessMode = "auto", Kind::OneOf(&["auto", "open", "required"]);
}

section! {
    /// Limits of one client.
    Limits: Default = "limits";

    /// Requests in flight of one session or connection, and listening streams of one connection. On a
    /// connection that stays open, up to 1,000 further requests wait.
    requests_in_flight: u32 = 100, 1..=100_000, "requests";
    /// Apply the limits below. A client without credentials counts as its address, so the defaults allow for
    /// 3,000 agents behind one address. Behind a load balancer, set http.trusted_proxies.
    enabled: bool = true, Kind::Bool;
    /// Burst of the rates below: after a pause, a client may use the rate of this many seconds at once.
    burst_s: u32 = 10, 1..=3_600, "seconds";
    /// Percentage of the node's connection limit that one address may hold. Trusted proxies have no such
    /// limit, and 100 turns it off.
    connections_percent_per_address: u32 = 90, 1..=100, "percent";
    /// New connections of one address per second. Trusted proxies have no such limit.
    connections_per_second_per_address: u32 = 1_000, 1..=1_000_000, "connections";
    /// Messages of one address per second. Invalid ones count too. The cancellation of a call in flight and
    /// the response to an open server request always pass.
    messages_per_second: u32 = 2_500, 1..=1_000_000, "messages";
    /// Tool calls of one address per second.
    tool_calls_per_second: u32 = 2_000, 1..=1_000_000, "calls";
    /// Subscriptions of one address per second.
    subscriptions_per_second: u32 = 500, 1..=1_000_000, "subscriptions";
    /// Messages of one principal per second, from all its addresses. Each API key is a principal. For a
    /// rate over all nodes, see `erlmcp-node budget set`.
    messages_per_second_per_principal: u32 = 100, 1..=1_000_000, "messages";
    /// Tool calls of one principal per second.
    tool_calls_per_second_per_principal: u32 = 50, 1..=1_000_000, "calls";
    /// Subscriptions of one principal per second.
    subscriptions_per_second_per_principal: u32 = 50, 1..=1_000_000, "subscriptions";
    /// Calls of single tools by one client per second, for example "search=2" or "github__*=5". The burst is
    /// twice the rate, whatever burst_s is. A name counts with and without its prefix, whichever the client
    /// uses, and * stands for any text.
    tools: Vec<String> = [], Kind::Texts;
    /// Refusals within a minute after which an address is blocked: its new connections get no response for
    /// block_s. 0 turns blocking off.
    block_after_violations: u32 = 1_000, 0..=1_000_000, "refusals";
    /// Time for which an address stays blocked. To end it earlier run `erlmcp-node limits unblock`.
    block_s: u32 = 60, 1..=86_400, "seconds";
    /// Addresses of clients without these rates and without a limit on their connections.
    exempt: Vec<String> = ["127.0.0.0/8", "::1"], Kind::Texts;
}

section! {
    /// Sessions of clients with protocol revisions up to 2025-11-25.
    Session: Default = "session";

    /// A session without requests and open streams frees its memory after this time, and ends its sessions at
    /// upstreams. Its next request rebuilds it.
    idle_s: u64 = 1800, 1..=604_800, "seconds";
    /// A session id is valid for this time after `initialize`. Then its client gets status 404.
    max_age_s: u64 = 2_592_000, 1..=315_360_000, "seconds";
    /// Interval at which changes of sessions are copied to another node. A crash loses the changes since then.
    sync_interval_ms: u64 = 1000, 10..=600_000, "milliseconds";
    /// Sessions of this node. Sessions use memory even without a connection.
    per_node_max: u32 = 100_000, 1..=10_000_000, "sessions";
    /// Sessions of one user on this node. Clients without credentials have only the limit per_node_max.
    per_principal_max: u32 = 10_000, 1..=10_000_000, "sessions";
    /// Memory limit for all sessions: client descriptions, subscriptions and stored events. If it is
    /// exceeded, the client that uses most loses stored notifications, then results, then its longest idle
    /// session. Copies of sessions get another quarter of this. With little memory, the node lowers this value
    /// to an eighth of it.
    bytes_max: usize = 134_217_728, 65_536..=1_099_511_627_776, "bytes";
    /// Memory limit for all listening streams of modern clients (subscriptions/listen), about 2 KB each. If
    /// it is exceeded, the client that uses most loses its oldest stream. With little memory, the node lowers
    /// this value to an eighth of it.
    listen_bytes_max: usize = 67_108_864, 4096..=1_099_511_627_776, "bytes";
    /// Time limit for the response to an input request of a tool (elicitation).
    elicitation_timeout_s: u64 = 600, 1..=86_400, "seconds";
}

section! {
    /// Stopping a node.
    Drain: Default = "drain";

    /// Time between SIGTERM and the end of service. /readyz responds with 503 meanwhile, so that load
    /// balancers stop sending clients.
    notice_ms: u64 = 2000, 0..=600_000, "milliseconds";
    /// Time for running requests to finish after that. A second SIGTERM stops the node at once.
    timeout_ms: u64 = 10_000, 0..=3_600_000, "milliseconds";
    /// Connections that a stopping node closes per second, so that the other nodes can take them. It closes
    /// them faster if drain.timeout_ms would not be enough.
    close_per_second: u32 = 500, 1..=1_000_000, "connections";
}

/// An entry of `limits.tools`: the pattern for names of tools, and calls per second.
#[must_use]
pub fn tool_rate(text: &str) -> Option<(&str, u32)> {
    let (name, rate) = text.rsplit_once('=')?;
    let rate = rate.trim().parse().ok().filter(|rate| *rate > 0)?;
    Some((name.trim(), rate)).filter(|(name, _)| !name.is_empty())
}

/// Time after which a write that makes no progress closes its connection.
const WRITE_STALL_MS: u64 = 10_000;
/// Bytes of events that a session keeps for streams that broke.
const REPLAY_BYTES_MAX: usize = 262_144;

/// Sections that transport, pipeline and sessions read, shared by all of them.
///
/// Code that needs a key reads it here; there are no copies with other names. Values that this node cannot
/// provide are lowered before it starts, see `node`.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "a field without a text is a section")]
pub struct ServiceConfig {
    pub http: Http,
    pub connections: Connections,
    pub session: Session,
    pub limits: Limits,
    pub drain: Drain,
    /// `WRITE_STALL_MS`; tests set less.
    pub write_stall_ms: u64,
    /// `REPLAY_BYTES_MAX`; tests set less.
    pub replay_bytes_max: usize,
}

impl Default for ServiceConfig {
    fn default() -> ServiceConfig {
        ServiceConfig::from(&Sections::default())
    }
}

impl From<&Sections> for ServiceConfig {
    fn from(sections: &Sections) -> ServiceConfig {
        ServiceConfig {
            http: sections.http.clone(),
            connections: sections.connections.clone(),
            session: sections.session.clone(),
            limits: sections.limits.clone(),
            drain: sections.drain.clone(),
            write_stall_ms: WRITE_STALL_MS,
            replay_bytes_max: REPLAY_BYTES_MAX,
        }
    }
}
