//! The cluster as this node sees it: the data of `/cluster/status` and its parts.
//!
//! Local, applied state without a consensus round: `applied`, `leader` and `lag` show how current it is.

use std::sync::{Arc, OnceLock};

use erlmcp_peer::StreamPool;
use erlmcp_quota::{Readiness as ShareReadiness, grace_ms};
use erlmcp_raft::{PeerStatus, ReplicaHandle, ReplicaStatus, Role, View};
use parking_lot::Mutex;

use super::cluster_metrics::Nodes;
use super::health::{NotReady, Readiness, is_draining};
use crate::admission::Gate;
use crate::api::{
    AccessSummary, CertificateEnd, ClusterSummary, Connections, Health, Latency, Link, Member, MemberRole,
    NodeCounts, NodeSummary, Serving, State, Status, Throughput, Upstream,
};
use crate::monitor::{Capacity, ClusterMetrics, Contact, LastMessage, MetricsMessage, Recorder};
use crate::telemetry::Collector;
use crate::telemetry::metrics::{History, Metric, TOOL_ERROR};
use crate::upstream::Upstreams;
use crate::util::clock;

/// Everything that a status is made from.
pub struct NodeState {
    /// This node's Raft replica.
    pub replica: ReplicaHandle,
    /// Connections on which this node forwards requests.
    pub links: StreamPool,
    /// Counters of this node.
    pub recorder: Arc<Recorder>,
    /// Metrics of the other nodes.
    pub cluster: ClusterMetrics,
    /// Past samples of the metrics of this node, kept by [`NodeState::sample`].
    pub history: Mutex<History>,
    /// The first term that this node knew.
    pub first_term: OnceLock<u64>,
    /// Whether the node is ready for new clients.
    pub readiness: Readiness,
    /// Whether clients need a credential.
    pub is_access_required: bool,
    /// The name that the configuration gives the cluster.
    pub cluster_name: String,
    /// Address at which clients reach this node.
    pub http_address: String,
    /// Address at which members reach this node.
    pub peer_address: String,
    /// Admission of connections, and this node's share of the limit.
    pub gate: Gate,
    /// Calendar time of the start, in milliseconds since 1970.
    pub started_unix_ms: u64,
    /// Monotonic time of the start, in milliseconds.
    pub started_ms: u64,
    /// The servers behind this node.
    pub upstreams: Arc<Upstreams>,
    /// Client connections that this node can hold.
    pub capacity: Capacity,
    /// A line for each upstream that differs on another node.
    pub differences: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Longest wait for the first start of the upstreams, in milliseconds.
    pub upstreams_wait_ms: u64,
}

impl NodeState {
    /// Keeps the metrics for the rates; once a second.
    pub fn sample(&self) {
        self.history.lock().sample(self.recorder.metrics(), clock::monotonic_ms());
    }

    /// The reasons why new clients should use another node; empty means ready. Health checks need only this.
    #[must_use]
    pub fn not_ready_because(&self) -> Vec<NotReady> {
        self.reasons(&self.replica.status(), &self.replica.view())
    }

    pub(super) fn reasons(&self, replica: &ReplicaStatus, view: &View) -> Vec<NotReady> {
        let share = self.gate.readiness();
        let mut reasons = self.readiness.reasons(replica, view, share == ShareReadiness::Ready);
        if clock::monotonic_ms() - self.started_ms < self.upstreams_wait_ms {
            let untried = self.upstreams.untried();
            if !untried.is_empty() {
                reasons.push(NotReady::Upstreams(untried));
            }
        }
        // For a node that is not a member yet, the first reason is enough.
        match share {
            ShareReadiness::NoShare if reasons.is_empty() => {
                reasons.push(NotReady::NoShare(self.share_free_in_ms(replica.node, view)));
            }
            ShareReadiness::Unrenewed => reasons.push(NotReady::Unrenewed),
            ShareReadiness::Replaced => reasons.push(NotReady::Replaced),
            _ => {}
        }
        reasons
    }

    /// Milliseconds until the share on record for `node` ends, if it holds connections.
    fn share_free_in_ms(&self, node: u64, view: &View) -> Option<u64> {
        let share = view.ledger.shares().get(&node).filter(|share| share.granted.connections > 0)?;
        let ago_ms = self.replica.renewed_ago_ms().get(&node).copied()?;
        grace_ms(view.ledger.limits(), share.lease_ms).map(|grace_ms| grace_ms.saturating_sub(ago_ms))
    }

    /// Sends all metrics to a collector.
    pub async fn send_metrics(&self, collector: &Collector) {
        let metrics = self.measured(&self.replica.status());
        collector.send_metrics(metrics, self.started_unix_ms, clock::unix_ms()).await;
    }

    /// The message for the other nodes.
    #[must_use]
    pub fn metrics_message(&self) -> MetricsMessage {
        self.message(&self.replica.status())
    }

    fn message(&self, replica: &ReplicaStatus) -> MetricsMessage {
        let is_leader = replica.role == Role::Leader;
        let contact = |peer: &PeerStatus| {
            let PeerStatus { healthy, lag, last_contact_ms, .. } = *peer;
            (peer.id, Contact { healthy, lag, last_contact_ms })
        };
        let (metrics, now_ms) = (self.measured(replica), clock::monotonic_ms());
        let report = self.history.lock().report(metrics, now_ms, self.started_unix_ms);
        let reasons = self.reasons(replica, &self.replica.view());
        MetricsMessage {
            report,
            contacts: replica.peers.iter().filter(|_| is_leader).map(contact).collect(),
            problems: replica.problems.clone(),
            health: health(replica, &self.members(replica), &self.problems(replica)),
            not_ready_because: reasons.iter().map(ToString::to_string).collect(),
            capacity: self.capacity,
        }
    }

    /// Problems of disks and links of all nodes, by their newest messages.
    pub(super) fn problems(&self, replica: &ReplicaStatus) -> Vec<String> {
        let line = |node: u64, problem: &String| format!("node {node}: {problem}");
        let now_ms = clock::monotonic_ms();
        let mut problems: Vec<String> =
            replica.problems.iter().map(|problem| line(replica.node, problem)).collect();
        for peer in &replica.peers {
            let LastMessage { message: Some(message), is_silent: false, .. } =
                self.cluster.last_message(peer.id, now_ms)
            else {
                continue;
            };
            problems.extend(message.problems.iter().map(|problem| line(peer.id, problem)));
        }
        problems
    }

    /// The members and their metrics now.
    pub(super) fn nodes(&self) -> Nodes {
        self.nodes_of(&self.replica.status())
    }

    fn nodes_of(&self, replica: &ReplicaStatus) -> Nodes {
        let now_ms = clock::monotonic_ms();
        let with_message = |member: Member| {
            let last = if member.id == replica.node {
                LastMessage { message: Some(Arc::new(self.message(replica))), silent_ms: 0, is_silent: false }
            } else {
                self.cluster.last_message(member.id, now_ms)
            };
            (member, last)
        };
        Nodes::new(self.members(replica).into_iter().map(with_message))
    }

    /// The status now.
    #[must_use]
    pub fn status(&self) -> Status {
        let replica = self.replica.status();
        let nodes = self.nodes_of(&replica);
        let members = nodes.members();
        let own = members.iter().find(|member| member.id == replica.node);
        let own = own.and_then(|member| member.report.clone()).unwrap_or_default();
        let reports = members.iter().filter_map(|member| member.report.as_ref());
        let ready = reports.filter(|report| report.not_ready_because.is_empty()).count();
        let connections = self.connections(&nodes);
        let upstreams = self.upstreams.health().into_iter();
        let total = |metric| Some(self.recorder.metrics().total(metric));
        let access = self.access();
        let is_cut_off = !replica.quorum_ok && access.keys + access.revision > 0;
        let last_access = is_cut_off.then(|| {
            format!(
                "without a majority, node {} goes on with its last keys and roles ({access})",
                replica.node
            )
        });
        let warnings = files_warning(&nodes, &connections).into_iter().chain(last_access);
        Status {
            access,
            health: own.health,
            leader: leader(&replica),
            nodes: NodeCounts { ready, total: members.len() },
            upstreams: upstreams
                .map(|one| {
                    nodes.complete(Upstream { cause: None, warnings: Vec::new(), limits: Vec::new(), ..one })
                })
                .collect(),
            problems: self.problems(&replica),
            warnings: warnings
                .chain((self.differences)())
                .chain(self.certificate_warnings(&replica))
                .collect(),
            connections,
            members,
            cluster: ClusterSummary {
                id: replica.cluster_id.clone(),
                name: self.cluster_name.clone(),
                formation: replica.formation.text.clone(),
                missing_nodes: nodes.missing(),
                load: nodes.load(),
            },
            node: NodeSummary {
                id: replica.node,
                role: replica.role.into(),
                ready: own.not_ready_because.is_empty(),
                not_ready_because: own.not_ready_because,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                uptime_s: (clock::monotonic_ms() - self.started_ms) / 1000,
                started_at_unix_ms: self.started_unix_ms,
            },
            term: replica.term,
            applied: Some(replica.applied),
            share_entries: Some(replica.share_entries),
            committed: Some(replica.committed),
            last_log: Some(replica.last_log),
            lag: Some(replica.lag),
            majority_contact_ms: replica.majority_contact_ms,
            serving: Serving {
                sessions: total(Metric::SessionsOpen),
                sessions_evicted: total(Metric::SessionsEvicted),
                calls: total(Metric::CallsInFlight),
                refused: self.recorder.metrics().by_label(Metric::MessagesRefused),
            },
            links: self.links(),
            certificate: certificate_end(self.recorder.metrics().total(Metric::CertificateExpiry)),
            store: Some(replica.store),
            peer_port: Some(replica.turned_away),
        }
    }

    /// The keys and roles in the ledger of this node.
    pub(super) fn access(&self) -> AccessSummary {
        let ledger = self.replica.view().ledger.clone();
        AccessSummary {
            mode: if self.is_access_required { "required" } else { "open" }.to_owned(),
            keys: ledger.keys().len() as u64,
            revision: ledger.roles().map_or(0, |file| file.revision),
        }
    }

    /// A line for each node whose TLS certificate expires soon.
    fn certificate_warnings(&self, replica: &ReplicaStatus) -> Vec<String> {
        let own = (replica.node, self.recorder.metrics().total(Metric::CertificateExpiry));
        let others = replica.peers.iter().filter_map(|peer| {
            let message = self.cluster.last_message(peer.id, clock::monotonic_ms()).message?;
            Some((peer.id, message.report.total(Metric::CertificateExpiry)))
        });
        let warning = |(node, unix_us)| {
            let end = certificate_end(unix_us).filter(|end| end.is_near())?;
            Some(format!("the TLS certificate of node {node} {end}"))
        };
        [own].into_iter().chain(others).filter_map(warning).collect()
    }

    /// The links to members over which this node has forwarded requests.
    pub(super) fn links(&self) -> Vec<Link> {
        let view = self.replica.view();
        self.links
            .report()
            .into_iter()
            .filter(|link| view.ledger.members().contains_key(&link.node))
            .collect()
    }

    /// Client connections of `nodes` and of this node.
    pub(super) fn connections(&self, nodes: &Nodes) -> Connections {
        let (metrics, gate) = (self.recorder.metrics(), self.gate.in_numbers());
        Connections {
            in_use: Some(nodes.connections()),
            limit: Some(self.replica.view().ledger.limits().connections.into()),
            capacity: Some(nodes.capacity(|capacity| capacity.actual)),
            here: Some(metrics.total(Metric::ConnectionsOpen)),
            share_here: Some(gate.share.into()),
            guaranteed_here: Some(gate.guaranteed.into()),
            share_ends_in_ms: gate.ends_in_ms,
            total_here: Some(metrics.total(Metric::ConnectionsAccepted)),
            refused_here: metrics.by_label(Metric::ConnectionsRefused),
        }
    }

    /// Response time of a request since the start, for all methods together.
    pub(super) fn latency(&self) -> Latency {
        Latency::of(&self.recorder.metrics().durations(Metric::RequestDuration).values().sum())
    }

    /// Messages of clients on this node.
    pub(super) fn throughput(&self) -> Throughput {
        let metrics = self.recorder.metrics();
        let (received, sent) = (metrics.total(Metric::MessagesReceived), metrics.total(Metric::MessagesSent));
        // Results of tools with isError are no errors of the protocol.
        let by_code =
            metrics.by_label(Metric::RequestsFailed).into_iter().filter(|(code, _)| code != TOOL_ERROR);
        let history = self.history.lock();
        Throughput {
            messages_total: Some(received + sent),
            messages_in: Some(received),
            messages_out: Some(sent),
            errors: Some(by_code.map(|(_, count)| count).sum()),
            messages_per_second_1s: Some(history.messages_per_second(1)),
            messages_per_second_10s: Some(history.messages_per_second(10)),
            messages_per_second_1m: Some(history.messages_per_second(60)),
        }
    }

    /// The members without their reports.
    fn members(&self, replica: &ReplicaStatus) -> Vec<Member> {
        let draining = is_draining(&self.replica.view(), replica.node);
        let own = Member {
            id: replica.node,
            role: MemberRole::of(replica.voters.contains(&replica.node)),
            state: own_state(replica, draining),
            draining,
            down: self.replica.view().ledger.members().get(&replica.node).is_some_and(|member| member.down),
            peer: Some(self.peer_address.clone()),
            http: Some(self.http_address.clone()),
            healthy: Some(replica.store.healthy),
            lag: Some(replica.lag),
            last_contact_ms: Some(0),
            report: None,
        };
        let leader = leader(replica);
        let now_ms = clock::monotonic_ms();
        let of_leader = leader.map(|leader| self.cluster.last_message(leader, now_ms));
        let peers = replica.peers.iter().map(|peer| {
            let last_message = self.cluster.last_message(peer.id, now_ms);
            peer_member(&completed(peer, &last_message, of_leader.as_ref()), leader, last_message.is_silent)
        });
        let mut members: Vec<Member> = peers.chain([own]).collect();
        members.sort_by_key(|member| member.id);
        members
    }
}

/// The end of a certificate, from the value of its metric.
fn certificate_end(unix_us: u64) -> Option<CertificateEnd> {
    (unix_us > 0).then(|| CertificateEnd::new(unix_us / 1000, clock::unix_ms()))
}

/// A warning if the nodes could hold more of the cluster's limit with more open files.
fn files_warning(nodes: &Nodes, connections: &Connections) -> Option<String> {
    // Otherwise the missing nodes are the first cause.
    let limit = connections.limit.filter(|_| nodes.missing().is_empty())?;
    let possible = limit.min(nodes.capacity(|capacity| capacity.configured));
    let capacity = connections.capacity.filter(|capacity| *capacity < possible)?;
    Some(format!("open files lower the capacity to {capacity} connections; see: erlmcp-node doctor"))
}

/// The leader; without a majority the last known one leads no longer.
fn leader(replica: &ReplicaStatus) -> Option<u64> {
    replica.leader.filter(|_| replica.quorum_ok)
}

fn own_state(replica: &ReplicaStatus, draining: bool) -> State {
    match replica.role {
        Role::Leader if leader(replica).is_none() => State::Unknown,
        Role::Leader => State::Leader,
        _ if draining => State::Draining,
        role => role.into(),
    }
}

/// `peer` with what only the leader knows, by its last message, or by that of the peer itself.
fn completed(peer: &PeerStatus, last_message: &LastMessage, of_leader: Option<&LastMessage>) -> PeerStatus {
    let of_leader = of_leader.filter(|last_message| !last_message.is_silent);
    let contact =
        of_leader.and_then(|last_message| last_message.message.as_ref()?.contacts.get(&peer.id).copied());
    let Contact { healthy, lag, .. } = contact.unwrap_or_default();
    let own_lag = || last_message.message.as_ref().map(|message| message.report.total(Metric::RaftLag));
    PeerStatus {
        healthy: peer.healthy.or(healthy),
        lag: peer.lag.or(lag).or_else(own_lag),
        last_contact_ms: peer
            .last_contact_ms
            .or_else(|| last_message.message.as_ref().map(|_| last_message.silent_ms)),
        ..peer.clone()
    }
}

fn peer_member(peer: &PeerStatus, leader: Option<u64>, is_silent: bool) -> Member {
    let state = match peer {
        _ if is_silent && peer.healthy != Some(true) => State::Unreachable,
        _ if leader == Some(peer.id) => State::Leader,
        _ if peer.healthy == Some(false) => State::Unreachable,
        // Without a leader, a node has contact with voting nodes only.
        _ if leader.is_none() && peer.healthy.is_none() => State::Unknown,
        _ if peer.draining => State::Draining,
        _ if peer.voter => State::Follower,
        _ => State::Learner,
    };
    Member {
        id: peer.id,
        role: MemberRole::of(peer.voter),
        state,
        draining: peer.draining,
        down: peer.down,
        peer: Some(peer.peer_address.clone()),
        http: Some(peer.http_address.clone()),
        healthy: peer.healthy,
        lag: peer.lag,
        last_contact_ms: peer.last_contact_ms,
        report: None,
    }
}

fn health(replica: &ReplicaStatus, members: &[Member], problems: &[String]) -> Health {
    let is_silent = |member: &Member| matches!(member.state, State::Unreachable);
    if !replica.quorum_ok {
        Health::NoQuorum
    } else if members.iter().any(is_silent) || !replica.formation.complete || !problems.is_empty() {
        Health::Degraded
    } else {
        Health::Ok
    }
}
