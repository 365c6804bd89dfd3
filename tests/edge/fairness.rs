//! What the node holds for a client is charged to it, and one client cannot take what is meant for all.

use std::net::IpAddr;

use erlmcp::telemetry::metrics::Metric;
use serde_json::json;

use crate::fake::until;
use crate::modern;
use crate::server::Server;
use crate::transports::{ALL, Age, Client, STAYING, Transport};
use crate::wire::Wire;

const MB: usize = 1 << 20;
const AGES: [Age; 2] = [Age::Legacy, Age::Modern];

async fn other_client(server: &Server) -> Wire {
    Wire::connect_from(IpAddr::from([127, 0, 0, 9]), server.address).await
}

async fn nothing_is_charged(server: &Server) {
    let memory = server.edge.pipeline().memory();
    let budgets = [&memory.requests, &memory.responses, &memory.listeners];
    until("nothing is charged", || budgets.iter().all(|budget| budget.used() == 0)).await;
}

#[tokio::test]
async fn a_call_ends_while_its_client_does_not_read_and_loses_only_notifications() {
    for transport in ALL {
        for age in AGES {
            let server = Server::with(|config| {
                (config.http.responses_bytes_max, config.session.bytes_max) = (MB, MB);
                (config.connections.socket_buffer_bytes, config.write_stall_ms) = (65_536, 600_000);
            })
            .await;
            let mut client = Client::connect(&server, transport, age).await;
            server.fake.gate.add_permits(1);
            let id = client.call("flood", json!({ "count": 300, "size": 50_000 }));
            server.fake.until_finished(1).await;
            let pipeline = server.edge.pipeline();
            assert!(pipeline.memory().responses.used() <= MB && pipeline.sessions().kept_bytes() <= MB);
            let mut logs = 0;
            while client.next().await["id"] != id {
                logs += 1;
            }
            assert!((1..300).contains(&logs), "{transport:?} {age:?}: {logs}");
            nothing_is_charged(&server).await;
        }
    }
}

#[tokio::test]
async fn a_client_whose_unread_results_exceed_its_share_is_disconnected() {
    for transport in STAYING {
        for age in AGES {
            let server = Server::with(|config| {
                (config.http.responses_bytes_max, config.write_stall_ms) = (4 * MB, 600_000);
                config.connections.socket_buffer_bytes = 65_536;
            })
            .await;
            let mut client = Client::connect(&server, transport, age).await;
            (0..20).for_each(|_| _ = client.call("wait", json!({ "result_bytes": MB })));
            server.fake.until_running(20).await;
            server.fake.gate.add_permits(20);
            until("it is disconnected", || server.total(Metric::ConnectionsOpen) == 0).await;
            nothing_is_charged(&server).await;
        }
    }
}

#[tokio::test]
async fn large_calls_of_one_client_are_refused_at_its_share_and_no_other_call_is_lost() {
    for transport in ALL {
        for age in AGES {
            let server = Server::with(|config| config.http.bodies_bytes_max = 2 * MB).await;
            let mut client = Client::connect(&server, transport, age).await;
            let large = json!({ "padding": "x".repeat(MB / 4) });
            for running in 1..=4 {
                client.call("wait", large.clone());
                server.fake.until_running(running).await;
            }
            let refused = client.ask("tools/call", json!({ "name": "wait", "arguments": large })).await;
            assert_eq!(refused["error"]["code"], 42_909, "{transport:?} {age:?}: {refused}");
            assert!(refused.to_string().contains("http.bodies_bytes_max"), "{refused}");
            let echo = json!({ "name": "echo", "arguments": large });
            assert_eq!(modern::ask(&mut other_client(&server).await, "tools/call", echo).await.status, 200);
            server.fake.gate.add_permits(4);
            for _ in 0..4 {
                assert!(client.next().await["result"].is_object());
            }
            nothing_is_charged(&server).await;
        }
    }
}

#[tokio::test]
async fn large_headers_count_for_their_client_while_their_request_waits() {
    let server = Server::with(|config| config.http.sse_after_ms = 60_000).await;
    let (session, padding) = (server.session().await, "x".repeat(60_000));
    let headers = [("mcp-session-id", &*session), ("x-padding", &padding)];
    let call =
        |id| json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": { "name": "wait" } });
    let mut waiting = Vec::new();
    for id in 1..=4 {
        waiting.push(server.wire().await);
        waiting[id - 1].send_post(&headers, &call(id).to_string()).await;
        server.fake.until_running(id).await;
    }
    assert!(server.edge.pipeline().memory().requests.used() > 4 * padding.len());
    server.fake.gate.add_permits(4);
    nothing_is_charged(&server).await;
}

#[tokio::test]
async fn the_responses_of_a_batch_are_limited_together() {
    for transport in [Transport::Http, Transport::Tcp] {
        let server = Server::with(|config| config.http.responses_bytes_max = 3 * MB).await;
        let mut client = Client::without_session(&server, transport, Age::Legacy);
        client.initialize("2025-03-26").await;
        server.fake.gate.add_permits(3);
        let params = json!({ "name": "wait", "arguments": { "result_bytes": 400_000 } });
        client.write(
            [1, 2, 3]
                .map(|id| json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params }))
                .into(),
        );
        let replies = client.next().await;
        assert!(replies[0]["result"].is_object() && replies[1]["result"].is_object());
        assert!(replies[2]["error"].to_string().contains("http.responses_bytes_max"), "{transport:?}");
    }
}

#[tokio::test]
async fn one_connection_has_a_limited_number_of_listening_streams() {
    for transport in STAYING {
        let server = Server::with(|config| config.limits.requests_in_flight = 3).await;
        let mut client = Client::connect(&server, transport, Age::Modern).await;
        let wanted = json!({ "notifications": { "toolsListChanged": true } });
        for _ in 0..3 {
            client.send("subscriptions/listen", wanted.clone());
            assert_eq!(client.next().await["method"], "notifications/subscriptions/acknowledged");
        }
        assert_eq!(client.ask("subscriptions/listen", wanted).await["error"]["code"], 42_902);
        assert!(client.ask("tools/call", json!({ "name": "echo" })).await["result"].is_object());
        drop(client);
        nothing_is_charged(&server).await;
    }
}

#[tokio::test]
async fn the_client_with_most_listening_streams_loses_its_oldest_to_another_client() {
    let server = Server::with(|config| config.session.listen_bytes_max = 9_000).await;
    let mut client = Client::connect(&server, Transport::Tcp, Age::Modern).await;
    let wanted = json!({ "notifications": { "toolsListChanged": true } });
    for _ in 0..4 {
        client.send("subscriptions/listen", wanted.clone());
        client.next().await;
    }
    let refused = client.ask("subscriptions/listen", wanted.clone()).await;
    assert!(refused["error"]["code"] == 50_303 && refused.to_string().contains("session.listen_bytes_max"));
    let mut other = other_client(&server).await;
    modern::send(&mut other, "subscriptions/listen", wanted).await;
    other.stream().await;
    let ended = client.next().await;
    assert!(ended["id"] == 1 && ended["result"].is_object(), "{ended}");
}

#[tokio::test]
async fn a_large_response_without_room_ends_the_wait_of_its_call_and_a_small_one_passes() {
    let server = Server::with(|config| config.http.bodies_bytes_max = MB).await;
    let mut client = Client::connect(&server, Transport::Tcp, Age::Legacy).await;
    client.call("wait", json!({ "padding": "x".repeat(480_000) }));
    for (bytes, expected) in [(480_000, "http.bodies_bytes_max"), (10, "accept")] {
        client.call("ask", json!({}));
        let result = json!({ "action": "accept", "content": "x".repeat(bytes) });
        let id = client.next().await["id"].take();
        client.write(json!({ "jsonrpc": "2.0", "id": id, "result": result }));
        assert!(client.next().await.to_string().contains(expected), "{bytes}");
    }
}

#[tokio::test]
async fn a_listening_client_waits_for_a_busy_upstream_and_is_told_of_a_refused_subscription() {
    let server = Server::start().await;
    let mut client = Client::connect(&server, Transport::Tcp, Age::Modern).await;
    let wanted = json!({ "notifications": { "resourceSubscriptions": ["test://full"] } });
    assert_eq!(client.ask("subscriptions/listen", wanted).await["error"]["code"], 42_910);
    nothing_is_charged(&server).await;
}

#[tokio::test]
async fn a_progress_token_is_limited_like_an_id() {
    let server = Server::start().await;
    for (length, status) in [(1_022, 200), (1_023, 400)] {
        let call = json!({ "name": "echo", "_meta": { "progressToken": "x".repeat(length) } });
        assert_eq!(modern::ask(&mut server.wire().await, "tools/call", call).await.status, status);
    }
}

#[tokio::test]
async fn a_flood_of_notifications_ends_no_idle_session_of_its_client() {
    let server = Server::with(|config| config.session.bytes_max = MB).await;
    let mut client = Client::connect(&server, Transport::Http, Age::Legacy).await;
    for _ in 0..20 {
        server.session().await;
    }
    server.fake.gate.add_permits(10);
    (0..10).for_each(|_| _ = client.call("flood", json!({ "count": 300, "size": 50_000 })));
    server.fake.until_finished(10).await;
    assert_eq!(server.edge.pipeline().sessions().len(), 21);
}
