//! Tasks of a shared upstream, seen by two clients at the node's HTTP edge.

use std::net::SocketAddr;
use std::sync::Arc;

use erlmcp::admission::drain::DrainState;
use erlmcp::admission::{Gate, SharedBudget};
use erlmcp::config::ServiceConfig;
use erlmcp::mcp::{Era, raw};
use erlmcp::monitor::Recorder;
use erlmcp::net::{self, Ending, Listener, ListenerOptions};
use erlmcp::pipeline::{Pipeline, PipelineOptions, Snapshot};
use erlmcp::router::{Router, TaskKey};
use erlmcp::transport::{HttpProtocol, HttpService};
use erlmcp::upstream::{UpstreamOptions, Upstreams};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fake_http::serve;
use crate::support::{SOON, at_url, catalog_where, fake, names, quick, start_one};

struct Node {
    address: SocketAddr,
    upstreams: Upstreams,
    _stop: DropGuard,
}

impl Node {
    /// A node in front of `options`, once the upstream's tools are there in both eras.
    async fn before(options: UpstreamOptions) -> Node {
        let (upstreams, provider) = start_one(options);
        for era in [Era::Legacy, Era::Modern] {
            catalog_where(&provider, era, |catalog| names(catalog).contains(&"work".to_owned())).await;
        }
        let (stop, recorder, config) =
            (CancellationToken::new(), Arc::<Recorder>::default(), Arc::<ServiceConfig>::default());
        let socket = net::bind("127.0.0.1:0".parse().unwrap(), 64, 0).unwrap();
        let address = socket.local_addr().unwrap();
        let key = TaskKey::random();
        let router = Router::start(vec![provider], std::time::Duration::ZERO, key, Arc::default(), &stop);
        let pipeline = Pipeline::start(PipelineOptions {
            traces: Default::default(),
            homes: None,
            budget: SharedBudget::default(),
            snapshots: tokio::sync::watch::channel(Snapshot::new(
                router.routes(),
                &config,
                erlmcp::access::Access::new(false),
            ))
            .1,
            router,
            recorder: recorder.clone(),
            server_info: raw(&json!({ "name": "test", "version": "1" })),
            session_ids: erlmcp::session::SessionIds::new(b"secret", 7),
            config: config.clone(),
            drain: DrainState::default(),
            stop: stop.clone(),
        });
        let rates = pipeline.rates();
        let edge = HttpService::new(pipeline, config.clone(), address);
        let ending = Ending::at_once(stop.clone());
        let http =
            HttpProtocol::new((Some(edge.clone()), edge.routes()), &config, &ending, rates.clone(), None);
        let gate = Gate::alone(config.http.connections_max);
        let options = ListenerOptions { gate, recorder, rates, refused_max: 9, ending };
        tokio::spawn(async move { net::serve(Listener::Tcp(socket), http, &config, options).await });
        Node { address, upstreams, _stop: stop.drop_guard() }
    }

    /// One POST on a connection of its own: the session id of the response's head, and its body.
    async fn post(&self, headers: &[(&str, &str)], message: &Value) -> (Option<String>, Value) {
        let (body, address) = (message.to_string(), self.address);
        let mut head = format!(
            "POST /mcp HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nConnection: close\r\n\
             Accept: application/json, text/event-stream\r\nContent-Length: {}\r\n",
            body.len()
        );
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let exchange = async {
            let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
            socket.write_all(format!("{head}\r\n{body}").as_bytes()).await.unwrap();
            let mut reply = String::new();
            socket.read_to_string(&mut reply).await.unwrap();
            reply
        };
        let reply = tokio::time::timeout(SOON, exchange).await.expect("no response in time");
        let (head, body) = reply.split_once("\r\n\r\n").unwrap();
        let session = head.lines().find_map(|line| line.strip_prefix("mcp-session-id: "));
        (session.map(ToOwned::to_owned), serde_json::from_str(body).unwrap_or_default())
    }

    async fn session(&self) -> Client<'_> {
        let hello = json!({"jsonrpc": "2.0", "id": 0, "method": "initialize", "params": {
            "protocolVersion": "2025-11-25", "capabilities": {},
            "clientInfo": {"name": "t", "version": "1"}}});
        Client { node: self, session: self.post(&[], &hello).await.0 }
    }
}

/// One client: a legacy session, or none and modern.
struct Client<'a> {
    node: &'a Node,
    session: Option<String>,
}

impl Client<'_> {
    async fn ask(&self, method: &str, mut params: Value) -> Value {
        let name = params["name"].as_str().or(params["taskId"].as_str()).unwrap_or("none").to_owned();
        let headers = match &self.session {
            Some(session) => vec![("MCP-Protocol-Version", "2025-11-25"), ("Mcp-Session-Id", session)],
            None => {
                params["_meta"] = json!({"io.modelcontextprotocol/protocolVersion": "2026-07-28",
                    "io.modelcontextprotocol/clientCapabilities":
                        {"extensions": {"io.modelcontextprotocol/tasks": {}}}});
                vec![("MCP-Protocol-Version", "2026-07-28"), ("Mcp-Method", method), ("Mcp-Name", &name)]
            }
        };
        let message = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        self.node.post(&headers, &message).await.1
    }

    /// Calls the tool that makes a task, and returns the id by which this client knows it.
    async fn work(&self, id: &str) -> String {
        let reply =
            self.ask("tools/call", json!({"name": "work", "arguments": {"id": id}, "task": {}})).await;
        let result = &reply["result"];
        let shown = result["task"]["taskId"].as_str().or(result["taskId"].as_str());
        shown.unwrap_or_else(|| panic!("no task: {reply}")).to_owned()
    }

    async fn listed(&self) -> Vec<Value> {
        let reply = self.ask("tasks/list", json!({})).await;
        let tasks = reply["result"]["tasks"].as_array().unwrap_or_else(|| panic!("{reply}"));
        tasks.iter().map(|task| task["taskId"].clone()).collect()
    }
}

async fn each_has_its_own_tasks(node: Node) {
    let (alice, bob) = (node.session().await, node.session().await);
    let known = alice.work("task-of-ALICE").await;
    assert_eq!(alice.listed().await, [json!(known)]);
    assert_eq!(bob.listed().await, Vec::<Value>::new());
    for id in ["task-of-ALICE", &known] {
        for method in ["tasks/get", "tasks/result", "tasks/cancel"] {
            let reply = bob.ask(method, json!({"taskId": id})).await;
            assert_eq!(reply["error"]["code"], -32602, "{method} {id}: {reply}");
        }
    }
    let anyone = Client { node: &node, session: None };
    let own = anyone.work("task-of-NOBODY").await;
    for id in ["task-of-ALICE", "task-of-NOBODY", &known] {
        let reply = anyone.ask("tasks/cancel", json!({"taskId": id})).await;
        assert_eq!(reply["error"]["code"], -32602, "{id}: {reply}");
    }
    for (client, id) in [(&alice, known), (&anyone, own)] {
        let task = client.ask("tasks/get", json!({"taskId": id})).await;
        assert_eq!((&task["result"]["taskId"], &task["result"]["status"]), (&json!(id), &json!("working")));
        let task = client.ask("tasks/cancel", json!({"taskId": id})).await;
        assert_eq!(task["result"]["status"], "cancelled", "{task}");
    }
    node.upstreams.stop().await;
}

#[tokio::test]
async fn another_client_neither_lists_nor_cancels_a_task_of_a_child() {
    each_has_its_own_tasks(Node::before(fake("up", &["--tasks"])).await).await;
}

#[tokio::test]
async fn another_client_neither_lists_nor_cancels_a_task_over_http() {
    let server = serve("legacy modern tasks").await;
    each_has_its_own_tasks(Node::before(quick(at_url("web", &server.url))).await).await;
}
