//! Responses in the form that a client takes.

use serde_json::json;

use crate::fake::{call, request};
use crate::modern;
use crate::server::{Server, initialize};

const JSON: Option<&str> = Some("application/json");

#[tokio::test]
async fn a_client_that_names_one_type_in_accept_got_406() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    for accept in ["application/json", "application/*", "application/json, text/event-stream;q=0"] {
        let reply = wire.post(&[("accept", accept)], &initialize("2025-11-25")).await;
        assert_eq!((reply.status, reply.header("content-type")), (200, JSON), "{accept}");
        let session = reply.header("mcp-session-id").unwrap().to_owned();
        let headers = [("mcp-session-id", session.as_str()), ("accept", accept)];
        let progress = wire.post(&headers, &call(1, "progress", &json!({ "count": 100 }))).await;
        assert_eq!(progress.json()["result"]["content"][0]["text"], "progressed");
        let asked = wire.post(&headers, &call(2, "ask", &json!({}))).await;
        assert_eq!(asked.json()["result"]["content"][0]["text"], "the client has disconnected");
    }
    wire.send_post(&[("accept", "text/event-stream")], &initialize("2025-11-25")).await;
    let session = wire.stream().await.header("mcp-session-id").unwrap().to_owned();
    assert_eq!(wire.event().await.unwrap().json()["result"]["protocolVersion"], "2025-11-25");
    assert_eq!(wire.event().await, None);
    let headers = [("mcp-session-id", session.as_str()), ("accept", "text/event-stream")];
    for (body, member) in [
        (call(1, "echo", &json!({})), "result"),
        (call(1, "fail", &json!({})), "error"),
        (request(1, "tools/list", &json!({})), "result"),
    ] {
        wire.send_post(&headers, &body).await;
        wire.stream().await;
        assert!(wire.event().await.unwrap().json()[member].is_object(), "{body}");
        assert_eq!(wire.event().await, None);
    }
    assert_eq!(wire.post(&headers, "{").await.error(), (400, -32_700));
}

#[tokio::test]
async fn a_modern_client_that_takes_one_type_gets_that_one() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let progress = modern::tool("progress", json!({ "count": 100 }));
    let mut headers = modern::headers("tools/call", Some("progress"));
    headers.push(("accept", "application/json"));
    let reply = wire.post(&headers, &modern::body("tools/call", progress)).await;
    assert_eq!(reply.json()["result"]["content"][0]["text"], "progressed");
    let mut headers = modern::headers("subscriptions/listen", None);
    headers.push(("accept", "application/json"));
    let refused = wire.post(&headers, &modern::body("subscriptions/listen", json!({}))).await;
    assert_eq!((refused.error(), &refused.json()["id"]), ((406, -32_600), &json!("q")));
    let mut headers = modern::headers("tools/list", None);
    headers.push(("accept", "text/event-stream"));
    wire.send_post(&headers, &modern::body("tools/list", json!({}))).await;
    wire.stream().await;
    assert!(wire.event().await.unwrap().json()["result"]["tools"].is_array());
    assert_eq!(wire.event().await, None);
}
