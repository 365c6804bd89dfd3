//! Modern clients: each request stands alone, and closing its stream cancels it.

use std::sync::Arc;
use std::time::Duration;

use erlmcp::mcp::{Event, TaskName};
use serde_json::{Value, json};

use crate::server::Server;
use crate::wire::{Reply, Wire};

const VERSION: &str = "2026-07-28";

fn meta() -> Value {
    json!({ "io.modelcontextprotocol/protocolVersion": VERSION,
            "io.modelcontextprotocol/clientCapabilities": {} })
}

pub fn body(method: &str, mut params: Value) -> String {
    params["_meta"] = match params.get("_meta") {
        Some(more) => {
            let mut meta = meta();
            meta.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            meta
        }
        None => meta(),
    };
    json!({ "jsonrpc": "2.0", "id": "q", "method": method, "params": params }).to_string()
}

pub fn headers<'a>(method: &'a str, name: Option<&'a str>) -> Vec<(&'a str, &'a str)> {
    let mut headers = vec![("mcp-protocol-version", VERSION), ("mcp-method", method)];
    headers.extend(name.map(|name| ("mcp-name", name)));
    headers
}

pub async fn send(wire: &mut Wire, method: &str, params: Value) {
    let name = params.get("name").or(params.get("uri")).and_then(Value::as_str).map(ToOwned::to_owned);
    wire.send_post(&headers(method, name.as_deref()), &body(method, params)).await;
}

pub async fn ask(wire: &mut Wire, method: &str, params: Value) -> Reply {
    send(wire, method, params).await;
    wire.reply().await
}

pub fn tool(name: &str, arguments: Value) -> Value {
    json!({ "name": name, "arguments": arguments })
}

#[tokio::test]
async fn discover_list_and_call_need_no_session() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let reply = ask(&mut wire, "server/discover", json!({})).await;
    assert_eq!(reply.header("mcp-session-id"), None);
    let result = reply.json()["result"].clone();
    assert_eq!(result["supportedVersions"], json!([VERSION]));
    assert_eq!(result["resultType"], "complete");
    assert_eq!(result["capabilities"]["tools"]["listChanged"], true);
    assert_eq!(result["_meta"]["io.modelcontextprotocol/serverInfo"]["name"], "test");
    assert!(result["ttlMs"].is_u64() && result["cacheScope"].is_string(), "{result}");
    let tools = ask(&mut wire, "tools/list", json!({})).await.json();
    assert_eq!(tools["result"]["tools"][0]["name"], "echo");
    assert!(tools["result"]["ttlMs"].is_u64());
    let called = ask(&mut wire, "tools/call", tool("echo", json!({ "a": 1 }))).await;
    assert_eq!((called.status, called.header("content-type")), (200, Some("application/json")));
    assert_eq!(called.json()["result"]["echo"], json!({ "a": 1 }));
    assert_eq!(called.json()["result"]["resultType"], "complete");
    assert_eq!(server.edge.pipeline().sessions().len(), 0);
}

#[tokio::test]
async fn a_list_that_has_changed_is_shown_and_each_response_has_its_own_id() {
    let server = Server::start().await;
    let (session, mut wire) = (server.session().await, server.wire().await);
    let mut named = async |name: &str, id: u64| {
        let legacy = json!({ "jsonrpc": "2.0", "id": id, "method": "tools/list" }).to_string();
        let replies = [ask(&mut wire, "tools/list", json!({})).await, wire.legacy(&session, &legacy).await];
        assert_eq!(replies[1].json()["id"], id);
        replies.iter().all(|reply| reply.json()["result"]["tools"][0]["name"] == name)
    };
    assert!(named("echo", 1).await && named("echo", 2).await);
    server.fake.offer_tools([json!({ "name": "new", "inputSchema": { "type": "object" } })].into_iter());
    let mut id = 3;
    while !named("new", id).await {
        id += 1;
        assert!(id < 1_000, "the list is still the old one");
    }
}

#[tokio::test]
async fn removed_unknown_and_unoffered_methods_are_404() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    for method in [
        "initialize",
        "ping",
        "logging/setLevel",
        "resources/subscribe",
        "resources/unsubscribe",
        "nonsense",
        "completion/complete",
    ] {
        let params = json!({ "uri": "test://one" });
        wire.send_post(&headers(method, None), &body(method, params)).await;
        let reply = wire.reply().await;
        assert_eq!((reply.error(), &reply.json()["id"]), ((404, -32_601), &json!("q")), "{method}");
    }
}

#[tokio::test]
async fn each_missing_or_differing_header_has_its_code() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let list = body("tools/list", json!({}));
    let called = body("tools/call", tool("echo", json!({})));
    let version = ("mcp-protocol-version", VERSION);
    for (sent, body) in [
        (vec![("mcp-method", "tools/list")], &list),
        (vec![version], &list),
        (vec![version, ("mcp-method", "prompts/list")], &list),
        (vec![version, ("mcp-method", "Tools/List")], &list),
        (vec![("mcp-protocol-version", "2025-11-25"), ("mcp-method", "tools/list")], &list),
        (vec![version, ("mcp-method", "tools/call")], &called),
        (vec![version, ("mcp-method", "tools/call"), ("mcp-name", "other")], &called),
    ] {
        let reply = wire.post(&sent, body).await;
        assert_eq!((reply.error(), &reply.json()["id"]), ((400, -32_020), &json!("q")), "{sent:?}");
    }
    assert_eq!(wire.post(&headers("tools/call", Some("  echo ")), &called).await.status, 200);
}

#[tokio::test]
async fn a_malformed_claim_is_an_error_and_never_another_era() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let with_meta = |meta: Value| {
        json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/list", "params": { "_meta": meta } }).to_string()
    };
    let (version, capabilities) =
        ("io.modelcontextprotocol/protocolVersion", "io.modelcontextprotocol/clientCapabilities");
    for (meta, code) in [
        (json!({}), -32_602),
        (json!({ capabilities: {} }), -32_602),
        (json!({ version: VERSION }), -32_602),
        (json!({ version: 7, capabilities: {} }), -32_602),
        (json!({ version: VERSION, capabilities: [1] }), -32_602),
        (json!([1]), -32_602),
        (json!({ version: "v999", capabilities: {} }), -32_020),
    ] {
        let reply = wire.post(&headers("tools/list", None), &with_meta(meta.clone())).await;
        assert_eq!((reply.error(), reply.json()["id"].as_u64()), ((400, code), Some(1)), "{meta}");
    }
    let unknown = with_meta(json!({ version: "v999", capabilities: {} }));
    let sent = [("mcp-protocol-version", "v999"), ("mcp-method", "tools/list")];
    let reply = wire.post(&sent, &unknown).await;
    assert_eq!(reply.error(), (400, -32_022));
    assert_eq!(reply.json()["error"]["data"], json!({ "supported": [VERSION], "requested": "v999" }));
}

#[tokio::test]
async fn annotated_parameters_must_be_in_the_headers() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let called = body("tools/call", tool("region", json!({ "region": "Hello" })));
    let mut sent = headers("tools/call", Some("region"));
    assert_eq!(wire.post(&sent, &called).await.error(), (400, -32_020));
    sent.push(("Mcp-Param-Region", "=?base64?SGVsbG8=?="));
    // It gets through to the provider, which knows no such tool.
    assert_eq!(wire.post(&sent, &called).await.error(), (200, -32_602));
    // The check belongs to the tool, under each of its names.
    let by_other_name = body("tools/call", tool("fake__region", json!({ "region": "Hello" })));
    let refused = wire.post(&headers("tools/call", Some("fake__region")), &by_other_name).await;
    assert_eq!((refused.error(), server.fake.served()), ((400, -32_020), 1));
}

#[tokio::test]
async fn methods_of_sessions_are_not_allowed_and_notifications_are_accepted() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    for method in ["GET", "DELETE"] {
        let reply = wire.other(method, &[("mcp-protocol-version", VERSION)]).await;
        assert_eq!((reply.status, reply.header("allow")), (405, Some("POST, OPTIONS")), "{method}");
    }
    let version = [("mcp-protocol-version", VERSION)];
    let cancelled = r#"{"jsonrpc":"2.0","method":"notifications/cancelled","params":{"requestId":1}}"#;
    assert_eq!(wire.post(&version, cancelled).await.status, 202);
    let response = r#"{"jsonrpc":"2.0","id":1,"result":{}}"#;
    assert_eq!(wire.post(&version, response).await.error(), (400, -32_600));
}

#[tokio::test]
async fn messages_before_the_result_make_a_stream_without_ids() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    send(&mut wire, "tools/call", tool("progress", json!({ "count": 1 }))).await;
    wire.stream().await;
    let progress = wire.event().await.unwrap();
    assert_eq!(
        (progress.id.as_deref(), &progress.json()["method"]),
        (None, &json!("notifications/progress"))
    );
    assert_eq!(wire.event().await.unwrap().json()["result"]["resultType"], "complete");
    assert_eq!(wire.event().await, None);
}

#[tokio::test]
async fn a_client_that_names_streams_first_gets_a_stream_and_errors_keep_their_status() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    for (accept, is_stream) in [
        ("text/event-stream, application/json", true),
        ("application/json;q=0.5, text/event-stream", true),
        ("application/json, text/event-stream", false),
        ("text/event-stream;q=0.9, application/json", false),
        ("*/*", false),
    ] {
        let mut headers = headers("tools/call", Some("echo"));
        headers.push(("accept", accept));
        wire.send_post(&headers, &body("tools/call", tool("echo", json!({ "a": 1 })))).await;
        if is_stream {
            wire.stream().await;
            assert_eq!(wire.event().await.unwrap().json()["result"]["echo"], json!({ "a": 1 }), "{accept}");
            assert_eq!(wire.event().await, None);
        } else {
            assert_eq!(wire.reply().await.header("content-type"), Some("application/json"), "{accept}");
        }
    }
    for method in ["tools/list", "server/discover"] {
        let mut headers = headers(method, None);
        headers.push(("accept", "text/event-stream, application/json"));
        wire.send_post(&headers, &body(method, json!({}))).await;
        wire.stream().await;
        assert_eq!(wire.event().await.unwrap().json()["result"]["resultType"], "complete", "{method}");
        assert_eq!(wire.event().await, None);
    }
    let mut headers = headers("nonsense", None);
    headers.push(("accept", "text/event-stream, application/json"));
    assert_eq!(wire.post(&headers, &body("nonsense", json!({}))).await.error(), (404, -32601));
}

#[tokio::test]
async fn no_log_without_a_level_and_none_below_it() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let reply = ask(&mut wire, "tools/call", tool("log", json!({}))).await;
    assert_eq!(reply.json()["result"]["content"][0]["text"], "logged");
    let mut params = tool("log", json!({}));
    params["_meta"] = json!({ "io.modelcontextprotocol/logLevel": "info" });
    send(&mut wire, "tools/call", params).await;
    wire.stream().await;
    assert_eq!(wire.message().await.unwrap().json()["params"]["level"], "warning");
    assert_eq!(wire.message().await.unwrap().json()["id"], "q");
}

#[tokio::test]
async fn closing_the_connection_cancels_before_and_within_the_stream() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    send(&mut wire, "tools/call", tool("wait", json!({}))).await;
    server.fake.until_running(1).await;
    drop(wire);
    server.fake.until_running(0).await;
    let mut wire = server.wire().await;
    let mut params = tool("flood", json!({}));
    params["_meta"] = json!({ "io.modelcontextprotocol/logLevel": "info" });
    send(&mut wire, "tools/call", params).await;
    wire.stream().await;
    server.fake.until_running(1).await;
    drop(wire);
    server.fake.until_running(0).await;
    assert_eq!(*server.fake.finished.borrow(), 0);
}

#[tokio::test]
async fn a_call_without_a_reader_runs_to_its_end() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    // More than the buffers of both sockets hold.
    let mut params = tool("flood", json!({ "count": 1, "size": 32 << 20 }));
    params["_meta"] = json!({ "io.modelcontextprotocol/logLevel": "info" });
    send(&mut wire, "tools/call", params).await;
    wire.stream().await;
    server.fake.gate.add_permits(1);
    server.fake.until_finished(1).await;
}

#[tokio::test]
async fn a_request_is_answered_at_its_deadline() {
    let server = Server::with(|config| config.http.request_timeout_ms = 50).await;
    let reply = ask(&mut server.wire().await, "tools/call", tool("wait", json!({}))).await;
    assert_eq!(reply.error(), (200, -32_603));
    assert_eq!(reply.json()["error"]["data"]["timeoutMs"], 50);
    server.fake.until_running(0).await;
}

#[tokio::test]
async fn progress_extends_the_deadline() {
    let server = Server::with(|config| config.http.request_timeout_ms = 250).await;
    let mut wire = server.wire().await;
    send(&mut wire, "tools/call", tool("work", json!({ "count": 40 }))).await;
    wire.stream().await;
    for _ in 0..40 {
        assert_eq!(wire.message().await.unwrap().json()["method"], "notifications/progress");
    }
    assert!(wire.message().await.unwrap().json()["result"].is_object());
}

#[tokio::test]
async fn progress_extends_the_deadline_no_longer_than_the_longest_time() {
    let server = Server::with(|config| {
        (config.http.request_timeout_ms, config.http.request_max_ms) = (250, 500);
    })
    .await;
    let mut wire = server.wire().await;
    send(&mut wire, "tools/call", tool("work", json!({ "count": 10_000 }))).await;
    wire.stream().await;
    let last = loop {
        let message = wire.message().await.unwrap().json();
        if message["method"].is_null() {
            break message;
        }
    };
    assert_eq!(last["error"]["data"]["timeoutMs"], 500, "{last}");
}

#[tokio::test]
async fn a_result_with_line_breaks_is_forwarded_whole() {
    let server = Server::start().await;
    let reply = ask(&mut server.wire().await, "resources/read", json!({ "uri": "test://one" })).await;
    assert_eq!(reply.json()["result"]["contents"], json!([]));
    let reply = ask(&mut server.wire().await, "resources/read", json!({ "uri": "test://no" })).await;
    assert_eq!((reply.error(), &reply.json()["error"]["data"]["uri"]), ((200, -32_602), &json!("test://no")));
}

fn tag(message: &Value) -> &Value {
    &message["params"]["_meta"]["io.modelcontextprotocol/subscriptionId"]
}

#[tokio::test]
async fn a_listener_is_acknowledged_first_and_gets_only_the_requested_changes() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let id = ask(&mut wire, "tools/call", json!({ "name": "task" })).await.json()["result"]["taskId"].take();
    let wanted = json!({ "toolsListChanged": true, "promptsListChanged": true,
                         "resourceSubscriptions": ["test://one"], "taskIds": [id] });
    send(&mut wire, "subscriptions/listen", json!({ "notifications": wanted })).await;
    wire.stream().await;
    let first = wire.message().await.unwrap().json();
    assert_eq!(first["method"], "notifications/subscriptions/acknowledged");
    let honoured =
        json!({ "toolsListChanged": true, "resourceSubscriptions": ["test://one"], "taskIds": [id] });
    assert_eq!(first["params"]["notifications"], honoured, "prompts have no listChanged here");
    assert_eq!(tag(&first), "q");

    server.fake.change_resources();
    server.fake.change_tools();
    let message = wire.message().await.unwrap().json();
    assert_eq!(
        (&message["method"], tag(&message)),
        (&json!("notifications/tools/list_changed"), &json!("q"))
    );
    for uri in ["test://two", "test://one"] {
        server.fake.emit(Event::ResourceUpdated { uri: uri.into() });
    }
    let message = wire.message().await.unwrap().json();
    assert_eq!((&message["params"]["uri"], tag(&message)), (&json!("test://one"), &json!("q")));
    for task in ["t2", "t1"] {
        server.fake.emit(Event::TaskChanged {
            task: TaskName { upstream: "fake".into(), upstream_id: task.into() },
            method: "notifications/tasks".into(),
            params: erlmcp::mcp::raw(&json!({ "taskId": task, "_meta": { "a": 1 } })),
        });
    }
    let message = wire.message().await.unwrap().json();
    assert_eq!((&message["params"]["taskId"], tag(&message)), (&id, &json!("q")));
    assert_eq!(message["params"]["_meta"]["a"], 1);
}

#[tokio::test]
async fn a_listener_is_acknowledged_even_if_the_provider_of_a_resource_is_slow() {
    let server = Server::start().await;
    let mut wire = server.wire().await;
    let wanted = json!({ "resourceSubscriptions": ["test://one", "test://slow"] });
    send(&mut wire, "subscriptions/listen", json!({ "notifications": wanted })).await;
    wire.stream().await;
    let first = wire.message().await.unwrap().json();
    assert_eq!(first["params"]["notifications"], wanted);
    server.fake.emit(Event::ResourceUpdated { uri: "test://one".into() });
    assert_eq!(wire.message().await.unwrap().json()["params"]["uri"], "test://one");
    server.fake.gate.add_permits(1);
    let late = wire.message().await.unwrap().json();
    assert_eq!(late["method"], "notifications/resources/updated");
    assert_eq!(late["params"]["uri"], "test://slow", "it may have changed since the acknowledgement");
    let subscriptions = || Arc::strong_count(&server.fake.subscribed) - 1;
    assert_eq!(subscriptions(), 1);
    server.fake.emit(Event::UpstreamStarted);
    server.fake.gate.add_permits(1);
    let mut uris = [wire.message().await, wire.message().await]
        .map(|message| message.unwrap().json()["params"]["uri"].clone());
    uris.sort_by_key(ToString::to_string);
    assert_eq!(uris, ["test://one", "test://slow"], "another server may have taken the place of theirs");
    assert_eq!(subscriptions(), 1);
    drop(wire);
    while subscriptions() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_listener_gets_a_result_when_the_node_drains() {
    let mut server = Server::start().await;
    let mut wire = server.wire().await;
    send(&mut wire, "subscriptions/listen", json!({ "notifications": {} })).await;
    wire.stream().await;
    assert_eq!(wire.message().await.unwrap().json()["params"]["notifications"], json!({}));
    server.stop.cancel();
    let result = wire.message().await.unwrap().json();
    assert_eq!((&result["id"], &result["result"]["resultType"]), (&json!("q"), &json!("complete")));
    assert_eq!(result["result"]["_meta"]["io.modelcontextprotocol/subscriptionId"], "q");
    wire.closed().await;
    (&mut server.serving).await.unwrap();
}

#[tokio::test]
async fn the_number_of_listeners_is_limited_and_their_slots_are_reused() {
    let server = Server::with(|config| config.session.listen_bytes_max = 16_000).await;
    let listen = || json!({ "notifications": { "resourceSubscriptions": ["a"] } });
    let mut first = server.wire().await;
    send(&mut first, "subscriptions/listen", listen()).await;
    first.stream().await;
    first.message().await.unwrap();
    let refused = ask(&mut server.wire().await, "subscriptions/listen", listen()).await;
    assert_eq!((refused.error(), refused.header("retry-after").is_some()), ((503, 50_303), true));
    let many: Vec<_> = (0..1_001).map(|n| n.to_string()).collect();
    let many = json!({ "notifications": { "resourceSubscriptions": many } });
    for bad in [many, json!({}), json!({ "notifications": { "toolsListChanged": 1 } })] {
        let reply = ask(&mut server.wire().await, "subscriptions/listen", bad.clone()).await;
        assert_eq!(reply.error(), (400, -32_602), "{bad}");
    }
    drop(first);
    loop {
        let mut wire = server.wire().await;
        send(&mut wire, "subscriptions/listen", listen()).await;
        if wire.head().await.status == 200 {
            break;
        }
    }
}
