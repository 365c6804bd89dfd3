//! Sections `gateway` and `upstream`: the servers behind this node, together and one by one.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::key::{Kind, section};
use super::sections::defaults_beside;

/// Headers of a client that are meant for the node alone.
const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
/// Headers of a connection or of the protocol.
const OWN_HEADERS: [&str; 11] = [
    "accept",
    "accept-encoding",
    "connection",
    "expect",
    "host",
    "keep-alive",
    "last-event-id",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// Starts of further ones.
const OWN_HEADER_PREFIXES: [&str; 4] = ["content-", "mcp-", "proxy-", "sec-websocket-"];

section! {
    /// Settings for all upstreams.
    Gateway: Default = "gateway";

    /// Size limit for one message from an upstream. The request of a larger one gets an error.
    message_bytes_max: usize = 16_777_216, 1024..=268_435_456, "bytes";
    /// Idle connections kept open to one upstream.
    pool_connections: u32 = 100, 1..=10_000, "connections";
    /// Requests in flight at one upstream. Further ones get an error.
    queue_requests_max: u32 = 1000, 1..=1_000_000, "requests";
    /// Open sessions at one upstream by URL. Further ones evict the longest idle ones. The node lowers this
    /// value at its start if the limit on open files requires it.
    sessions_max: u32 = 10_000, 1..=1_000_000, "sessions";
    /// Processes of one upstream with instances = "session". Further ones evict the longest idle ones. The
    /// node lowers this value at its start if the limit on open files requires it.
    processes_max: u32 = 100, 1..=100_000, "processes";
    /// Percentage of an upstream's requests, sessions and processes that one client address may use. Behind a
    /// load balancer set http.trusted_proxies, otherwise all clients count as one.
    client_percent_max: u32 = 50, 1..=100, "percent";
    /// Time for a modern client to respond to an input request of a legacy upstream. Meanwhile the call is
    /// suspended; then it is cancelled.
    input_timeout_ms: u64 = 300_000, 100..=86_400_000, "milliseconds";
    /// A shared process can ask only one client at a time for input. An input request that has been open for
    /// this time is cancelled when a call of another client needs to ask.
    shared_input_ms: u64 = 20_000, 0..=86_400_000, "milliseconds";
    /// Longest time after the start of a node for which it is not ready, because upstreams are still
    /// starting.
    start_wait_ms: u64 = 8_000, 0..=600_000, "milliseconds";
}

section! {
    /// An MCP server behind the node.
    #[allow(rustdoc::invalid_html_tags, reason = "the texts are for operators too, who see no HTML")]
    Upstream = "upstream";

    /// Unique name, used in prefixes, status and logs.
    name: String = required, Kind::Name;
    /// Prefix of its names: tools and prompts become <prefix>__<name>, and the URIs of resources get it too
    /// (docs/guides/upstreams.md). "" means no prefix. If absent: its name, or no prefix if it is the only upstream.
    prefix: Option<String> = none, Kind::Text { empty: true };
    /// Program to start, which speaks MCP on standard input and output. Set either command or url.
    command: Option<String> = none, Kind::Text { empty: false };
    /// Arguments of the program. They are not interpreted by a shell.
    args: Vec<String> = [], Kind::Texts;
    /// Environment variables for the program. ${NAME} is replaced by a variable of the node, ${file:/path} by
    /// the content of a file. The program also gets these variables of the node: PATH, HOME, USER, LOGNAME,
    /// SHELL, TERM, TMPDIR, TZ, LANG, LC_ALL, LC_CTYPE, XDG folders, proxies (HTTP_PROXY, HTTPS_PROXY,
    /// ALL_PROXY, NO_PROXY in both cases) and certificates (SSL_CERT_FILE, SSL_CERT_DIR, REQUESTS_CA_BUNDLE,
    /// CURL_CA_BUNDLE, NODE_EXTRA_CA_CERTS).
    env: BTreeMap<String, String> = {}, Kind::TextMap;
    /// Names of further variables of the node that the program gets, for example "GITHUB_TOKEN".
    env_pass: Vec<String> = [], Kind::Texts;
    /// Working directory of the program.
    cwd: Option<String> = none, Kind::Text { empty: false };
    /// With true, the program cannot reach the data directory, the secret files, the configuration files or
    /// other processes (docs/guides/security.md). With false it has all the rights of the node's user.
    confine: bool = true, Kind::Bool;
    /// URL of an MCP server, http:// or https://. It is reached through the proxy that the variables
    /// HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY name, if any. A user and a password in it are sent as
    /// basic authentication.
    url: Option<String> = none, Kind::Text { empty: false };
    /// Headers sent to url with every request, for example Authorization: "Bearer ${GITHUB_TOKEN}". ${NAME}
    /// and ${file:/path} are replaced as in env, and read again after status 401.
    headers: BTreeMap<String, String> = {}, Kind::TextMap;
    /// Names of headers that go from a client to url with each of its calls, for example "X-Tenant". Clients
    /// choose their values. Lists and handshakes are sent without them.
    forward_headers: Vec<String> = [], Kind::Texts;
    /// File with certificates (PEM) of private CAs that are trusted for url, besides the public ones and
    /// those of the system (or of SSL_CERT_FILE and SSL_CERT_DIR).
    ca_file: Option<String> = none, Kind::Text { empty: false };
    /// Protocol of url: Streamable HTTP ("http"), or the older HTTP with SSE ("sse"). With "auto" the node
    /// uses the older one if the newer one gets status 404 or 405.
    transport: Transport = "auto", Kind::OneOf(&["auto", "http", "sse"]);
    /// Time limit for a request without any sign of life: response, progress, log line or input request.
    timeout_ms: u64 = 75_000, 100..=86_400_000, "milliseconds";
    /// Time for a program to start and to respond for the first time. It may have to download a package.
    start_timeout_s: u64 = 300, 1..=86_400, "seconds";
    /// A program that was not used for this time is stopped. The next request starts it again.
    idle_s: u64 = 600, 1..=604_800, "seconds";
    /// If given, clients can see and use only the tools, prompts and resources with these names or URIs. A
    /// name counts with and without its prefix, and * stands for any text.
    allow: Vec<String> = [], Kind::Texts;
    /// Tools, prompts and resources with these names or URIs are hidden, even if they are allowed above.
    deny: Vec<String> = [], Kind::Texts;
    /// "shared": one process on each node for all clients. "session": one process for each session. With "session",
    /// also for a URL, a session gets one error when it has lost its state at the upstream.
    instances: Instances = "shared", Kind::OneOf(&["shared", "session"]);
    /// Copies of a program that all clients share. A call goes to the one with the fewest running calls, so the
    /// program must keep no state between calls.
    processes: u32 = 1, 1..=64, "processes";
}

impl Upstream {
    /// An upstream with this name and defaults otherwise; set a command or a url.
    #[must_use]
    pub fn new(name: &str) -> Upstream {
        defaults_beside("upstream", [("name".to_owned(), name.into())].into_iter().collect())
    }

    /// What an entry of `forward_headers` must be, if `name` is not.
    pub(super) fn refusal_to_forward(&self, name: &str) -> Option<&'static str> {
        let Ok(header) = http::HeaderName::try_from(name) else { return Some("the name of a header") };
        let header = header.as_str();
        if self.url.is_none() {
            Some("left out for a program, which gets no headers")
        } else if CREDENTIAL_HEADERS.contains(&header) {
            Some("no header with the client's credentials; put those of the upstream into headers")
        } else if OWN_HEADERS.contains(&header) || OWN_HEADER_PREFIXES.iter().any(|it| header.starts_with(it))
        {
            Some("no header of the connection or of the protocol")
        } else {
            let is_set = self.headers.keys().any(|own| own.eq_ignore_ascii_case(name));
            is_set.then_some("a header that is not in headers too")
        }
    }

    /// Whether its resources would get the URIs of those of `other`, although their prefixes differ.
    pub(super) fn has_uris_of(&self, other: &Upstream) -> bool {
        let [own, other] = [self, other].map(|it| it.prefix.as_deref().unwrap_or(&it.name));
        own != other && !own.is_empty() && !other.is_empty() && uri_tag(own) == uri_tag(other)
    }
}

/// `prefix` as it stands in URIs: valid as the start of a scheme and as a host, and the same in lower case.
#[must_use]
pub fn uri_tag(prefix: &str) -> String {
    let start = (!prefix.starts_with(|first: char| first.is_ascii_alphabetic())).then_some('x');
    let valid =
        |it: char| if it.is_ascii_alphanumeric() || it == '.' { it.to_ascii_lowercase() } else { '-' };
    start.into_iter().chain(prefix.chars().map(valid)).collect()
}

/// Transport of an upstream by URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    /// Streamable HTTP, then HTTP with SSE.
    Auto,
    /// Streamable HTTP.
    Http,
    /// HTTP with SSE.
    Sse,
}

/// Number of processes of an upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Instances {
    /// One for all.
    Shared,
    /// One for each session.
    Session,
}
