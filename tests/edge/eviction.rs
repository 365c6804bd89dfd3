//! Eviction for new clients at a node whose share is used up: idle connections leave for them, used ones
//! never do.

use std::time::Duration;

use erlmcp::telemetry::metrics::Metric;
use tokio::time::sleep;

use crate::fake::until;
use crate::server::{Server, initialize};
use crate::wire::Wire;

/// Connections that the node may have.
const PLACES: u32 = 3;
/// A connection that has carried nothing for so long leaves.
const IDLE_MS: u64 = 50;

async fn served(server: &Server) -> Wire {
    let mut wire = server.wire().await;
    assert_eq!(wire.post(&[], &initialize("2025-11-25")).await.status, 200);
    wire
}

async fn small() -> Server {
    Server::with(|config| {
        config.http.connections_max = PLACES;
        config.connections.evict_idle_ms = IDLE_MS;
        // No timeout frees a slot while the test waits.
        (config.http.first_message_timeout_ms, config.http.header_timeout_ms) = (600_000, 600_000);
    })
    .await
}

async fn age() {
    sleep(Duration::from_millis(IDLE_MS + 10)).await;
}

#[tokio::test]
async fn the_longest_idle_connection_is_closed_for_a_new_client() {
    let server = small().await;
    let (mut first, mut second) = (served(&server).await, served(&server).await);
    // Ages are in milliseconds.
    sleep(Duration::from_millis(5)).await;
    let mut third = served(&server).await;
    age().await;
    assert_eq!(first.post(&[], &initialize("2025-11-25")).await.status, 200);
    let mut newcomer = served(&server).await;
    second.closed().await;
    for kept in [&mut first, &mut third, &mut newcomer] {
        assert_eq!(kept.post(&[], &initialize("2025-11-25")).await.status, 200);
    }
    until("three connections", || server.total(Metric::ConnectionsOpen) == u64::from(PLACES)).await;
}

#[tokio::test]
async fn a_connection_that_is_not_idle_for_long_enough_is_not_closed() {
    let server = Server::with(|config| {
        config.http.connections_max = 1;
        config.connections.evict_idle_ms = 3_600_000;
    })
    .await;
    let mut used = served(&server).await;
    age().await;
    let refused = server.wire().await.post(&[], &initialize("2025-11-25")).await;
    assert_eq!(refused.error(), (503, 50_301));
    assert_eq!(used.post(&[], &initialize("2025-11-25")).await.status, 200);
}

#[tokio::test]
async fn a_connection_that_listens_is_not_closed() {
    let server = small().await;
    let mut sessions = Vec::new();
    for _ in 1..PLACES {
        sessions.push(server.session().await);
        until("its connection is closed", || server.total(Metric::ConnectionsOpen) == 0).await;
    }
    let mut listening = Vec::new();
    for session in sessions {
        let mut wire = server.wire().await;
        wire.send_other("GET", &[("mcp-session-id", &session)]).await;
        assert_eq!(wire.head().await.status, 200);
        listening.push(wire);
    }
    let mut used = served(&server).await;
    age().await;
    let _newcomer = served(&server).await;
    used.closed().await;
    assert_eq!(server.total(Metric::ConnectionsOpen), u64::from(PLACES), "those that listen are still there");
}

#[tokio::test]
async fn new_clients_that_arrive_together_each_get_a_slot() {
    let server = small().await;
    let mut idle = Vec::new();
    for _ in 0..PLACES {
        idle.push(served(&server).await);
    }
    age().await;
    let newcomers = (0..PLACES).map(|_| served(&server));
    let newcomers = futures_util::future::join_all(newcomers).await;
    for mut wire in idle {
        wire.closed().await;
    }
    assert_eq!(newcomers.len(), PLACES as usize);
    assert_eq!(server.total(Metric::ConnectionsOpen), u64::from(PLACES));
}
