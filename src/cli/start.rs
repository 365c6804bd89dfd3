//! `start`: from the command line to a running node, and from its end to an exit code.
//!
//! The order matters: the configuration is checked before anything is opened, logging starts before the node,
//! and the limit on open files is raised before any thread or socket exists. `main` passes the node as a
//! function, so this file does not depend on it.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;

use super::args::StartArgs;
use super::ensure;
use super::error::CliError;
use super::init::{IDENTITY_FILE, JOIN_FILE};
use super::private;
use super::settings;
use crate::config::{Address, Config, Format, Listen};
use crate::node::Launch;
use crate::telemetry::{self, Lines};
use crate::util::open_files::OpenFiles;

/// Runs the node until it ends.
pub(super) fn start<E: Display>(
    args: &StartArgs,
    run_node: impl FnOnce(Launch) -> Result<(), E>,
) -> Result<String, CliError> {
    let launch = prepare(args)?;
    run_node(launch).map_err(|error| CliError::Node(error.to_string()))?;
    Ok(String::new())
}

fn prepare(args: &StartArgs) -> Result<Launch, CliError> {
    let mut flags = Vec::new();
    if args.insecure {
        flags.push(("--insecure", "connections.insecure", "true".to_string()));
    }
    if let Some(level) = &args.log {
        flags.push(("--log", "telemetry.log", level.clone()));
    }
    let sources = settings::sources(&args.config, &flags);
    let mut config = Config::load(args.id, &sources)?;
    let lines = match config.sections.telemetry.format {
        Format::Text => Lines::Text,
        Format::Json => Lines::Json,
    };
    telemetry::start(&config.sections.telemetry.log, lines)?;
    let join = match &args.join {
        Some(address) => Some(address.clone()),
        None => remembered_join(&config.node_dir)?,
    };
    if let Some(address) = &join {
        listen_towards(&mut config, address);
    }
    if args.init {
        ensure::initialised(&config, join.as_deref())?;
    }
    must_be_initialised(&config)?;
    private::warn_of_exposed(&[
        ("cluster secret", config.secret_file.as_path()),
        ("admin token", &config.admin_token_file),
    ]);
    let open_files = OpenFiles::raise(config.sections.runtime.open_files)
        .map_err(|source| CliError::System { what: "raise the limit on open files", source })?;
    must_leave_room(&config, open_files)?;
    Ok(Launch { config, sources, open_files, join })
}

/// A node that joins a cluster on another machine, and is in no list of nodes, listens where that machine can
/// reach it: on the address from which this machine sends to `member`.
fn listen_towards(config: &mut Config, member: &str) {
    let peer = &config.sections.peer;
    let is_chosen = peer.listen != Listen::Auto || peer.advertise != Address::Auto;
    if is_chosen || config.nodes.iter().any(|node| node.id == config.node_id) && config.nodes_are_listed {
        return;
    }
    // Connecting a UDP socket sends nothing.
    let own = |to: SocketAddr| {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).ok()?;
        socket.local_addr().ok()
    };
    let found = member.to_socket_addrs().ok().and_then(|mut all| all.find_map(own));
    if let Some(address) = found.filter(|address| !address.ip().is_loopback()) {
        config.peer_listen.set_ip(address.ip());
        config.peer_advertise = config.peer_listen.to_string();
    }
}

/// For a node that was never initialised, the error names the command, whichever of its files is missing
/// first.
fn must_be_initialised(config: &Config) -> Result<(), CliError> {
    if config.node_dir.join(IDENTITY_FILE).exists() {
        return Ok(());
    }
    let (dir, id) = (config.node_dir.display(), config.node_id);
    Err(CliError::NodeIdentity(format!("{dir} contains no node. Create it with: erlmcp-node init --id {id}")))
}

/// A node without room for a client would start, look healthy and refuse all clients, including operators.
fn must_leave_room(config: &Config, open_files: OpenFiles) -> Result<(), CliError> {
    let connections = &config.sections.connections;
    let (files, reserve) = (open_files.soft, u64::from(connections.reserve_files));
    let room = files.saturating_sub(reserve);
    if room == 0 {
        return Err(CliError::TooFewFiles { files, reserve });
    }
    if room < u64::from(connections.per_node) {
        let per_node = connections.per_node;
        tracing::warn!(
            "the limit of {files} open files allows only {room} connections, but connections.per_node is \
             {per_node}. `erlmcp-node doctor` shows how to raise the limit"
        );
    }
    Ok(())
}

/// Addresses that `init --join` left for the first start.
fn remembered_join(node_dir: &Path) -> Result<Option<String>, CliError> {
    let path = node_dir.join(JOIN_FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text.trim().to_string()).filter(|text| !text.is_empty())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CliError::File { what: "read", path, source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_to_join_through_is_remembered_from_init() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(remembered_join(folder.path()).unwrap(), None);
        std::fs::write(folder.path().join(JOIN_FILE), "10.0.0.1:9201\n").unwrap();
        assert_eq!(remembered_join(folder.path()).unwrap().as_deref(), Some("10.0.0.1:9201"));
    }
}
