//! Clients that send too fast: each refused message has a response, and the client goes on.

use erlmcp::telemetry::metrics::Metric;
use serde_json::json;

use crate::fake::in_time;
use crate::modern::{ask, tool};
use crate::server::Server;

#[tokio::test]
async fn a_client_that_sends_too_fast_gets_an_error_for_each_message_and_keeps_its_session() {
    let server = Server::with(|config| {
        (config.limits.enabled, config.limits.exempt) = (true, Vec::new());
        config.limits.messages_per_second = 1;
    })
    .await;
    let (session, mut wire) = (server.session().await, server.wire().await);
    let ping = |id: u32| json!({ "jsonrpc": "2.0", "id": id, "method": "ping" }).to_string();
    let mut refused = 0;
    // The rate is in real time: the slower the machine, the more messages are let through in between.
    for id in 0..1_000 {
        let reply = wire.legacy(&session, &ping(id)).await;
        assert_eq!((reply.status, &reply.json()["id"]), (200, &json!(id)));
        if reply.json()["error"].is_object() {
            let error = &reply.json()["error"];
            assert_eq!(error["code"], 42_906);
            assert!(error["message"].as_str().unwrap().contains("limits.messages_per_second"), "{error}");
            assert!((1..=1_001).contains(&error["data"]["retryAfterMs"].as_u64().unwrap()), "{error}");
            refused += 1;
        }
        if refused == 10 {
            break;
        }
    }
    assert_eq!(refused, 10);
    // Without a session, the HTTP status is 429 as well.
    let first_refusal = async {
        loop {
            let reply = ask(&mut wire, "tools/call", tool("echo", json!({}))).await;
            if reply.json()["error"].is_object() {
                return reply;
            }
        }
    };
    let reply = in_time("a refusal", first_refusal).await;
    assert_eq!(reply.error(), (429, 42_906));
    assert!(reply.header("retry-after").is_some());
    assert_eq!(server.recorder.metrics().by_label(Metric::MessagesRefused)["too_fast"], refused + 1);
}
