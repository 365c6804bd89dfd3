//! Conversations over every transport, by clients of both eras.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;

use crate::fake::{in_time, until};
use crate::server::Server;
use crate::wire::Wire;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Transport {
    Http,
    Tcp,
    WebSocket,
    Sse,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Age {
    Legacy,
    Modern,
}

pub const ALL: [Transport; 4] = [Transport::Http, Transport::Tcp, Transport::WebSocket, Transport::Sse];

/// The transports whose connection carries many messages.
pub const STAYING: [Transport; 3] = [Transport::Tcp, Transport::WebSocket, Transport::Sse];

/// A client, whatever carries its messages. It reads its connection only as far as the test takes messages.
pub struct Client {
    age: Age,
    transport: Transport,
    next: u64,
    write: mpsc::Sender<Value>,
    read: mpsc::Receiver<Value>,
}

impl Client {
    pub async fn connect(server: &Server, transport: Transport, age: Age) -> Client {
        let mut client = Client::without_session(server, transport, age);
        if age == Age::Legacy {
            client.initialize("2025-11-25").await;
            client.notify("notifications/initialized", json!({}));
        }
        client
    }

    pub fn without_session(server: &Server, transport: Transport, age: Age) -> Client {
        let ((write, messages), (replies, read)) = (mpsc::channel(2_000), mpsc::channel(1));
        match transport {
            Transport::Http => drop(tokio::spawn(by_http(server.address, messages, replies))),
            Transport::Tcp => drop(tokio::spawn(by_tcp(server.tcp, messages, replies))),
            Transport::WebSocket => drop(tokio::spawn(by_websocket(server.address, messages, replies))),
            Transport::Sse => drop(tokio::spawn(by_sse(server.address, messages, replies))),
        }
        Client { age, transport, next: 0, write, read }
    }

    pub async fn initialize(&mut self, version: &str) {
        let params = json!({ "protocolVersion": version, "capabilities": { "elicitation": {} },
            "clientInfo": { "name": "test", "version": "1" } });
        let opened = self.ask("initialize", params).await;
        assert_eq!(opened["result"]["protocolVersion"], version, "{opened}");
    }

    /// Sends a message, or a batch, as it is.
    pub fn write(&self, message: Value) {
        self.write.try_send(message).unwrap();
    }

    /// Sends a request and returns its id.
    pub fn send(&mut self, method: &str, mut params: Value) -> u64 {
        self.next += 1;
        if self.age == Age::Modern {
            let capabilities = json!({ "elicitation": {} });
            params["_meta"] = json!({ "io.modelcontextprotocol/protocolVersion": "2026-07-28",
                "io.modelcontextprotocol/clientCapabilities": capabilities,
                "io.modelcontextprotocol/logLevel": "info" });
        }
        let message = json!({ "jsonrpc": "2.0", "id": self.next, "method": method, "params": params });
        self.write.try_send(message).unwrap();
        self.next
    }

    pub fn call(&mut self, tool: &str, arguments: Value) -> u64 {
        self.send("tools/call", json!({ "name": tool, "arguments": arguments }))
    }

    pub fn notify(&self, method: &str, params: Value) {
        self.write.try_send(json!({ "jsonrpc": "2.0", "method": method, "params": params })).unwrap();
    }

    pub async fn next(&mut self) -> Value {
        in_time("a message", self.read.recv()).await.expect("the connection has ended")
    }

    pub async fn ask(&mut self, method: &str, params: Value) -> Value {
        let id = self.send(method, params);
        let reply = self.next().await;
        assert_eq!(reply["id"], id, "{reply}");
        reply
    }
}

/// One connection for each message, as HTTP clients have them.
async fn by_http(address: SocketAddr, mut messages: mpsc::Receiver<Value>, replies: mpsc::Sender<Value>) {
    let session = Arc::new(Mutex::new(None::<String>));
    while let Some(message) = messages.recv().await {
        let (known, replies, session) = (session.lock().unwrap().clone(), replies.clone(), session.clone());
        let is_opening = message["method"] == "initialize";
        let exchange = async move {
            let mut wire = Wire::connect(address).await;
            let mut headers = Vec::new();
            let (method, params) = (message["method"].as_str().unwrap_or_default(), &message["params"]);
            if params["_meta"].is_object() {
                headers.extend([("mcp-protocol-version", "2026-07-28"), ("mcp-method", method)]);
                let member = erlmcp::mcp::Method::from(method).name_header().map(|header| header.member);
                let name = member.and_then(|member| params[member].as_str());
                headers.extend(name.map(|name| ("mcp-name", name)));
            } else if let Some(id) = &known {
                headers.extend([("mcp-session-id", &**id), ("mcp-protocol-version", "2025-11-25")]);
            }
            wire.send_post(&headers, &message.to_string()).await;
            let head = wire.head().await;
            if let Some(id) = head.header("mcp-session-id") {
                *session.lock().unwrap() = Some(id.to_owned());
                let (mut own, id, replies) = (Wire::connect(address).await, id.to_owned(), replies.clone());
                own.send_other("GET", &[("mcp-session-id", &id)]).await;
                own.stream().await;
                tokio::spawn(async move { forward(&mut own, &replies).await });
            }
            if head.header("content-type") == Some("text/event-stream") {
                return forward(&mut wire, &replies).await;
            }
            let body = wire.body(head).await.body;
            if !body.is_empty() {
                let _ = replies.send(serde_json::from_str(&body).unwrap()).await;
            }
        };
        // What opens the session comes first.
        if is_opening { exchange.await } else { drop(tokio::spawn(exchange)) }
    }
}

async fn forward(wire: &mut Wire, replies: &mpsc::Sender<Value>) {
    while let Some(event) = wire.message().await {
        if replies.send(event.json()).await.is_err() {
            return;
        }
    }
}

async fn by_tcp(address: SocketAddr, mut messages: mpsc::Receiver<Value>, replies: mpsc::Sender<Value>) {
    let (read, mut write) = TcpStream::connect(address).await.unwrap().into_split();
    let mut lines = BufReader::new(read).lines();
    loop {
        tokio::select! {
            biased;
            message = messages.recv() => match message {
                Some(message) => write.write_all(format!("{message}\n").as_bytes()).await.unwrap(),
                None => return,
            },
            line = lines.next_line() => match line {
                Ok(Some(line)) => drop(replies.send(serde_json::from_str(&line).unwrap()).await),
                _ => return,
            },
        }
    }
}

async fn by_websocket(
    address: SocketAddr,
    mut messages: mpsc::Receiver<Value>,
    replies: mpsc::Sender<Value>,
) {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut socket, _) = client_async("ws://localhost/mcp/ws", stream).await.unwrap();
    loop {
        tokio::select! {
            biased;
            message = messages.recv() => match message {
                Some(message) => socket.send(message.to_string().into()).await.unwrap(),
                None => return,
            },
            received = socket.next() => match received {
                Some(Ok(Message::Text(text))) => {
                    drop(replies.send(serde_json::from_str(&text).unwrap()).await);
                }
                Some(Ok(_)) => {}
                _ => return,
            },
        }
    }
}

async fn by_sse(address: SocketAddr, mut messages: mpsc::Receiver<Value>, replies: mpsc::Sender<Value>) {
    let mut stream = Wire::connect(address).await;
    stream.send("GET /mcp/sse HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n").await;
    stream.stream().await;
    let path = stream.message().await.unwrap().data.unwrap();
    loop {
        tokio::select! {
            biased;
            message = messages.recv() => {
                let Some(message) = message else { return };
                let (body, kind) = (message.to_string(), "content-type: application/json");
                let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\n{kind}\r\ncontent-length");
                let mut posts = Wire::connect(address).await;
                posts.send(&format!("{head}: {}\r\n\r\n{body}", body.len())).await;
                assert_eq!(posts.reply().await.status, 202);
            }
            event = stream.message() => match event {
                Some(event) => drop(replies.send(event.json()).await),
                None => return,
            },
        }
    }
}

/// Runs `check` once for each transport and age.
async fn everywhere(check: impl AsyncFn(&Server, &mut Client)) {
    for transport in ALL {
        for age in [Age::Legacy, Age::Modern] {
            let server = Server::start().await;
            let mut client = Client::connect(&server, transport, age).await;
            check(&server, &mut client).await;
        }
    }
}

#[tokio::test]
async fn tools_are_listed_and_called() {
    everywhere(async |_, client| {
        let tools = client.ask("tools/list", json!({})).await;
        assert_eq!(tools["result"]["tools"][0]["name"], "echo");
        let called = client.ask("tools/call", json!({ "name": "echo", "arguments": { "a": 1 } })).await;
        assert_eq!(called["result"]["echo"], json!({ "a": 1 }));
        let failed = client.ask("tools/call", json!({ "name": "fail", "arguments": {} })).await;
        assert_eq!(failed["error"]["message"], "it failed");
    })
    .await;
}

#[tokio::test]
async fn progress_comes_before_the_result() {
    everywhere(async |_, client| {
        let id = client.call("progress", json!({ "count": 2 }));
        for n in 0..2 {
            assert_eq!(client.next().await["params"]["progress"], n);
        }
        assert_eq!(client.next().await["id"], id);
    })
    .await;
}

#[tokio::test]
async fn a_call_can_be_cancelled_and_the_connection_goes_on() {
    everywhere(async |server, client| {
        if (client.transport, client.age) == (Transport::Http, Age::Modern) {
            return; // It closes the connection instead.
        }
        let id = client.call("wait", json!({}));
        server.fake.until_running(1).await;
        client.notify("notifications/cancelled", json!({ "requestId": id }));
        server.fake.until_running(0).await;
        if client.age == Age::Legacy {
            assert_eq!(client.next().await["id"], id);
        }
        assert!(client.ask("tools/list", json!({})).await["result"]["tools"].is_array());
    })
    .await;
}

#[tokio::test]
async fn a_tool_can_ask_the_user_of_a_legacy_client() {
    everywhere(async |_, client| {
        if client.age == Age::Modern {
            return;
        }
        let id = client.call("ask", json!({}));
        let server_request = client.next().await;
        assert_eq!(server_request["method"], "elicitation/create");
        let reply = json!({ "jsonrpc": "2.0", "id": server_request["id"], "result": { "action": "accept" } });
        client.write.try_send(reply).unwrap();
        let told = client.next().await;
        assert!(
            told["id"] == id && told["result"]["content"][0]["text"].as_str().unwrap().contains("accept")
        );
    })
    .await;
}

#[tokio::test]
async fn changes_are_told() {
    everywhere(async |server, client| {
        if client.age == Age::Modern {
            let wanted = json!({ "notifications": { "toolsListChanged": true } });
            client.send("subscriptions/listen", wanted);
            assert_eq!(client.next().await["method"], "notifications/subscriptions/acknowledged");
        }
        assert!(client.ask("tools/list", json!({})).await["result"]["tools"].is_array());
        server.fake.change_tools();
        assert_eq!(client.next().await["method"], "notifications/tools/list_changed");
    })
    .await;
}

#[tokio::test]
async fn a_result_of_3_mb_arrives_whole() {
    everywhere(async |_, client| {
        let text = "x".repeat(3_000_000);
        let reply = client.ask("tools/call", json!({ "name": "echo", "arguments": { "a": text } })).await;
        assert_eq!(reply["result"]["echo"]["a"], text);
    })
    .await;
}

#[tokio::test]
async fn fifty_calls_run_side_by_side() {
    everywhere(async |server, client| {
        let mut ids: Vec<u64> = (0..50).map(|_| client.call("wait", json!({}))).collect();
        server.fake.until_running(50).await;
        server.fake.gate.add_permits(50);
        while !ids.is_empty() {
            let reply = client.next().await;
            assert_eq!(reply["result"]["content"][0]["text"], "waited");
            ids.retain(|id| reply["id"] != *id);
        }
    })
    .await;
}

#[tokio::test]
async fn a_session_ends_with_the_connection_that_it_belongs_to() {
    let server = Server::start().await;
    for transport in [Transport::Tcp, Transport::WebSocket, Transport::Sse] {
        let client = Client::connect(&server, transport, Age::Legacy).await;
        assert_eq!(server.edge.pipeline().sessions().len(), 1, "{transport:?}");
        drop(client);
        until("the session ends", || server.edge.pipeline().sessions().is_empty()).await;
    }
}

#[tokio::test]
async fn a_node_that_stops_answers_running_calls() {
    everywhere(async |server, client| {
        let id = client.call("wait", json!({}));
        server.fake.until_running(1).await;
        server.stop.cancel();
        server.fake.gate.add_permits(1);
        let reply = client.next().await;
        assert!(reply["id"] == id && reply["result"].is_object(), "{reply}");
    })
    .await;
}
