//! A connection is always read: a limit on calls delays or refuses calls only.

use erlmcp::net::Ending;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::fake::until;
use crate::modern;
use crate::server::Server;
use crate::transports::{ALL, Age, Client, STAYING, Transport};

fn accept(server_request: &Value) -> Value {
    json!({ "jsonrpc": "2.0", "id": server_request["id"], "result": { "action": "accept" } })
}

async fn is_alive(client: &mut Client) {
    client.write(json!({ "jsonrpc": "2.0", "id": "alive", "method": "ping" }));
    assert_eq!(client.next().await, json!({ "jsonrpc": "2.0", "id": "alive", "result": {} }));
}

#[tokio::test]
async fn responses_and_pings_are_served_while_all_places_for_calls_are_taken() {
    for transport in ALL {
        let server = Server::with(|config| config.limits.requests_in_flight = 2).await;
        let mut client = Client::connect(&server, transport, Age::Legacy).await;
        let calls = if transport == Transport::Http { 2 } else { 3 };
        (0..calls).for_each(|_| _ = client.call("ask", json!({})));
        let asked = [client.next().await, client.next().await];
        is_alive(&mut client).await;
        assert_eq!(server.fake.served(), 2, "{transport:?}");
        asked.iter().for_each(|server_request| client.write(accept(server_request)));
        let mut results = 0;
        while results < calls {
            let message = client.next().await;
            if message["method"].is_string() {
                client.write(accept(&message));
            } else {
                assert!(message["result"].to_string().contains("accept"), "{transport:?}: {message}");
                results += 1;
            }
        }
    }
}

#[tokio::test]
async fn calls_above_the_limit_wait_can_be_cancelled_and_are_refused_beyond_a_thousand() {
    for transport in STAYING {
        for age in [Age::Legacy, Age::Modern] {
            let server = Server::with(|config| config.limits.requests_in_flight = 1).await;
            let mut client = Client::connect(&server, transport, age).await;
            client.call("wait", json!({}));
            let ids: Vec<u64> = (0..1_001).map(|_| client.call("echo", json!({}))).collect();
            let refused = client.next().await;
            assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(ids[1_000]), &json!(42_902)));
            assert!(refused.to_string().contains("limits.requests_in_flight"), "{refused}");
            client.notify("notifications/cancelled", json!({ "requestId": ids[0] }));
            is_alive(&mut client).await;
            server.fake.gate.add_permits(1);
            client.next().await;
            for id in &ids[1..1_000] {
                let reply = client.next().await;
                assert!(reply["id"] == *id && reply["result"].is_object(), "{transport:?} {age:?}: {reply}");
            }
            assert_eq!(server.edge.pipeline().memory().requests.used(), 0);
        }
    }
}

#[tokio::test]
async fn a_ping_and_a_cancellation_are_served_behind_a_batch() {
    for transport in STAYING {
        let server = Server::start().await;
        let mut client = Client::without_session(&server, transport, Age::Legacy);
        client.initialize("2025-03-26").await;
        client.write(
            json!([{ "jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": { "name": "wait" } }]),
        );
        is_alive(&mut client).await;
        client.notify("notifications/cancelled", json!({ "requestId": 7 }));
        assert_eq!(client.next().await[0]["error"]["code"], -32_800, "{transport:?}");
    }
}

#[tokio::test]
async fn a_user_can_respond_while_the_node_stops() {
    for transport in ALL {
        let server = Server::ending(|_| {}, Ending::default()).await;
        let mut client = Client::connect(&server, transport, Age::Legacy).await;
        let id = client.call("ask", json!({}));
        let server_request = client.next().await;
        server.stop.cancel();
        if matches!(transport, Transport::Tcp | Transport::WebSocket) {
            while client.ask("tools/list", json!({})).await["error"]["code"] != 50_304 {}
        }
        is_alive(&mut client).await;
        client.write(accept(&server_request));
        let reply = client.next().await;
        assert!(reply["id"] == id && reply.to_string().contains("accept"), "{transport:?}: {reply}");
    }
}

#[tokio::test]
async fn the_calls_of_a_client_that_has_gone_end_although_all_places_are_taken() {
    for transport in STAYING {
        for age in [Age::Legacy, Age::Modern] {
            let server = Server::with(|config| config.limits.requests_in_flight = 2).await;
            let mut client = Client::connect(&server, transport, age).await;
            (0..3).for_each(|_| _ = client.call("wait", json!({})));
            server.fake.until_running(2).await;
            drop(client);
            server.fake.until_running(0).await;
            assert_eq!(server.fake.served(), 2, "{transport:?} {age:?}");
        }
    }
}

#[tokio::test]
async fn the_end_of_an_event_stream_is_noticed_behind_unread_bytes() {
    let server = Server::with(|config| config.http.sse_keepalive_ms = 600_000).await;
    let listeners = &server.edge.pipeline().memory().listeners;
    let body = modern::body("subscriptions/listen", json!({ "notifications": { "toolsListChanged": true } }));
    for rest in ["\n", "\r\n\r\n", "POST /mcp HTTP/1.1\r\n"] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = "POST /mcp HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
                    mcp-protocol-version: 2026-07-28\r\nmcp-method: subscriptions/listen\r\ncontent-length";
        stream.write_all(format!("{head}: {}\r\n\r\n{body}{rest}", body.len()).as_bytes()).await.unwrap();
        until("it listens", || listeners.used() > 0).await;
        stream.shutdown().await.unwrap();
        until("the stream ends", || listeners.used() == 0).await;
    }
}

#[tokio::test]
async fn a_response_reaches_its_call_although_its_new_connection_is_refused_or_blocked() {
    for (transport, is_blocked) in
        [Transport::Http, Transport::Sse].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let server = Server::with(|config| match is_blocked {
            true => {
                (config.limits.exempt, config.limits.block_after_violations) = (Vec::new(), 1);
                (config.limits.tool_calls_per_second, config.limits.burst_s) = (1, 1);
            }
            false => config.http.connections_max = 8,
        })
        .await;
        let mut client = Client::connect(&server, transport, Age::Legacy).await;
        let id = client.call("ask", json!({}));
        let server_request = client.next().await;
        let mut neighbours = Vec::new();
        loop {
            let mut wire = server.wire().await;
            let status = modern::ask(&mut wire, "tools/call", json!({ "name": "echo" })).await.status;
            neighbours.push(wire);
            if status != 200 {
                break;
            }
        }
        client.write(accept(&server_request));
        let reply = client.next().await;
        assert!(
            reply["id"] == id && reply.to_string().contains("accept"),
            "{transport:?} {is_blocked}: {reply}"
        );
    }
}

#[tokio::test]
async fn a_flood_of_input_that_is_no_message_is_read_slowly() {
    let server = Server::with(|_| {}).await;
    let upgrade = "GET /mcp/ws HTTP/1.1\r\nhost: localhost\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
        sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let flood = async |(address, start, filler): (_, &[u8], &[u8])| {
        let mut wire = crate::wire::Wire::connect(address).await;
        if address == server.address {
            wire.send(upgrade).await;
            wire.head().await;
        }
        // More than the buffers of the sockets hold.
        let bytes = [start, &filler.repeat((24 << 20) / filler.len())].concat();
        let sent = tokio::time::timeout(std::time::Duration::from_secs(3), wire.try_send(&bytes)).await;
        assert!(sent.is_err(), "{filler:?}");
    };
    let floods: [(_, &[u8], &[u8]); 4] = [
        (server.tcp, b"", b"\n"),
        (server.tcp, b"", b" "),
        (server.address, b"", b"\x8a\x80\0\0\0\0"),
        (server.address, b"\x01\x81\0\0\0\0a", b"\x00\x80\0\0\0\0"),
    ];
    futures_util::future::join_all(floods.map(flood)).await;
}
