//! Clients that send too fast: each refused message has a response, and the client goes on.

use erlmcp::telemetry::metrics::Metric;
use serde_json::json;

use crate::fake::{in_time, until};
use crate::modern::{ask, tool};
use crate::server::{Server, initialize};
use crate::transports::{ALL, Age, Client, Transport};
use crate::wire::Wire;

async fn with_one_message_per_second() -> Server {
    Server::with(|config| {
        (config.limits.burst_s, config.limits.exempt) = (2, Vec::new());
        config.limits.messages_per_second = 1;
    })
    .await
}

/// Sends `message` until the node has refused one for its rate.
async fn exceed(server: &Server, client: &Client, message: &serde_json::Value) {
    let refused = || server.recorder.metrics().by_label(Metric::MessagesRefused).get("too_fast").copied();
    let (before, first) = (refused(), server.total(Metric::MessagesReceived));
    for sent in 1..=50 {
        client.write(message.clone());
        until("it is read", || server.total(Metric::MessagesReceived) >= first + sent).await;
        if refused() != before {
            return;
        }
    }
    panic!("{message} counts for nothing");
}

#[tokio::test]
async fn invalid_messages_and_those_that_end_no_work_count_against_the_rate() {
    for message in [
        json!("no message"),
        json!({ "jsonrpc": "2.0", "id": 1, "method": "ping", "Method": "x" }),
        json!({ "jsonrpc": "2.0", "id": "never asked", "result": {} }),
        json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": { "requestId": 99 } }),
        json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/list" }),
    ] {
        for transport in [Transport::Http, Transport::WebSocket] {
            let server = with_one_message_per_second().await;
            exceed(&server, &Client::connect(&server, transport, Age::Legacy).await, &message).await;
        }
    }
}

#[tokio::test]
async fn above_its_rate_a_client_can_still_cancel_a_call_and_respond_to_a_server_request() {
    let note = json!({ "jsonrpc": "2.0", "method": "notifications/initialized" });
    for (transport, age, tool) in ALL.into_iter().flat_map(|transport| {
        [(transport, Age::Legacy, "wait"), (transport, Age::Legacy, "ask"), (transport, Age::Modern, "wait")]
    }) {
        // It closes its stream instead.
        if (transport, age) == (Transport::Http, Age::Modern) {
            continue;
        }
        let server = with_one_message_per_second().await;
        let mut client = Client::without_session(&server, transport, age);
        if age == Age::Legacy {
            client.initialize("2025-11-25").await;
        }
        let id = client.call(tool, json!({}));
        server.fake.until_running(1).await;
        let ending = match tool {
            "ask" => json!({ "jsonrpc": "2.0", "id": client.next().await["id"], "result": {} }),
            _ => {
                json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": { "requestId": id } })
            }
        };
        exceed(&server, &client, &note).await;
        client.write(ending);
        server.fake.until_running(0).await;
    }
}

#[tokio::test]
async fn a_client_that_sends_too_fast_gets_an_error_for_each_message_and_keeps_its_session() {
    let server = with_one_message_per_second().await;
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

#[tokio::test]
async fn one_address_cannot_hold_all_connections_of_a_node() {
    let server =
        Server::with(|config| (config.http.connections_max, config.limits.exempt) = (10, Vec::new())).await;
    let connect = async |host: u8| {
        let mut wire = Wire::connect_from([127, 0, 0, host].into(), server.address).await;
        (wire.post(&[], &initialize("2025-11-25")).await, wire)
    };
    let mut held = Vec::new();
    for _ in 0..9 {
        let (reply, wire) = connect(2).await;
        assert_eq!(reply.status, 200);
        held.push(wire);
    }
    let (refused, _) = connect(2).await;
    assert_eq!(refused.error(), (429, 42_920));
    assert!(refused.json().to_string().contains("limits.connections_percent_per_address"));
    assert_eq!(connect(3).await.0.status, 200, "another address finds a slot");
    held.pop();
    in_time("a closed connection counts no more", async { while connect(2).await.0.status != 200 {} }).await;
}
