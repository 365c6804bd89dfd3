//! Sections `cluster`, `peer` and `raft`: the nodes of the cluster, and how they reach each other and agree.

use super::address::{Address, Listen};
use super::key::{Kind, section};

section! {
    /// The cluster and its nodes.
    Cluster: Default = "cluster";

    /// Name of the cluster for people, shown in status.
    name: String = "erlmcp", Kind::Name;
    /// Number of nodes with which the cluster starts. Status shows "forming 2/4" until so many have joined;
    /// the nodes work meanwhile. If it is set above 1, `start --init` creates no cluster secret.
    nodes_expected: u32 = 1, 1..=64, "nodes";
    /// First port. Node N uses port_base+N-1 for HTTP, port_base+1020+N for TCP, port_base+1120+N for
    /// other nodes and port_base+1220+N for operators. Also
    /// ERLMCP_PORT_BASE.
    port_base: u16 = 8080, 1024..=64_000, "";
    /// Directory for the data of the nodes: clusterN for node N. Also ERLMCP_DATA_DIR.
    data_dir: String = "data", Kind::Text { empty: false };
    /// File with the secret that all nodes of the cluster share, mode 0600. "auto" is cluster.secret in
    /// data_dir, created by the first init. Copy it to every machine.
    secret_file: String = "auto", Kind::Text { empty: false };
    list nodes: Vec<KnownNode>;
}

section! {
    /// A node of the cluster.
    KnownNode = "cluster.nodes";

    /// Number of the node, as in --id.
    id: u64 = required, 1..=1_000_000, "";
    /// Address of its peer port for the other nodes.
    peer: String = required, Kind::Address { auto: false };
    /// Address for clients and operators, shown in status. If absent, status shows the address that the node
    /// reports.
    http: Option<String> = none, Kind::Address { auto: false };
}

section! {
    /// Connections between nodes.
    Peer: Default = "peer";

    /// Address on which the node listens for other nodes. "auto" is the address that they use to reach it:
    /// `advertise`, or its entry in cluster.nodes (for a host name: all addresses of this machine). Without
    /// either, it is 127.0.0.1 with the port from port_base. "off" is not possible. The port uses TLS 1.3.
    listen: Listen = "auto", Kind::Listen;
    /// Address that the other nodes use to reach this one. "auto" is its entry in cluster.nodes, or else the
    /// address on which it listens.
    advertise: Address = "auto", Kind::Address { auto: true };
    /// HTTP/2 connections to each other node, on which this node forwards the requests of its clients. One
    /// thread at a time serves a connection.
    pool_connections: usize = 2, 1..=16, "connections";
    /// Time within which another node must respond to a ping on such a connection. Otherwise the requests on
    /// it get an error.
    ping_timeout_ms: u64 = 5000, 500..=600_000, "milliseconds";
}

section! {
    /// Agreement between nodes.
    Raft: Default = "raft";

    /// Interval of the leader's heartbeats. Must be less than half of election_min_ms.
    heartbeat_ms: u64 = 125, 10..=10_000, "milliseconds";
    /// Shortest time without a leader before a node starts an election.
    election_min_ms: u64 = 400, 50..=60_000, "milliseconds";
    /// Longest such time. Each node waits a random time between the two. Must be more than election_min_ms.
    election_max_ms: u64 = 750, 100..=120_000, "milliseconds";
    /// Number of log entries between two snapshots. A higher value makes the start slower.
    snapshot_after_entries: u64 = 5000, 100..=10_000_000, "entries";
    /// A voting node that does not respond for this time is replaced by a learner. Must be longer than a
    /// restart.
    dead_voter_after_ms: u64 = 30_000, 1000..=86_400_000, "milliseconds";
    /// Memory for the cache of the data store.
    store_cache_bytes: u64 = 67_108_864, 1_048_576..=17_179_869_184, "bytes";
    /// Disk space that must stay free. Below it the node accepts no writes until there is space again.
    store_free_bytes_min: u64 = 67_108_864, 1_048_576..=1_099_511_627_776, "bytes";
}
