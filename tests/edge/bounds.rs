//! Bounds on what a message names or describes: at the bound it is taken, one byte beyond it is refused with
//! the member, its size and the bound.

use erlmcp::telemetry::metrics::Metric;
use serde_json::{Value, json};

use crate::fake::request;
use crate::server::Server;

/// A string whose JSON has `bytes` bytes.
fn text(bytes: usize) -> String {
    "x".repeat(bytes - 2)
}

async fn status_and_words(server: &Server, body: &str) -> (u16, String) {
    let reply = server.wire().await.post(&[], body).await;
    (reply.status, reply.json()["error"]["message"].as_str().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn the_description_of_a_client_is_limited_in_size() {
    let server = Server::start().await;
    for (member, bound) in [("clientInfo", 4_096), ("capabilities", 16_384)] {
        // {"x":"..."} has 8 bytes beside the text.
        for (bytes, status) in [(bound, 200), (bound + 1, 400)] {
            let mut params = json!({ "protocolVersion": "2025-11-25", "capabilities": {} });
            params[member] = json!({ "x": "x".repeat(bytes - 8) });
            let (got, words) = status_and_words(&server, &request(1, "initialize", &params)).await;
            assert_eq!(got, status, "{member} of {bytes} bytes: {words}");
            if status == 400 {
                let wanted = format!("params.{member} has {bytes} bytes; at most {bound} are allowed");
                assert!(words.contains(&wanted), "{words}");
            }
        }
    }
    assert_eq!(server.edge.pipeline().sessions().len(), 2, "a refused initialize left a session");
    assert_eq!(server.recorder.metrics().by_label(Metric::MessagesRefused)["bad_request"], 2);
}

#[tokio::test]
async fn names_that_are_too_long_are_refused_before_any_provider_is_asked() {
    const BOUND: usize = 8_192;
    let server = Server::start().await;
    let session = server.session().await;
    let served = server.fake.served();
    let long = text(BOUND + 1);
    let calls: [(&str, Value); 6] = [
        ("resources/subscribe", json!({ "uri": long })),
        ("resources/read", json!({ "uri": long })),
        ("tools/call", json!({ "name": long, "arguments": {} })),
        ("tools/list", json!({ "cursor": long })),
        ("tasks/get", json!({ "taskId": long })),
        ("completion/complete", json!({ "ref": { "type": "ref/prompt", "name": long }, "argument": {} })),
    ];
    let mut wire = server.wire().await;
    for (method, params) in calls {
        let reply = wire.legacy(&session, &request(1, method, &params)).await;
        assert_eq!(reply.error(), (200, -32602), "{method}");
        assert!(reply.body.contains("at most 8192 are allowed"), "{method}: {reply:?}");
    }
    assert_eq!(server.fake.served(), served, "the provider was asked");
    let subscribe = request(1, "resources/subscribe", &json!({ "uri": text(BOUND) }));
    assert_eq!(wire.legacy(&session, &subscribe).await.status, 200);
}

#[tokio::test]
async fn a_subscription_beyond_the_sessions_limit_or_refused_is_not_kept_and_the_upstream_not_asked() {
    let server = Server::start().await;
    let session = server.session().await;
    let mut wire = server.wire().await;
    let subscribe = |uri: &str| request(1, "resources/subscribe", &json!({ "uri": uri }));
    assert!(wire.legacy(&session, &subscribe("test://refused")).await.json()["error"].is_object());
    assert!(server.edge.pipeline().sessions().subscribed_uris().is_empty(), "what was refused is forgotten");
    for n in 0..1_000 {
        let reply = wire.legacy(&session, &subscribe(&format!("test://{n}"))).await;
        assert_eq!(reply.json()["result"], json!({}), "{n}");
    }
    let served = server.fake.served();
    let reply = wire.legacy(&session, &subscribe("test://one-more")).await;
    assert!(reply.body.contains("too many subscriptions"), "{reply:?}");
    assert_eq!(server.fake.served(), served, "the provider was asked");
}

/// Begins a message of so many bytes and leaves one out.
async fn one_byte_short(server: &Server, bytes: usize) -> crate::wire::Wire {
    let mut wire = server.wire().await;
    let head = "POST /mcp HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";
    wire.send(&format!("{head}content-length: {bytes}\r\n\r\n")).await;
    wire.send(&" ".repeat(bytes - 1)).await;
    wire
}

#[tokio::test]
async fn unfinished_bodies_stay_within_the_budget_and_new_clients_are_served() {
    const BODY: usize = 1 << 20;
    let server = Server::with(|config| config.http.bodies_bytes_max = 4 * BODY).await;
    let mut unfinished = Vec::new();
    for _ in 0..6 {
        unfinished.push(one_byte_short(&server, BODY).await);
    }
    for wire in &mut unfinished[..2] {
        let reply = wire.reply().await;
        assert_eq!(reply.error(), (408, -32600), "the oldest is evicted");
        assert!(reply.body.contains("http.bodies_bytes_max"), "{reply:?}");
    }
    // In two pieces, so that it is charged.
    let call = request(1, "tools/list", &json!({}));
    let session = server.session().await;
    let mut newcomer = server.wire().await;
    let (first, last) = call.split_at(10);
    let head = format!(
        "POST /mcp HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         mcp-session-id: {session}\r\n\
         accept: application/json, text/event-stream\r\ncontent-length: {}\r\n\r\n{first}",
        call.len()
    );
    newcomer.send(&head).await;
    newcomer.send(last).await;
    assert_eq!(newcomer.reply().await.status, 200);
}

#[tokio::test]
async fn a_client_that_sends_too_much_still_gets_the_413() {
    let server = Server::start().await;
    let bytes = 5 * 1024 * 1024;
    for _ in 0..20 {
        let mut wire = server.wire().await;
        let head = "POST /mcp HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";
        wire.send(&format!("{head}content-length: {bytes}\r\n\r\n")).await;
        wire.send(&" ".repeat(bytes)).await;
        assert_eq!(wire.reply().await.error(), (413, -32600));
    }
}
