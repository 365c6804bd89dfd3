//! A node without a free slot: probes and the operator reach it, clients are refused.

use std::time::Duration;

use erlmcp::telemetry::metrics::Metric;
use tokio::time::Instant;

use crate::clock;
use crate::server::{Server, initialize};
use crate::wire::{Reply, Wire};

/// Clients that are answered at the same time although the node is full.
const REFUSED_MAX: usize = 256;

/// A node whose slots are all taken by the connections that come with it.
async fn full() -> (Server, Vec<Wire>) {
    let server = Server::with(|config| config.http.connections_max = 3).await;
    let mut idle = Vec::new();
    for _ in 0..3 {
        let mut wire = server.wire().await;
        assert_eq!(wire.post(&[], &initialize("2025-11-25")).await.status, 200);
        idle.push(wire);
    }
    (server, idle)
}

async fn ask(server: &Server, method: &str, path: &str, body: &str) -> Reply {
    let mut wire = server.wire().await;
    let length = body.len();
    wire.send(&format!("{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}"))
        .await;
    let reply = wire.reply().await;
    wire.closed().await;
    reply
}

#[tokio::test]
async fn probes_and_admin_requests_are_served_at_a_full_node_and_closed() {
    let (server, mut idle) = full().await;
    for (method, path, body) in [
        ("GET", "/livez", "ok\n"),
        ("GET", "/readyz?x=1", "ready\n"),
        ("POST", "/cluster/echo", "{\"node\":1}"),
    ] {
        let sent = if method == "POST" { body } else { "" };
        let reply = clock::stopped(ask(&server, method, path, sent)).await;
        assert_eq!((reply.status, reply.body.as_str()), (200, body), "{path}");
        assert_eq!(reply.header("connection"), Some("close"), "{path}");
    }
    assert_eq!(server.total(Metric::ConnectionsOpen), 3, "the operator was counted as a client");
    assert_eq!(idle[0].post(&[], &initialize("2025-11-25")).await.status, 200);
}

#[tokio::test]
async fn everything_else_is_refused_at_a_full_node() {
    let (server, _idle) = full().await;
    for path in ["/mcp", "/", "/livezz", "/clusters"] {
        let reply = ask(&server, "POST", path, &initialize("2025-11-25")).await;
        assert_eq!(reply.error(), (503, 50_301), "{path}");
        assert_eq!(reply.header("connection"), Some("close"), "{path}");
        assert!(reply.header("retry-after").is_some(), "{path}");
    }
}

#[tokio::test]
async fn an_admin_request_has_at_most_4096_bytes_at_a_full_node() {
    let (server, _idle) = full().await;
    for (size, status) in [(4095, 200), (4096, 200), (4097, 413)] {
        assert_eq!(ask(&server, "POST", "/cluster/echo", &"x".repeat(size)).await.status, status, "{size}");
    }
}

#[tokio::test]
async fn a_silent_connection_at_a_full_node_is_refused_after_a_second() {
    let (server, _idle) = full().await;
    let start = Instant::now();
    let mut wire = server.wire().await;
    assert_eq!(wire.reply().await.error(), (503, 50_301));
    assert!(start.elapsed() >= Duration::from_millis(900), "{:?}", start.elapsed());
}

#[tokio::test]
async fn many_health_checks_at_the_same_time_are_all_answered() {
    let (server, _idle) = full().await;
    let probes = (0..REFUSED_MAX).map(|_| ask(&server, "GET", "/livez", ""));
    for reply in clock::stopped(futures_util::future::join_all(probes)).await {
        assert_eq!(reply.status, 200);
    }
}
