//! A client does not notice that its connection was parked, whatever it was doing at that moment.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use crate::server::Server;
use crate::wire::Wire;

/// Longer than the second after which a connection is parked. A client cannot observe that moment.
const PAUSE: Duration = Duration::from_millis(1_400);
const LIVEZ: &str = "GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// Begins a call whose stream has `count` events of `size` bytes, and ends when the gate is opened.
async fn flood(server: &Server, count: usize, size: usize, connection: &str) -> Wire {
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {
        "name": "flood", "arguments": { "count": count, "size": size }, "_meta": {
            "io.modelcontextprotocol/protocolVersion": "2026-07-28",
            "io.modelcontextprotocol/logLevel": "info",
            "io.modelcontextprotocol/clientCapabilities": {} } } });
    let headers = [
        ("mcp-protocol-version", "2026-07-28"),
        ("mcp-method", "tools/call"),
        ("mcp-name", "flood"),
        ("connection", connection),
    ];
    let mut wire = server.wire().await;
    wire.send_post(&headers, &call.to_string()).await;
    wire.stream().await;
    wire
}

/// Reads the stream of [`flood`] to its end.
async fn finish(server: &Server, wire: &mut Wire, count: usize, size: usize) {
    for _ in 0..count {
        assert_eq!(wire.message().await.unwrap().json()["params"]["data"].as_str().unwrap().len(), size);
    }
    server.fake.gate.add_permits(1);
    assert_eq!(wire.message().await.unwrap().json()["id"], 1);
    assert_eq!(wire.message().await, None);
}

#[tokio::test]
async fn a_request_is_answered_wherever_its_client_pauses() {
    let server = Server::start().await;
    let request = "POST /cluster/echo HTTP/1.1\r\nhost: localhost\r\ncontent-length: 5\r\n\r\nhello";
    let all = (0..request.len()).step_by(2).map(async |at| {
        let mut wire = server.wire().await;
        wire.send(&format!("{LIVEZ}{}", &request[..at])).await;
        assert_eq!(wire.reply().await.status, 200);
        sleep(PAUSE).await;
        wire.send(&request[at..]).await;
        assert_eq!(wire.reply().await.body, "hello", "paused after {at} bytes");
    });
    futures_util::future::join_all(all).await;
}

#[tokio::test]
async fn parking_does_not_extend_the_time_for_headers() {
    let server = Server::with(|config| config.http.header_timeout_ms = 1_500).await;
    let mut wire = server.wire().await;
    wire.send(LIVEZ).await;
    wire.reply().await;
    wire.send(&LIVEZ[..20]).await;
    wire.closed().await;
}

#[tokio::test]
async fn a_request_that_was_sent_during_a_parked_stream_is_answered_after_it() {
    let server = Server::start().await;
    let mut wire = flood(&server, 1, 1, "keep-alive").await;
    sleep(PAUSE).await;
    wire.send(LIVEZ).await;
    finish(&server, &mut wire, 1, 1).await;
    assert_eq!(wire.reply().await.body, "ok\n");
}

#[tokio::test]
async fn a_connection_closes_after_a_parked_stream_if_its_client_asked_for_that() {
    let server = Server::start().await;
    let mut wire = flood(&server, 1, 1, "close").await;
    sleep(PAUSE).await;
    finish(&server, &mut wire, 1, 1).await;
    wire.closed().await;
}

#[tokio::test]
async fn a_call_is_cancelled_when_the_client_closes_its_parked_stream() {
    let server = Server::with(|config| config.http.sse_keepalive_ms = 600_000).await;
    let mut wire = flood(&server, 1, 1, "keep-alive").await;
    wire.message().await;
    sleep(PAUSE).await;
    server.fake.until_running(1).await;
    drop(wire);
    server.fake.until_running(0).await;
}

#[tokio::test]
async fn a_client_that_reads_late_loses_no_byte() {
    let (server, count, size) = (Server::start().await, 400, 20_000);
    let mut wire = flood(&server, count, size, "keep-alive").await;
    sleep(PAUSE).await;
    finish(&server, &mut wire, count, size).await;
}

#[tokio::test]
async fn a_client_that_reads_late_loses_no_byte_of_a_stream_that_fills_the_socket_at_once() {
    let server = Server::with(|config| config.http.body_bytes_max = 16_000_000).await;
    let (session, mut wire, text) = (server.session().await, server.wire().await, "x".repeat(12_000_000));
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call",
        "params": { "name": "echo", "arguments": { "text": text } } });
    wire.send_post(&[("mcp-session-id", &session), ("accept", "text/event-stream")], &call.to_string()).await;
    wire.stream().await;
    assert!(wire.message().await.unwrap().json()["result"]["echo"]["text"] == text);
}

#[tokio::test]
async fn the_body_of_a_get_is_never_taken_for_a_request() {
    let server = Server::start().await;
    let (session, mut wire) = (server.session().await, server.wire().await);
    wire.send_other("GET", &[("mcp-session-id", &session), ("content-length", &LIVEZ.len().to_string())])
        .await;
    wire.stream().await;
    sleep(PAUSE).await;
    wire.send(LIVEZ).await;
    server.wire().await.other("DELETE", &[("mcp-session-id", &session)]).await;
    wire.closed().await;
}
