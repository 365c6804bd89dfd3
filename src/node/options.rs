//! Converts the checked configuration into the options of each part.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use erlmcp_ledger::{Budget, Instance, Limits};
use erlmcp_peer::{ClusterSecret, PeerRoutes};
use erlmcp_raft::{NodeIdentity, ReplicaOptions, Timing};

use super::Launch;
use crate::config::{Config, FilesPlan, LimitInEffect, ServiceConfig};
use crate::mcp::{RawJson, raw};
use crate::monitor::Capacity;
use crate::util::memory::Memory;
use crate::util::open_files::OpenFiles;

/// Messages that arrive hold no more than this part of the memory.
const BODIES_PART: u64 = 16;
/// Part of the memory that sessions may use.
const SESSIONS_PART: u64 = 8;

/// Entries of the log kept behind a snapshot, so that a node that was away for a moment needs no snapshot.
const KEEP_ENTRIES: u64 = 1_000;
/// The most entries that a learner may be behind when it becomes a voter.
const PROMOTE_LAG_ENTRIES: u64 = 250;
/// Time that a learner must have been healthy before it becomes a voter: a node that keeps restarting would
/// otherwise change the group each time.
const PROMOTE_AFTER_MS: u64 = 5_000;
/// Interval at which the leader compares the members with what they should be.
const RECONCILE_MS: u64 = 250;
/// The longest wait for the group's response to one command.
const PROPOSE_TIMEOUT_MS: u64 = 5_000;
/// The longest wait until an operator's action (drain, remove, transfer) is carried out. The command line
/// waits longer (`ACTION_TIMEOUT`).
const OPERATE_TIMEOUT_MS: u64 = 15_000;
/// Time for attempts to hand over the leadership at the stop, in milliseconds.
const TRANSFER_MS: u64 = 2_000;
/// Time without any request from the other nodes after which a leader hands over. Each sends one per second.
const UNHEARD_MS: u64 = 4_000;
/// Part of the memory for large responses that clients have not read.
const RESPONSES_PART: u64 = 8;
/// The longest backoff between two attempts to join the cluster.
const JOIN_PAUSE_MS: u64 = 1_000;

/// Threads that serve clients.
pub(super) fn worker_threads(config: &Config) -> usize {
    match config.sections.runtime.worker_threads {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        threads => threads,
    }
}

/// Client connections that this node can hold.
pub(super) fn capacity(config: &Config, files: &FilesPlan) -> Capacity {
    let configured = config.sections.http.connections_max.min(config.sections.connections.per_node);
    Capacity { configured, actual: configured.min(clamp(files.clients)) }
}

/// The sections for serving clients, with `http.connections_max` limited by `connections.per_node` and by the
/// open files of this process.
pub(super) fn service(configured: &Config, files: &FilesPlan) -> ServiceConfig {
    let mut config = ServiceConfig::from(&configured.sections);
    config.http.connections_max = capacity(configured, files).actual;
    if let Some(bytes) = Memory::read().bytes() {
        let part = |of: u64| usize::try_from(bytes / of).unwrap_or(usize::MAX);
        let bodies = part(BODIES_PART).max(config.http.body_bytes_max);
        config.session.bytes_max = config.session.bytes_max.min(part(SESSIONS_PART));
        config.session.listen_bytes_max = config.session.listen_bytes_max.min(part(SESSIONS_PART));
        config.http.bodies_bytes_max = config.http.bodies_bytes_max.min(bodies);
        // One response of the greatest length must fit.
        let responses = part(RESPONSES_PART).max(configured.sections.gateway.message_bytes_max);
        config.http.responses_bytes_max = config.http.responses_bytes_max.min(responses);
    }
    config
}

/// The shares of its open files.
pub(super) fn files(config: &Config, open_files: OpenFiles) -> FilesPlan {
    let sections = &config.sections;
    let open_files = open_files.soft;
    let plan = FilesPlan::new(open_files, &sections.connections, &sections.gateway, &sections.upstream);
    for limit in lowered_of_upstreams(config, &plan) {
        tracing::warn!("a limit of upstreams is lower than configured: {limit}");
    }
    plan
}

/// The limits that a node would lower if this process started it.
#[must_use]
pub fn lowered_limits(config: &Config) -> Vec<LimitInEffect> {
    let sections = &config.sections;
    let open_files = OpenFiles::read().reachable(sections.runtime.open_files);
    let files = FilesPlan::new(open_files, &sections.connections, &sections.gateway, &sections.upstream);
    let (wanted, served) = (ServiceConfig::from(sections), service(config, &files));
    let of_files = |key, configured: u32| {
        LimitInEffect::new(key, configured.into(), files.clients.min(configured.into()), &files.reason())
    };
    let memory = format!("only {} MiB of memory are available", Memory::read().bytes().unwrap_or(0) >> 20);
    let of_memory = |key, read: fn(&ServiceConfig) -> usize| {
        LimitInEffect::new(key, read(&wanted) as u64, read(&served) as u64, &memory)
    };
    let of_node = [
        of_files("http.connections_max", wanted.http.connections_max),
        of_files("connections.per_node", wanted.connections.per_node),
        of_memory("http.bodies_bytes_max", |config| config.http.bodies_bytes_max),
        of_memory("http.responses_bytes_max", |config| config.http.responses_bytes_max),
        of_memory("session.bytes_max", |config| config.session.bytes_max),
        of_memory("session.listen_bytes_max", |config| config.session.listen_bytes_max),
    ];
    let lowered = of_node.into_iter().filter(|limit| limit.lowered_because.is_some());
    lowered.chain(lowered_of_upstreams(config, &files)).collect()
}

/// The keys of `gateway` that are lowered for an upstream, each once.
fn lowered_of_upstreams(config: &Config, files: &FilesPlan) -> Vec<LimitInEffect> {
    let sections = &config.sections;
    let all = sections.upstream.iter().flat_map(|upstream| files.limits_of(upstream, &sections.gateway));
    let mut lowered: Vec<_> = all.filter(|limit| limit.lowered_because.is_some()).collect();
    lowered.sort_by(|one, other| one.key.cmp(&other.key));
    lowered.dedup();
    lowered
}

/// Identity of this process in the quota protocol.
pub(super) fn lease_holder(launch: &Launch, identity: &NodeIdentity) -> erlmcp_quota::LeaseHolder {
    erlmcp_quota::LeaseHolder {
        node: identity.node_id,
        incarnation: identity.incarnation,
        instance: Instance::new(u128::from_le_bytes(erlmcp_peer::random::bytes())),
        start: identity.starts,
        nodes_expected: clamp(expected(launch)),
    }
}

/// Length of a lease in milliseconds, and the guaranteed share in percent.
fn lease(config: &Config) -> (u64, u32) {
    let quota = &config.sections.quota;
    (quota.lease_ms, quota.guaranteed_percent)
}

/// Length of a lease, in milliseconds.
pub(super) fn lease_ms(config: &Config) -> u64 {
    lease(config).0
}

/// The limits with which a cluster is founded.
pub(super) fn limits(config: &Config) -> Limits {
    let (lease_ms, guaranteed_percent) = lease(config);
    Limits {
        connections: config.sections.connections.global,
        lease_ms: Some(clamp(lease_ms)),
        guaranteed_percent,
        ..Limits::default()
    }
}

/// `serverInfo` of this node, raw.
pub(super) fn server_info() -> RawJson {
    raw(&serde_json::json!({ "name": "erlmcp", "title": "erlmcp", "version": env!("CARGO_PKG_VERSION") }))
}

/// Address at which clients and operators reach this node.
pub(super) fn advertised_http(config: &Config) -> String {
    let listed =
        config.nodes.iter().find(|node| node.id == config.node_id).and_then(|node| node.http.clone());
    listed.unwrap_or_else(|| reachable(config.http_listen))
}

/// An address that listens everywhere is reached by the host's name.
fn reachable(address: SocketAddr) -> String {
    if !address.ip().is_unspecified() {
        return address.to_string();
    }
    let name = rustix::system::uname();
    format!("{}:{}", name.nodename().to_string_lossy(), address.port())
}

/// Options of the replica.
pub(super) fn replica(
    launch: &Launch,
    identity: NodeIdentity,
    secret: ClusterSecret,
    peer_listener: TcpListener,
    routes: PeerRoutes,
) -> ReplicaOptions {
    let config = &launch.config;
    let sections = &config.sections;
    let known = config.nodes.iter().filter(|node| node.id != config.node_id);
    ReplicaOptions {
        dir: config.node_dir.clone(),
        identity,
        secret,
        peer_listener,
        advertise_peer: config.peer_advertise.clone(),
        advertise_http: advertised_http(config),
        name: format!("node{}", config.node_id),
        known_peers: known.map(|node| (node.id, node.peer.clone())).collect(),
        join: launch.join.iter().cloned().collect(),
        timing: timing(config),
        nodes_expected: expected(launch),
        limits: limits(config),
        budget: Budget::new(sections.budget.messages_per_second, 1),
        store: erlmcp_storage::Options {
            cache_bytes: sections.raft.store_cache_bytes,
            min_free_bytes: sections.raft.store_free_bytes_min,
            ..erlmcp_storage::Options::default()
        },
        routes,
    }
}

/// A list names every node; without one, the count that the configuration gives.
fn expected(launch: &Launch) -> u64 {
    let config = &launch.config;
    if config.nodes_are_listed {
        config.nodes.len() as u64
    } else {
        config.sections.cluster.nodes_expected.into()
    }
}

fn clamp(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

fn timing(config: &Config) -> Timing {
    let raft = &config.sections.raft;
    let ms = Duration::from_millis;
    Timing {
        heartbeat: ms(raft.heartbeat_ms),
        election_min: ms(raft.election_min_ms),
        election_max: ms(raft.election_max_ms),
        propose: ms(PROPOSE_TIMEOUT_MS),
        operate: ms(OPERATE_TIMEOUT_MS),
        transfer_leadership: ms(TRANSFER_MS),
        unheard: ms(UNHEARD_MS),
        join_backoff: ms(JOIN_PAUSE_MS),
        reconcile: ms(RECONCILE_MS),
        promote_after: ms(PROMOTE_AFTER_MS),
        replace_after: ms(raft.dead_voter_after_ms),
        lag_max: PROMOTE_LAG_ENTRIES,
        snapshot_entries: raft.snapshot_after_entries,
        keep_entries: KEEP_ENTRIES,
    }
}
