//! The node's ports, bound early.

use std::sync::Arc;

use rustix::net::sockopt;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::error::NodeError;
use crate::config::Config;
use crate::net::{self, Certificate};

/// Every port of the node.
pub(super) struct Bound {
    pub(super) peer: std::net::TcpListener,
    pub(super) ports: Ports,
}

/// The ports for clients and operators.
pub(super) struct Ports {
    pub(super) http: TcpListener,
    pub(super) tcp: Option<TcpListener>,
    pub(super) admin: Option<TcpListener>,
    /// Their certificate, if they use TLS.
    pub(super) certificate: Option<Arc<Certificate>>,
}

impl Bound {
    /// Binds all ports of the configuration, for the runtime that it is called in; that of operators for
    /// `control`.
    ///
    /// # Errors
    /// [`NodeError::Bind`] with the port that cannot be had, or [`NodeError::Certificate`].
    pub(super) fn bind(config: &Config, control: &Handle) -> Result<Bound, NodeError> {
        let certificate = Certificate::open(&config.sections.tls)?;
        let backlog = config.sections.runtime.backlog;
        let failed = |what, address| move |source| NodeError::Bind { what, address, source };
        let open = |what, address, bytes| net::bind(address, backlog, bytes).map_err(failed(what, address));
        let buffer_bytes = config.sections.connections.socket_buffer_bytes;
        let http = open("HTTP", config.http_listen, buffer_bytes)?;
        let tcp = config.tcp_listen.map(|address| open("TCP", address, buffer_bytes)).transpose()?;
        warn_of_capped_buffers(&http, buffer_bytes as usize);
        let peer = open("peers", config.peer_listen, 0)?.into_std();
        let peer = peer.map_err(failed("peers", config.peer_listen))?;
        let _inside = control.enter();
        let admin = config.admin_listen.map(|address| open("operators", address, 0)).transpose()?;
        Ok(Bound { peer, ports: Ports { http, tcp, admin, certificate } })
    }
}

/// The kernel caps buffer sizes without an error, and in the same way for all ports.
fn warn_of_capped_buffers(port: &TcpListener, wanted_bytes: usize) {
    let sizes = [
        ("net.core.wmem_max", sockopt::socket_send_buffer_size(port)),
        ("net.core.rmem_max", sockopt::socket_recv_buffer_size(port)),
    ];
    // Linux reports twice the size that was set, see socket(7).
    let sizes = sizes.into_iter().filter_map(|(sysctl, size)| Some((sysctl, size.ok()? / 2)));
    let capped: Vec<String> = sizes
        .filter(|(_, bytes)| *bytes < wanted_bytes)
        .map(|(sysctl, bytes)| format!("{sysctl} from {bytes} to {wanted_bytes}"))
        .collect();
    if !capped.is_empty() {
        let raise = capped.join(" and ");
        tracing::warn!("the kernel caps connections.socket_buffer_bytes; raise the sysctl {raise}");
    }
}
