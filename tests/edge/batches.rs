//! Batches, which one revision has.

use serde_json::{Value, json};

use crate::fake::{call, request};
use crate::server::{Server, initialize};

fn batch(messages: &[String]) -> String {
    format!("\u{feff} [{}]", messages.join(",\n"))
}

#[tokio::test]
async fn a_batch_was_refused_though_its_revision_was_agreed_on() {
    let server = Server::start().await;
    let (session, mut wire) = (server.session_of("2025-03-26").await, server.wire().await);
    let headers = [("mcp-session-id", session.as_str())];
    let note = r#"{"jsonrpc":"2.0","method":"notifications/initialized"}"#.to_owned();
    let (ping, list) = (request(2, "ping", &json!({})), request(3, "tools/list", &json!({})));
    let all = [call(1, "wait", &json!({})), ping.clone(), note.clone(), list, call(1, "echo", &json!({}))];
    wire.send_post(&headers, &batch(&all)).await;
    server.fake.until_running(1).await;
    server.fake.gate.add_permits(1);
    let replies = wire.reply().await.json();
    let ids: Vec<&Value> = replies.as_array().unwrap().iter().map(|reply| &reply["id"]).collect();
    assert_eq!(ids, [1, 2, 3, 1]);
    assert_eq!(replies[0]["result"]["content"][0]["text"], "waited");
    assert!(replies[2]["result"]["tools"].is_array());
    assert_eq!(replies[3]["error"]["code"], -32_600, "its id runs already");
    assert_eq!(wire.post(&headers, &batch(&[note])).await.status, 202);

    let stream = [headers[0], ("accept", "text/event-stream")];
    wire.send_post(&stream, &batch(&[ping, request(3, "ping", &json!({}))])).await;
    wire.stream().await;
    for _ in 0..2 {
        assert_eq!(wire.event().await.unwrap().json()["result"], json!({}));
    }
    assert_eq!(wire.event().await, None);
}

#[tokio::test]
async fn a_batch_is_bounded_and_served_whole_or_not_at_all() {
    let server = Server::start().await;
    let (session, mut wire) = (server.session_of("2025-03-26").await, server.wire().await);
    let headers = [("mcp-session-id", session.as_str())];
    let ping = request(1, "ping", &json!({}));
    let full: Vec<_> = (0..32).map(|id| request(id, "ping", &json!({}))).collect();
    let full = wire.post(&headers, &batch(&full)).await.json();
    assert!((0..32).all(|id| full[id]["result"] == json!({})), "{full}");
    let echo = call(1, "echo", &json!({}));
    for bad in [
        vec![],
        vec![ping.clone(); 33],
        vec![echo.clone(), initialize("2025-03-26")],
        vec![echo, "7".to_owned()],
    ] {
        assert_eq!(wire.post(&headers, &batch(&bad)).await.error(), (400, -32_600), "{bad:?}");
    }
    assert_eq!(server.fake.served(), 0);
    let newer = server.session_of("2025-06-18").await;
    assert_eq!(wire.post(&[("mcp-session-id", &newer)], &batch(&[ping])).await.error(), (400, -32_600));
}
