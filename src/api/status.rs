//! The complete status: first what matters for the cluster, then its members and the responding node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::certificate::CertificateEnd;
use super::members::{Load, Member};
use super::metrics::{Connections, Serving, plural};
use super::since::since;
use super::states::{Health, State};
use super::upstreams::{HealthState, Upstream};
use super::{AccessSummary, Link, PeerPort, Store};

/// Broken upstreams that have a line each, so that a status fits on a screen.
const BROKEN_SHOWN_MAX: usize = 5;

/// Response to `GET /cluster/status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Health of the cluster, as the responding node sees it.
    pub health: Health,
    /// The node that leads, if known.
    pub leader: Option<u64>,
    /// Number of nodes.
    pub nodes: NodeCounts,
    /// Connections of clients.
    pub connections: Connections,
    /// State of each upstream.
    pub upstreams: Vec<Upstream>,
    /// Problems of the nodes' disks and of the links between them, a line for each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// What an operator should know although it does not affect the health, a line for each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The members, by id.
    pub members: Vec<Member>,
    /// Identity and load of the cluster.
    pub cluster: ClusterSummary,
    /// The responding node. The fields below are its own.
    pub node: NodeSummary,
    /// The Raft term.
    pub term: u64,
    /// The last entry of the log applied on this node.
    pub applied: Option<u64>,
    /// Entries about shares of the connection limit, and about nodes that are up or down, that this node has
    /// applied since its start. The others are changes of the group and admin requests.
    pub share_entries: Option<u64>,
    /// The last committed entry that the node knows.
    pub committed: Option<u64>,
    /// The last entry of this node's log; those after `committed` are not decided yet.
    pub last_log: Option<u64>,
    /// Committed entries not yet applied on this node.
    pub lag: Option<u64>,
    /// Milliseconds since a majority last responded to the leader, as far as this node knows. After half a
    /// lease the node is not ready. `None` also if there was no such response since the start.
    pub majority_contact_ms: Option<u64>,
    /// The API keys and roles that this node applies.
    pub access: AccessSummary,
    /// Sessions and calls of clients.
    pub serving: Serving,
    /// Links over which this node has forwarded requests to the nodes that have their sessions or calls.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<Link>,
    /// End of this node's TLS certificate; `None` without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateEnd>,
    /// The store of this node.
    pub store: Option<Store>,
    /// Requests and connections that this node's peer port refused.
    pub peer_port: Option<PeerPort>,
}

/// Number of the cluster's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCounts {
    /// Members that report that they are ready for new clients.
    pub ready: usize,
    /// All members.
    pub total: usize,
}

/// The group, as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSummary {
    /// Its id, drawn when it was founded.
    pub id: String,
    /// Its name in the configuration.
    pub name: String,
    /// `formed`, or `forming 2/4`.
    pub formation: String,
    /// Nodes whose metrics are unknown: they are in no sum.
    pub missing_nodes: Vec<u64>,
    /// Load of all nodes together.
    #[serde(flatten)]
    pub load: Load,
}

/// The responding node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSummary {
    /// Its id.
    pub id: u64,
    /// Role in the Raft group.
    pub role: State,
    /// Whether the node is ready for new clients.
    pub ready: bool,
    /// Every reason why not; empty if they may.
    pub not_ready_because: Vec<String>,
    /// The version of the program.
    pub version: String,
    /// Seconds since the start.
    pub uptime_s: u64,
    /// Calendar time of the start, in milliseconds since 1970.
    pub started_at_unix_ms: u64,
}

fn link_text(Link { node, connections, in_flight, forwarded, failed, problem }: &Link) -> String {
    let state =
        problem.clone().unwrap_or_else(|| format!("{connections} connection{}", plural(*connections)));
    format!("{forwarded} to node {node}: {in_flight} in flight, {failed} failed; {state}")
}

impl Status {
    /// The first lines of the page for people, each with label and text. Missing values are omitted.
    #[must_use]
    pub fn summary(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("health", self.health.to_string()),
            ("leader", self.leader.map_or("none".to_owned(), |id| format!("node {id}"))),
            ("nodes", self.nodes_text()),
            ("connections", self.connections.in_cluster()),
            ("upstreams", self.upstreams_text()),
        ];
        let broken: Vec<&Upstream> = self.upstreams.iter().filter(|one| one.is_broken()).collect();
        let shown = broken.iter().take(BROKEN_SHOWN_MAX);
        lines.extend(shown.map(|one| ("", format!("{}: {}", one.name, one.problem().unwrap_or("down")))));
        if broken.len() > BROKEN_SHOWN_MAX {
            let more = broken.len() - BROKEN_SHOWN_MAX;
            lines.push(("", format!("{more} more do not work, see: erlmcp-node upstream list")));
        }
        lines.push(("problem", self.without_majority()));
        lines.extend(self.problems.iter().map(|line| ("problem", line.clone())));
        lines.extend(self.warnings.iter().map(|line| ("warning", line.clone())));
        lines.retain(|(_, text)| !text.is_empty());
        lines
    }

    /// The lines below the members, as [`Status::summary`].
    #[must_use]
    pub fn details(&self) -> Vec<(&'static str, String)> {
        let ClusterSummary { name, id, .. } = &self.cluster;
        let mut lines = vec![
            ("cluster", if id.is_empty() { name.clone() } else { format!("{name}, id {id}") }),
            ("raft", self.consensus()),
            ("access", self.access.to_string()),
            ("this node", self.connections.to_string()),
            ("", self.serving.to_string()),
            ("certificate", self.certificate.map(|end| end.to_string()).unwrap_or_default()),
        ];
        lines.retain(|(_, text)| !text.is_empty());
        let labels = ["forwarded"].into_iter().chain(std::iter::repeat(""));
        lines.extend(labels.zip(self.links.iter().map(link_text)));
        lines
    }

    fn nodes_text(&self) -> String {
        let NodeCounts { ready, total } = self.nodes;
        match self.cluster.formation.as_str() {
            _ if total == 0 => self.cluster.formation.clone(),
            "formed" | "" => format!("{ready} of {total} ready"),
            forming => format!("{ready} of {total} ready, {forming}"),
        }
    }

    fn upstreams_text(&self) -> String {
        let is_usable = |one: &&Upstream| matches!(one.state, HealthState::Ready | HealthState::Asleep);
        match self.upstreams.len() {
            0 => "none".to_owned(),
            all => format!("{} of {all} ready", self.upstreams.iter().filter(is_usable).count()),
        }
    }

    /// Effect of a lost majority on clients, or "".
    fn without_majority(&self) -> String {
        if self.health != Health::NoQuorum {
            return String::new();
        }
        let guaranteed = self.connections.guaranteed_here.unwrap_or_default();
        let served = match (self.connections.share_ends_in_ms, self.connections.share_here) {
            (_, Some(0)) => "refuses clients".to_owned(),
            (Some(ms), _) if guaranteed == 0 => format!("serves its clients for {} more", since(ms)),
            (Some(ms), Some(all)) if all > guaranteed => {
                format!("goes on serving clients, after {} at most {guaranteed} of them", since(ms))
            }
            _ => format!("goes on serving up to {guaranteed} clients"),
        };
        format!("too few voting nodes respond; this node {served}. Start the nodes that do not respond")
    }

    fn consensus(&self) -> String {
        let mut text = format!("term {}", self.term);
        if let (Some(applied), Some(committed)) = (self.applied, self.committed) {
            text += &format!(", applied {applied} of {committed}");
        }
        if let Some(ms) = self.majority_contact_ms {
            text += &format!(", a majority responded {} ago", since(ms));
        }
        text
    }
}

impl fmt::Display for NodeSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.role != State::default() {
            write!(f, "{}, ", self.role)?;
        }
        let ready = if self.ready { "ready" } else { "not ready" };
        let uptime = since(self.uptime_s.saturating_mul(1000));
        write!(f, "{ready}, up {uptime}, version {}", self.version)
    }
}
