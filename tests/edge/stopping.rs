//! A node that stops: clients go first, probes are answered until the port closes.

use erlmcp::config::ServiceConfig;
use erlmcp::net::Ending;
use erlmcp::telemetry::metrics::Metric;
use serde_json::json;

use crate::fake::{call, in_time, until};
use crate::server::{Server, initialize};
use crate::wire::{Reply, Wire};

async fn start(change: impl FnOnce(&mut ServiceConfig)) -> (Server, Ending) {
    let ending = Ending::default();
    (Server::ending(change, ending.clone()).await, ending)
}

async fn livez(wire: &mut Wire) -> Reply {
    wire.send("GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await;
    wire.reply().await
}

fn is_sent_away(reply: &Reply) {
    assert_eq!(reply.error(), (503, 50_304));
    assert_eq!(reply.header("connection"), Some("close"), "{reply:?}");
    assert!(reply.header("retry-after").is_some(), "{reply:?}");
}

#[tokio::test]
async fn probes_are_answered_through_the_drain_and_after_it_until_the_port_closes() {
    let (mut server, ending) = start(|config| config.drain.timeout_ms = 600_000).await;
    let (session, mut busy) = (server.session().await, server.wire().await);
    busy.send_post(&[("mcp-session-id", &session)], &call(1, "wait", &json!({}))).await;
    server.fake.until_running(1).await;
    ending.drain.cancel();
    for _ in 0..40 {
        let mut probe = server.wire().await;
        let reply = livez(&mut probe).await;
        assert_eq!((reply.status, reply.header("connection")), (200, Some("close")));
    }
    is_sent_away(&server.wire().await.post(&[], &initialize("2025-11-25")).await);
    is_sent_away(&server.wire().await.other("GET", &[("mcp-session-id", &session)]).await);
    assert!(!ending.drained.is_cancelled(), "a call still runs");
    server.fake.gate.add_permits(1);
    assert_eq!(busy.reply().await.status, 200);
    in_time("the drain", ending.drained.cancelled()).await;
    assert_eq!(livez(&mut server.wire().await).await.status, 200);
    ending.close.cancel();
    (&mut server.serving).await.unwrap();
    assert!(tokio::net::TcpStream::connect(server.address).await.is_err());
}

#[tokio::test]
async fn probes_are_answered_although_no_slot_is_free_in_the_drain() {
    let (server, ending) = start(|config| {
        config.http.connections_max = 1;
        config.drain.timeout_ms = 600_000;
    })
    .await;
    let session = server.session().await;
    until("the slot is free", || server.total(Metric::ConnectionsOpen) == 0).await;
    let mut busy = server.wire().await;
    busy.send_post(&[("mcp-session-id", &session)], &call(1, "wait", &json!({}))).await;
    server.fake.until_running(1).await;
    ending.drain.cancel();
    assert_eq!(livez(&mut server.wire().await).await.status, 200);
    is_sent_away(&server.wire().await.post(&[], &initialize("2025-11-25")).await);
    server.fake.gate.add_permits(1);
    assert_eq!(busy.reply().await.status, 200);
}

#[tokio::test]
async fn a_client_that_connected_just_before_the_drain_is_answered() {
    let (server, ending) = start(|config| config.drain.timeout_ms = 600_000).await;
    let (mut probe, mut client, mut silent) = (server.wire().await, server.wire().await, server.wire().await);
    until("all are accepted", || server.total(Metric::ConnectionsOpen) == 3).await;
    ending.drain.cancel();
    tokio::task::yield_now().await;
    assert_eq!(livez(&mut probe).await.status, 200);
    is_sent_away(&client.post(&[], &initialize("2025-11-25")).await);
    silent.closed().await;
    in_time("the drain", ending.drained.cancelled()).await;
}

#[tokio::test]
async fn a_stopping_node_serves_and_asks_each_client_to_connect_elsewhere() {
    let (server, ending) = start(|_| {}).await;
    let session = server.session().await;
    let (mut busy, mut idle) = (server.wire().await, server.wire().await);
    let ping = crate::fake::request(1, "ping", &json!({}));
    let reply = busy.legacy(&session, &ping).await;
    assert_eq!((reply.status, reply.header("connection")), (200, None));
    busy.send_post(&[("mcp-session-id", &session)], &call(2, "wait", &json!({}))).await;
    server.fake.until_running(1).await;
    ending.state.stop();
    server.fake.gate.add_permits(1);
    for (wire, sent) in [(&mut busy, true), (&mut idle, false)] {
        if !sent {
            wire.send_post(&[("mcp-session-id", &session)], &ping).await;
        }
        let reply = wire.reply().await;
        assert_eq!((reply.status, reply.header("connection")), (200, Some("close")));
        wire.closed().await;
    }
    let reply = server.wire().await.post(&[], &initialize("2025-11-25")).await;
    assert_eq!((reply.status, reply.header("connection")), (200, Some("close")));
}

#[tokio::test]
async fn a_client_that_connected_before_the_port_closed_is_answered() {
    let (mut server, ending) = start(|_| {}).await;
    ending.drain.cancel();
    in_time("the drain", ending.drained.cancelled()).await;
    let mut probes = Vec::new();
    for _ in 0..20 {
        let mut probe = server.wire().await;
        probe.send("GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await;
        probes.push(probe);
    }
    ending.close.cancel();
    for probe in &mut probes {
        assert_eq!(probe.reply().await.status, 200);
    }
    (&mut server.serving).await.unwrap();
}

#[tokio::test]
async fn a_node_that_stops_takes_what_its_running_calls_wait_for() {
    let (server, ending) = start(|config| config.drain.timeout_ms = 600_000).await;
    let (session, mut busy) = (server.session().await, server.wire().await);
    let headers = [("mcp-session-id", session.as_str())];
    busy.send_post(&headers, &call(1, "ask", &json!({}))).await;
    busy.stream().await;
    let server_request = busy.message().await.unwrap().json();
    let mut cancelled = server.wire().await;
    cancelled.send_post(&headers, &call(2, "wait", &json!({}))).await;
    server.fake.until_running(2).await;
    ending.drain.cancel();
    is_sent_away(&server.wire().await.post(&headers, &call(3, "echo", &json!({}))).await);
    let cancel =
        json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": { "requestId": 2 } });
    assert_eq!(server.wire().await.post(&headers, &cancel.to_string()).await.status, 202);
    server.fake.until_running(1).await;
    let reply = json!({ "jsonrpc": "2.0", "id": server_request["id"], "result": { "action": "accept" } });
    assert_eq!(server.wire().await.post(&headers, &reply.to_string()).await.status, 202);
    assert!(busy.message().await.unwrap().json()["result"].to_string().contains("accept"));
    in_time("the drain", ending.drained.cancelled()).await;
}
