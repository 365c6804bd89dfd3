//! The port and the socket of operators. Clients cannot fill them: they have connections and threads of their
//! own, and close last.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::admin::{self, AdminRoutes};
use crate::admission::{CurrentRates, Gate};
use crate::config::ServiceConfig;
use crate::net::{self, Ending, Listener, ListenerOptions, TlsAcceptor};
use crate::transport::HttpProtocol;

/// Connections of each, and as many that are refused.
const CONNECTIONS_MAX: u32 = 64;
/// Time for the last responses, in milliseconds.
const CLOSE_MS: u64 = 100;

/// Serves `routes` at `port`, with `tls` if that is on, and at the socket in `node_dir` until `close`.
pub(super) async fn serve(
    port: Option<TcpListener>,
    tls: Option<Arc<TlsAcceptor>>,
    node_dir: PathBuf,
    routes: AdminRoutes,
    close: CancellationToken,
) {
    let mut config = ServiceConfig::default();
    // The next one replaces the one that has been silent longest.
    config.connections.evict_idle_ms = 0;
    config.drain.timeout_ms = CLOSE_MS;
    let serve = |listener, routes| {
        let ending = Ending::at_once(close.clone());
        let http = HttpProtocol::new((None, routes), &config, &ending, CurrentRates::default(), tls.clone());
        let options = ListenerOptions {
            gate: Gate::alone(CONNECTIONS_MAX),
            recorder: Arc::default(),
            rates: CurrentRates::default(),
            refused_max: CONNECTIONS_MAX as usize,
            ending,
        };
        net::serve(listener, http, &config, options)
    };
    let at_port = async {
        if let Some(port) = port {
            serve(Listener::Tcp(port), admin::Entrance::OperatorPort.mark(routes.clone())).await;
        }
    };
    let at_socket = async {
        match admin::open_socket(&node_dir) {
            Ok(socket) => serve(Listener::Unix(socket), admin::Entrance::Socket.mark(routes.clone())).await,
            Err(error) => {
                let dir = node_dir.display();
                tracing::warn!(%error, %dir, "no socket for operators; commands need --url and --token-file");
            }
        }
    };
    tokio::join!(at_port, at_socket);
}
