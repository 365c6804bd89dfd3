//! A running edge and what a test needs of it.

use std::net::SocketAddr;
use std::sync::Arc;

use erlmcp::admission::{Gate, SharedBudget};
use erlmcp::auth::client_address::ClientAddress;
use erlmcp::config::ServiceConfig;
use erlmcp::mcp::{Provider, raw};
use erlmcp::monitor::Recorder;
use erlmcp::net::{self, Clients, Ending, Listener, ListenerOptions};
use erlmcp::pipeline::{Pipeline, PipelineOptions, Snapshot};
use erlmcp::router::{Router, TaskKey};
use erlmcp::telemetry::Traces;
use erlmcp::telemetry::metrics::Metric;
use erlmcp::transport::{HttpProtocol, HttpService, LineProtocol};
use erlmcp_ledger::{Budget, Command, Ledger, MemberClaim, VERSION};
use erlmcp_quota::{Event, LeaseHolder, Outlook};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::fake::Fake;
use crate::wire::Wire;
use crate::{clock, open_files};

/// One edge on its own port; it stops when it is dropped. Its timers run on the [`clock::steady`] clock.
pub struct Server {
    pub address: SocketAddr,
    pub tcp: SocketAddr,
    pub edge: Arc<HttpService>,
    pub fake: Arc<Fake>,
    pub recorder: Arc<Recorder>,
    pub stop: CancellationToken,
    pub serving: tokio::task::JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Server {
    pub async fn start() -> Server {
        Server::with(|_| {}).await
    }

    /// A metric of the node now.
    pub fn total(&self, metric: Metric) -> u64 {
        self.recorder.metrics().total(metric)
    }

    /// One of whose configuration the test changes something.
    pub async fn with(change: impl FnOnce(&mut ServiceConfig)) -> Server {
        Server::ending(change, Ending::at_once(CancellationToken::new())).await
    }

    /// One whose end is in the hands of the test.
    pub async fn ending(change: impl FnOnce(&mut ServiceConfig), ending: Ending) -> Server {
        clock::steady();
        open_files::raise_limit();
        let mut config = ServiceConfig::default();
        // Idle time is real time.
        config.connections.evict_idle_ms = 3_600_000;
        config.http.allowed_hosts = vec!["mcp.example.com".to_owned()];
        config.http.allowed_origins = vec!["https://app.example.com".to_owned()];
        change(&mut config);
        let config = Arc::new(config);
        let bind =
            || net::bind(([127, 0, 0, 1], 0).into(), 1024, config.connections.socket_buffer_bytes).unwrap();
        let (socket, tcp_socket) = (bind(), bind());
        let (address, tcp) = (socket.local_addr().unwrap(), tcp_socket.local_addr().unwrap());
        let fake = Fake::new();
        let stop = ending.drain.clone();
        let recorder = Arc::new(Recorder::default());
        let router = Router::start(
            vec![fake.clone() as Arc<dyn Provider>],
            std::time::Duration::from_secs(8),
            TaskKey::random(),
            recorder.metrics().clone(),
            &stop,
        );
        let gate = Gate::alone(config.http.connections_max);
        let mut budget = SharedBudget::default();
        // Tests of rates exempt no address. Their messages pass a budget of the cluster too.
        if config.limits.exempt.is_empty() {
            let _ = gate.handle(Event::View(with_a_budget()));
            budget = SharedBudget::of_cluster(&gate);
        }
        let pipeline = Pipeline::start(PipelineOptions {
            homes: None,
            traces: Traces::default(),
            budget,
            snapshots: tokio::sync::watch::channel(Snapshot::new(
                router.routes(),
                &config,
                erlmcp::access::Access::new(false),
            ))
            .1,
            router,
            recorder: recorder.clone(),
            server_info: raw(&json!({ "name": "test", "version": "1" })),
            session_ids: erlmcp::session::SessionIds::new(b"secret", 7),
            config: config.clone(),
            drain: ending.state.clone(),
            stop: stop.clone(),
        });
        let rates = pipeline.rates();
        let edge = HttpService::new(pipeline, config.clone(), address);
        let routes = edge.routes().merge(about_the_node());
        let http = HttpProtocol::new((Some(edge.clone()), routes), &config, &ending, rates.clone(), None);
        let options = ListenerOptions { gate, recorder: recorder.clone(), rates, refused_max: 256, ending };
        let (clients, lines) =
            (Clients::new(&config, options), LineProtocol::new(edge.clone(), http.clone()));
        let serving = tokio::spawn(async move {
            let by_http = clients.accept(Listener::Tcp(socket), http);
            let by_tcp = clients.accept(Listener::Tcp(tcp_socket), lines);
            clients.serve(async { _ = tokio::join!(by_http, by_tcp) }).await;
        });
        Server { address, tcp, edge, fake, recorder, stop, serving }
    }

    pub async fn wire(&self) -> Wire {
        Wire::connect(self.address).await
    }

    /// Opens a legacy session and returns its id.
    pub async fn session(&self) -> String {
        self.session_of("2025-11-25").await
    }

    pub async fn session_of(&self, version: &str) -> String {
        let mut wire = self.wire().await;
        let reply = wire.post(&[], &initialize(version)).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.header("mcp-session-id").unwrap().to_owned()
    }
}

/// A cluster with a budget of messages that no test uses up.
fn with_a_budget() -> Outlook {
    let mut ledger = Ledger::default();
    let claim = MemberClaim {
        peer_address: "a:1".to_owned(),
        http_address: String::new(),
        incarnation: Default::default(),
        name: String::new(),
        reads: VERSION,
    };
    let found = Command::Found {
        cluster_id: "test".to_owned(),
        node: 1,
        claim,
        limits: Default::default(),
        budget: Budget::new(100_000_000, 1),
    };
    ledger.apply(1, &found);
    let me = LeaseHolder {
        node: 1,
        incarnation: Default::default(),
        instance: Default::default(),
        start: 1,
        nodes_expected: 1,
    };
    Outlook::of(&ledger, &me)
}

/// Stands in for the routes of the operator.
fn about_the_node() -> axum::Router {
    use axum::Extension;
    use axum::routing::{get, post};
    axum::Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(|| async { "ready\n" }))
        .route(
            "/cluster/client",
            get(|Extension(client): Extension<ClientAddress>| async move { client.0.to_string() }),
        )
        .route("/cluster/echo", post(|body: String| async { body }))
}

pub fn initialize(version: &str) -> String {
    json!({ "jsonrpc": "2.0", "id": 0, "method": "initialize", "params": {
        "protocolVersion": version, "capabilities": { "elicitation": {} },
        "clientInfo": { "name": "test", "version": "1" } } })
    .to_string()
}
