//! Connections that carry nothing end after `connections.idle_timeout_s`, whatever they asked for before.

use std::time::Duration;

use erlmcp::util::clock::monotonic_ms;
use tokio::time::timeout;

use crate::server::{Server, initialize};

const IDLE: Duration = Duration::from_secs(1);

async fn server() -> Server {
    Server::with(|config| {
        config.connections.idle_timeout_s = IDLE.as_secs();
        // No other timeout closes a connection while the test waits.
        (config.http.first_message_timeout_ms, config.http.header_timeout_ms) = (600_000, 600_000);
    })
    .await
}

/// Sends one request on a connection of its own, and returns after how long that is closed.
async fn closed_after(server: &Server, method: &str, path: &str, body: &str) -> Duration {
    let mut wire = server.wire().await;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         accept: application/json, text/event-stream\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let start_ms = monotonic_ms();
    wire.send(&head).await;
    wire.reply().await;
    wire.closed().await;
    Duration::from_millis(monotonic_ms() - start_ms)
}

#[tokio::test]
async fn a_connection_that_used_livez_or_a_wrong_path_is_closed_after_the_idle_timeout_and_not_before() {
    let server = server().await;
    let initialize = initialize("2025-11-25");
    let asked = [
        ("GET", "/livez", ""),
        ("GET", "/nowhere", ""),
        ("GET", "/mcp", ""),
        ("OPTIONS", "/mcp", ""),
        ("PUT", "/mcp", ""),
        ("POST", "/cluster/echo", "x"),
        ("POST", "/mcp", "{}"),
        ("POST", "/mcp", &initialize),
    ];
    let all = asked.map(|(method, path, body)| closed_after(&server, method, path, body));
    for (took, asked) in futures_util::future::join_all(all).await.into_iter().zip(asked) {
        assert!(took >= IDLE, "{asked:?}: closed after {took:?}");
    }
}

#[tokio::test]
async fn a_connection_that_listens_is_not_idle() {
    let server = server().await;
    let session = server.session().await;
    let mut wire = server.wire().await;
    wire.send_other("GET", &[("mcp-session-id", &session)]).await;
    assert_eq!(wire.head().await.status, 200);
    let read_on = async { while wire.event().await.is_some() {} };
    assert!(timeout(2 * IDLE, read_on).await.is_err(), "the stream ended");
}
