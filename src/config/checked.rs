//! The configuration of one node, proven: every value in its range and all of them fit together.
//!
//! A [`Config`] is valid and need not be checked again. Relative paths stay relative to the working
//! directory. This file uses neither the file system nor the network.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::Deserialize;

use super::AccessMode;
use super::address::{Address, Listen, network};
use super::clients::tool_rate;
use super::cluster::KnownNode;
use super::error::{ConfigError, Problem};
use super::gateway::Instances;
use super::overlay::{Settings, Sources};
use super::sections::Sections;

/// The configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which node this is, from 1.
    pub node_id: u64,
    /// Every section as written, defaults filled in.
    pub sections: Sections,
    /// Address on which HTTP listens.
    pub http_listen: SocketAddr,
    /// Address for clients over plain TCP; `None` if that port is off.
    pub tcp_listen: Option<SocketAddr>,
    /// Address for the other nodes.
    pub peer_listen: SocketAddr,
    /// Address for operators; `None` if that port is off.
    pub admin_listen: Option<SocketAddr>,
    /// HOST:PORT that the other nodes use to reach this one.
    pub peer_advertise: String,
    /// All known nodes, including this one: the configured list, or local nodes by their ports.
    pub nodes: Vec<KnownNode>,
    /// Whether `nodes` was written by the user.
    pub nodes_are_listed: bool,
    /// This node's own directory, `data/clusterN`.
    pub node_dir: PathBuf,
    /// The file with the cluster's secret.
    pub secret_file: PathBuf,
    /// The file with the operator's token.
    pub admin_token_file: PathBuf,
    /// Whether clients need a credential, with `access.mode = "auto"` decided.
    pub is_access_required: bool,
    /// Source of each value.
    pub settings: Settings,
}

/// Distance of a node's ports from the base: B+N-1 for HTTP, B+1020+N for TCP, B+1120+N for peers, B+1220+N
/// for operators.
const TCP_OFFSET: u64 = 1020;
const PEER_OFFSET: u64 = 1120;
const ADMIN_OFFSET: u64 = 1220;

/// The largest `--id`; node ids are also written into session ids.
pub const NODE_ID_MAX: u64 = 1_000_000;

impl Config {
    /// Reads all sources for node `node_id` (1 to [`NODE_ID_MAX`]).
    ///
    /// # Errors
    /// Everything that is wrong, one [`Problem`] each.
    pub fn load(node_id: u64, sources: &Sources) -> Result<Self, ConfigError> {
        Self::check(node_id, Settings::read(sources)?)
    }

    /// Proves that the settings fit together for this node.
    ///
    /// # Errors
    /// Everything that does not fit.
    pub fn check(node_id: u64, settings: Settings) -> Result<Self, ConfigError> {
        assert!(
            (1..=NODE_ID_MAX).contains(&node_id),
            "node id {node_id} must be between 1 and \
            {NODE_ID_MAX}"
        );
        let sections = match Sections::deserialize(settings.to_table()) {
            Ok(sections) => sections,
            Err(error) => unreachable!("the table of keys and the structs of the sections differ: {error}"),
        };
        let mut check = Check { node_id, settings: &settings, sections: &sections, errors: Vec::new() };
        check.order();
        check.tls();
        check.lists();
        check.clients();
        let ports = check.ports();
        check.exposure(&ports);
        check.reachability(&ports);
        let errors = check.errors;
        if !errors.is_empty() {
            return Err(ConfigError { errors });
        }
        let told = told_address(&sections, node_id).map(|(_, address)| address.to_string());
        let peer_advertise = told.unwrap_or_else(|| ports.peer.to_string());
        let nodes = known_nodes(&sections, node_id, ports.peer);
        let data_dir = PathBuf::from(&sections.cluster.data_dir);
        let node_dir = data_dir.join(format!("cluster{node_id}"));
        let or_auto = |text: &str, auto: PathBuf| if text == "auto" { auto } else { PathBuf::from(text) };
        Ok(Config {
            node_id,
            is_access_required: is_access_required(&sections, &ports),
            http_listen: ports.http,
            tcp_listen: ports.tcp,
            peer_listen: ports.peer,
            admin_listen: ports.admin,
            peer_advertise,
            nodes,
            nodes_are_listed: !sections.cluster.nodes.is_empty(),
            secret_file: or_auto(&sections.cluster.secret_file, data_dir.join("cluster.secret")),
            admin_token_file: or_auto(&sections.admin.token_file, node_dir.join("admin.token")),
            node_dir,
            sections,
            settings,
        })
    }
}

/// Addresses on which this node listens.
struct Ports {
    http: SocketAddr,
    tcp: Option<SocketAddr>,
    peer: SocketAddr,
    admin: Option<SocketAddr>,
}

/// The checks in progress.
struct Check<'a> {
    node_id: u64,
    settings: &'a Settings,
    sections: &'a Sections,
    errors: Vec<Problem>,
}

impl Check<'_> {
    fn error(&mut self, key: &str, value: impl ToString, wanted: impl Into<String>) {
        let origin = self.settings.origin(key);
        let (key, value, wanted) = (key.to_string(), value.to_string(), wanted.into());
        self.errors.push(Problem::Value { origin, key, value, wanted });
    }

    /// Pairs of keys of which one bounds the other.
    fn order(&mut self) {
        let s = self.sections;
        let (heartbeat, min, max) = (s.raft.heartbeat_ms, s.raft.election_min_ms, s.raft.election_max_ms);
        if heartbeat.saturating_mul(2) > min {
            let wanted = format!("at most half of raft.election_min_ms, which is {min}");
            self.error("raft.heartbeat_ms", heartbeat, wanted);
        }
        if max <= min {
            self.error(
                "raft.election_max_ms",
                max,
                format!("more than raft.election_min_ms, which is {min}"),
            );
        }
        for (key, kind) in [("http.listen", s.http.listen), ("peer.listen", s.peer.listen)] {
            if kind == Listen::Off {
                self.error(key, "\"off\"", "\"auto\" or an address; a node needs it");
            }
        }
    }

    /// A certificate needs its key, and a key alone would leave TLS off unnoticed.
    fn tls(&mut self) {
        let tls = &self.sections.tls;
        let (key, file, other) = match (tls.cert_file.is_empty(), tls.key_file.is_empty()) {
            (false, true) => ("tls.cert_file", &tls.cert_file, "tls.key_file"),
            (true, false) => ("tls.key_file", &tls.key_file, "tls.cert_file"),
            _ => return,
        };
        self.error(key, format!("\"{file}\""), format!("given together with {other}"));
    }

    /// Elements of lists against each other.
    fn lists(&mut self) {
        let s = self.sections;
        let mut ids = BTreeSet::new();
        for (index, node) in s.cluster.nodes.iter().enumerate() {
            if !ids.insert(node.id) {
                self.error(&format!("cluster.nodes[{index}].id"), node.id, "a number that no other node has");
            }
        }
        let mut names = BTreeSet::new();
        for (index, upstream) in s.upstream.iter().enumerate() {
            let key = |name: &str| format!("upstream[{index}].{name}");
            if !names.insert(upstream.name.as_str()) {
                let value = format!("\"{}\"", upstream.name);
                self.error(&key("name"), value, "a name that no other upstream has");
            }
            if upstream.command.is_some() == upstream.url.is_some() {
                let value = format!("\"{}\"", upstream.name);
                self.error(&key("name"), value, "given either command or url, and not both");
            }
            if let Some(url) = upstream.url.as_ref().filter(|url| !is_http(url)) {
                self.error(
                    &key("url"),
                    format!("\"{url}\""),
                    "an address that begins with http:// or https://",
                );
            }
            if upstream.processes > 1 && (upstream.url.is_some() || upstream.instances == Instances::Session)
            {
                self.error(
                    &key("processes"),
                    upstream.processes,
                    "1 with url or with instances = \"session\"",
                );
            }
            for name in &upstream.forward_headers {
                if let Some(wanted) = upstream.refusal_to_forward(name) {
                    self.error(&key("forward_headers"), format!("\"{name}\""), wanted);
                }
            }
            if let Some(other) = s.upstream[..index].iter().find(|other| upstream.has_uris_of(other)) {
                let (name, value) =
                    upstream.prefix.as_ref().map_or(("name", &upstream.name), |it| ("prefix", it));
                let wanted = format!(
                    "different from that of upstream \"{}\" in more than case and punctuation, because it is part \
                     of URIs; set another prefix",
                    other.name
                );
                self.error(&key(name), format!("\"{value}\""), &wanted);
            }
        }
    }

    fn clients(&mut self) {
        let lists = [
            ("http.trusted_proxies", &self.sections.http.trusted_proxies),
            ("limits.exempt", &self.sections.limits.exempt),
        ];
        for (key, list) in lists {
            for text in list.iter().filter(|text| network(text).is_none()) {
                self.error(
                    key,
                    format!("\"{text}\""),
                    "an IP address or a block of them, such as \"10.0.0.7\", \"10.0.0.0/8\" or \"fd00::/8\"",
                );
            }
        }
        for text in self.sections.limits.tools.iter().filter(|text| tool_rate(text).is_none()) {
            let wanted =
                "the name of a tool and its calls per second, such as \"search=2\" or \"github__*=5\"";
            self.error("limits.tools", format!("\"{text}\""), wanted);
        }
    }

    fn ports(&mut self) -> Ports {
        let base = u64::from(self.sections.cluster.port_base);
        let needs_peer_port = self.sections.cluster.nodes.is_empty();
        let highest = base + ADMIN_OFFSET + self.node_id;
        let uses_auto = self.sections.http.listen == Listen::Auto
            || self.sections.peer.listen == Listen::Auto
            || self.sections.tcp.listen == Listen::Auto
            || self.sections.admin.listen == Listen::Auto
            || needs_peer_port;
        if uses_auto && highest > u64::from(u16::MAX) {
            let wanted =
                format!("so that port_base + {ADMIN_OFFSET} + id ({highest}) is a port, at most 65535");
            self.error("cluster.port_base", base, wanted);
        }
        let auto = |port: u64| {
            SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), u16::try_from(port).unwrap_or(u16::MAX))
        };
        let resolve = |listen: Listen, port: u64| match listen {
            Listen::Auto => Some(auto(port)),
            Listen::Off => None,
            Listen::At(address) => Some(address),
        };
        let (http, peer) = (base + self.node_id - 1, base + PEER_OFFSET + self.node_id);
        let told = told_address(self.sections, self.node_id).map(|(_, address)| listened_on(address));
        let own = told.filter(|_| self.sections.peer.listen == Listen::Auto);
        Ports {
            http: resolve(self.sections.http.listen, http).unwrap_or_else(|| auto(http)),
            peer: own.or_else(|| resolve(self.sections.peer.listen, peer)).unwrap_or_else(|| auto(peer)),
            tcp: resolve(self.sections.tcp.listen, base + TCP_OFFSET + self.node_id),
            admin: resolve(self.sections.admin.listen, base + ADMIN_OFFSET + self.node_id),
        }
    }

    /// Addresses with which nodes on different machines cannot form a cluster.
    fn reachability(&mut self, ports: &Ports) {
        let Some((key, told)) = told_address(self.sections, self.node_id) else { return };
        let is_local = |address: &str| listened_on(address).ip().is_loopback();
        if is_local(told) {
            let mut others = self.sections.cluster.nodes.iter().filter(|node| node.id != self.node_id);
            if let Some(other) = others.find(|node| !is_local(&node.peer)) {
                let wanted = format!("an address that node {} at {} can reach", other.id, other.peer);
                self.error(&key, format!("\"{told}\""), wanted);
            }
        } else if ports.peer.ip().is_loopback() && ports.peer.port() == listened_on(told).port() {
            let wanted = format!("\"auto\", because the other nodes use {told} to reach this one ({key})");
            self.error("peer.listen", format!("\"{}\"", ports.peer), wanted);
        }
    }

    /// Ports for clients and operators that others than this machine can reach.
    fn exposure(&mut self, ports: &Ports) {
        if self.sections.connections.insecure {
            return;
        }
        let is_required = is_access_required(self.sections, ports);
        let is_encrypted = self.sections.tls.is_on() || !self.sections.http.trusted_proxies.is_empty();
        let all = [
            ("http.listen", Some(ports.http), is_encrypted),
            ("tcp.listen", ports.tcp, is_encrypted),
            // Probes and Prometheus send no secret.
            ("admin.listen", ports.admin, true),
        ];
        for (key, address, is_safe) in all {
            if let Some(address) = address.filter(|address| is_exposed(*address) && !(is_required && is_safe))
            {
                let origin = self.settings.origin(key);
                self.errors.push(Problem::Insecure { origin, key, address, is_open: !is_required });
            }
        }
    }
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn is_access_required(sections: &Sections, ports: &Ports) -> bool {
    match sections.access.mode {
        AccessMode::Auto => {
            !sections.connections.insecure && (is_exposed(ports.http) || ports.tcp.is_some_and(is_exposed))
        }
        mode => mode == AccessMode::Required,
    }
}

/// HOST:PORT that the configuration gives the other nodes to reach this one, with its key.
fn told_address(sections: &Sections, node_id: u64) -> Option<(String, &str)> {
    if let Address::At(address) = &sections.peer.advertise {
        return Some(("peer.advertise".to_string(), address));
    }
    let index = sections.cluster.nodes.iter().position(|node| node.id == node_id)?;
    Some((format!("cluster.nodes[{index}].peer"), &sections.cluster.nodes[index].peer))
}

/// Address to listen on so that a node is reached at HOST:PORT. For a host name, which only the network can
/// resolve, that is every address of the machine.
fn listened_on(address: &str) -> SocketAddr {
    address.parse().unwrap_or_else(|_| {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let ip = if host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        SocketAddr::new(ip.into(), port.parse().unwrap_or_default())
    })
}

/// The nodes of the file; without a list, as many local ones as the cluster should have, and this one.
fn known_nodes(sections: &Sections, node_id: u64, own_peer: SocketAddr) -> Vec<KnownNode> {
    if !sections.cluster.nodes.is_empty() {
        return sections.cluster.nodes.clone();
    }
    let base = u64::from(sections.cluster.port_base);
    let count = u64::from(sections.cluster.nodes_expected);
    let local = |id: u64| KnownNode {
        id,
        peer: if id == node_id {
            own_peer.to_string()
        } else {
            format!("127.0.0.1:{}", base + PEER_OFFSET + id)
        },
        http: (id != node_id).then(|| format!("127.0.0.1:{}", base + id - 1)),
    };
    (1..=count).chain((node_id > count).then_some(node_id)).map(local).collect()
}

fn is_http(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'))
}

#[cfg(test)]
#[path = "checked_tests.rs"]
mod tests;
