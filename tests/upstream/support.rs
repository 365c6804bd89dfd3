//! A client as the node's edge would be one: requests in, frames out, responses to server requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use erlmcp::config::{Gateway, Upstream};
use erlmcp::mcp::{
    Caller, Catalog, ClientCapabilities, Era, Event, Held, LEGACY_LATEST, LogLevel, MODERN_LATEST, Message,
    Notification, Outbound, Provider, RawJson, RawObject, Request, RequestStates, Responder, RpcError,
    ServerRequests, SessionPort, input_required, parse, raw,
};
use erlmcp::upstream::{UpstreamDeps, UpstreamOptions, Upstreams};
use serde_json::Value;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

/// Longest wait for anything in these tests.
pub const SOON: Duration = crate::clock::TEST_TIMEOUT;
/// For a wait of the product that a test must not fall into.
pub const HOUR_MS: u64 = 3_600_000;

pub fn script(name: &str) -> String {
    format!("{}/tests/upstream/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Options of the fake server, with short times.
pub fn fake(name: &str, args: &[&str]) -> UpstreamOptions {
    let args = args.iter().map(ToString::to_string);
    let args = std::iter::once(script("fake_stdio.py")).chain(args).collect();
    let upstream = Upstream { command: Some("python3".to_owned()), args, ..Upstream::new(name) };
    quick(UpstreamOptions::new(upstream, Gateway::default()))
}

/// Options of the server at `url`, with the times of the product.
pub fn at_url(name: &str, url: &str) -> UpstreamOptions {
    let upstream = Upstream { url: Some(url.to_owned()), ..Upstream::new(name) };
    UpstreamOptions::new(upstream, Gateway::default())
}

/// Short pauses, and no timeout that ends a call before the test gives up.
pub fn quick(mut options: UpstreamOptions) -> UpstreamOptions {
    options.restart_ms = (50, 500);
    options.stop_step_ms = 1_000;
    options.upstream.timeout_ms = HOUR_MS;
    options
}

pub fn deps() -> UpstreamDeps {
    UpstreamDeps { launcher: None, states: RequestStates::new(b"secret", 1) }
}

pub fn start(options: Vec<UpstreamOptions>) -> (Upstreams, Vec<Arc<dyn Provider>>) {
    crate::open_files::raise_limit();
    let upstreams = Upstreams::start(options, &deps()).unwrap();
    let providers = upstreams.providers();
    (upstreams, providers)
}

pub fn start_one(options: UpstreamOptions) -> (Upstreams, Arc<dyn Provider>) {
    let (upstreams, mut providers) = start(vec![options]);
    (upstreams, providers.remove(0))
}

/// Waits until the upstream has read so many lines with `part`.
pub async fn lines_with(provider: &Arc<dyn Provider>, client: &Client, part: &str, count: usize) {
    let found = async {
        loop {
            let lines = client.call(provider, "lines", "{}").await.result()["lines"].clone();
            let lines = lines.as_array().unwrap().clone();
            if lines.iter().filter(|line| line.as_str().unwrap().contains(part)).count() >= count {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(SOON, found).await.is_ok(), "never read: {part}");
}

/// Waits until the catalog of `era` fulfils `claim`.
pub async fn catalog_where(
    provider: &Arc<dyn Provider>,
    era: Era,
    claim: impl Fn(&Catalog) -> bool,
) -> Arc<Catalog> {
    let mut watch = provider.catalog(era);
    let found = tokio::time::timeout(SOON, watch.wait_for(|catalog| claim(catalog))).await;
    found.expect("the catalog never became so").unwrap().clone()
}

/// Waits until `claim` holds; for what has no event to await.
pub async fn eventually(what: &str, claim: impl Fn() -> bool) {
    let holds = async {
        while !claim() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(SOON, holds).await.is_ok(), "never: {what}");
}

/// URI of the next resource that is reported as changed.
pub async fn next_updated(events: &mut broadcast::Receiver<Event>) -> String {
    let next = async {
        loop {
            if let Event::ResourceUpdated { uri } = events.recv().await.unwrap() {
                return uri.to_string();
            }
        }
    };
    tokio::time::timeout(SOON, next).await.expect("no resource is reported as changed")
}

pub fn names(catalog: &Catalog) -> Vec<String> {
    catalog.tools.items.iter().map(|item| item.key.to_string()).collect()
}

/// A session that keeps what is pushed.
pub struct Session {
    key: String,
    pub pushed: Mutex<Vec<Value>>,
    pub ended: CancellationToken,
    pub level: Mutex<Option<LogLevel>>,
}

impl SessionPort for Session {
    fn key(&self) -> &str {
        &self.key
    }
    fn push(&self, message: Bytes) {
        self.pushed.lock().unwrap().push(serde_json::from_slice(&message).unwrap());
    }
    fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }
    fn log_level(&self) -> Option<LogLevel> {
        *self.level.lock().unwrap()
    }
}

type Answerer = dyn Fn(&Value) -> Option<Value> + Send + Sync;

/// One client.
#[derive(Clone)]
pub struct Client {
    pub caller: Caller,
    pub session: Option<Arc<Session>>,
    asks: Option<Arc<ServerRequests>>,
    responder: Arc<Answerer>,
    /// Its subscriptions, by URI.
    held: Arc<Mutex<HashMap<Option<String>, Held>>>,
}

static NEXT: AtomicU64 = AtomicU64::new(1);

impl Client {
    pub fn legacy() -> Client {
        Client::legacy_with(r#"{"elicitation":{},"sampling":{},"roots":{}}"#)
    }

    pub fn legacy_with(capabilities: &str) -> Client {
        let key = format!("session-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let session = Arc::new(Session {
            key,
            pushed: Mutex::default(),
            ended: CancellationToken::new(),
            level: Mutex::default(),
        });
        let capabilities = RawJson::parse(capabilities.to_owned()).unwrap();
        let caller = Caller {
            version: LEGACY_LATEST,
            principal: "anonymous".into(),
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            capabilities: Arc::new(ClientCapabilities::read(&capabilities).unwrap()),
            client_info: Some(raw(&serde_json::json!({"name": "tester", "version": "9"}))),
            log_level: None,
            session: Some(session.clone()),
        };
        let asks = Some(Arc::new(ServerRequests::new("q")));
        Client { caller, session: Some(session), asks, responder: Arc::new(|_| None), held: Arc::default() }
    }

    /// A legacy client at `address`.
    pub fn from_address(address: &str) -> Client {
        let mut client = Client::legacy();
        client.caller.address = address.parse().unwrap();
        client
    }

    pub fn modern() -> Client {
        let mut client = Client::legacy();
        client.caller.version = MODERN_LATEST;
        client.caller.session = None;
        client.session = None;
        client.asks = None;
        client
    }

    /// Responds to server requests with what `responder` returns: a response without its id; `None`: not at
    /// all.
    pub fn responding(
        mut self,
        responder: impl Fn(&Value) -> Option<Value> + Send + Sync + 'static,
    ) -> Client {
        self.responder = Arc::new(responder);
        self
    }

    pub fn session(&self) -> &Arc<Session> {
        self.session.as_ref().unwrap()
    }

    /// Ends all its subscriptions.
    pub fn unsubscribe(&self) {
        self.held.lock().unwrap().clear();
    }

    /// A request as the edge would have read it.
    pub fn request(&self, method: &str, params: &str) -> Request {
        let mut params = RawObject::parse(params).unwrap();
        if self.caller.era() == Era::Modern {
            let mut meta = match params.get("_meta") {
                Some(meta) => meta.to_object().unwrap(),
                None => RawObject::new(),
            };
            meta.set("io.modelcontextprotocol/protocolVersion", raw("2026-07-28"));
            meta.set("io.modelcontextprotocol/clientCapabilities", self.caller.capabilities.to_raw());
            if let Some(level) = self.caller.log_level {
                meta.set("io.modelcontextprotocol/logLevel", raw(&level));
            }
            params.set("_meta", meta.to_raw());
        }
        let text =
            format!(r#"{{"jsonrpc":"2.0","id":"mine","method":"{method}","params":{}}}"#, params.to_raw());
        match parse(text.to_owned()).unwrap() {
            Message::Request(request) => request,
            other => panic!("{other:?}"),
        }
    }

    /// Serves one request to its end. A modern client that responds to server requests sends it again with
    /// the responses.
    pub async fn send(&self, provider: &Arc<dyn Provider>, method: &str, params: &str) -> Reply {
        let mut params = RawObject::parse(params).unwrap();
        loop {
            let reply =
                self.send_until(provider, method, params.to_raw().get(), CancellationToken::new()).await;
            let asked = reply.outcome.as_ref().ok().and_then(input_required);
            let Some(asked) = asked else { return reply };
            let server_requests: serde_json::Map<String, Value> =
                asked.read("inputRequests").unwrap().unwrap();
            let mut replies = RawObject::new();
            for (key, server_request) in &server_requests {
                let Some(response) = (self.responder)(server_request) else { return reply };
                replies.set(key, raw(&response["result"]));
            }
            params.set("inputResponses", replies.to_raw());
            match asked.get("requestState") {
                Some(state) => params.set("requestState", state.to_owned()),
                None => drop(params.remove("requestState")),
            }
        }
    }

    pub async fn send_until(
        &self,
        provider: &Arc<dyn Provider>,
        method: &str,
        params: &str,
        cancelled: CancellationToken,
    ) -> Reply {
        self.send_request(provider, self.request(method, params), cancelled).await
    }

    pub async fn send_request(
        &self,
        provider: &Arc<dyn Provider>,
        request: Request,
        cancelled: CancellationToken,
    ) -> Reply {
        let (responder, mut out) = Responder::new(self.asks.clone(), cancelled);
        let mut frames = Vec::new();
        let serving = async {
            let outcome = provider.serve(&request, &self.caller, &responder).await;
            if let Some(held) = responder.take_held() {
                self.held.lock().unwrap().insert(request.params.text("uri").map(String::from), held);
            }
            drop(responder);
            outcome
        };
        let reading = async {
            while let Some(frame) = out.recv().await {
                match frame {
                    Outbound::Message(bytes) => {
                        let value: Value = serde_json::from_slice(&bytes).unwrap();
                        self.maybe_response(&value);
                        frames.push(value);
                    }
                    Outbound::CloseStream { retry_ms } => {
                        frames.push(serde_json::json!({ "hangup": retry_ms }))
                    }
                }
            }
        };
        let both = async { tokio::join!(serving, reading).0 };
        let outcome = tokio::time::timeout(SOON, both).await.expect("no response in time");
        Reply { outcome, frames }
    }

    fn maybe_response(&self, server_request: &Value) {
        let Some(id) = server_request.get("id") else { return };
        let Some(mut response) = (self.responder)(server_request) else { return };
        response["jsonrpc"] = "2.0".into();
        response["id"] = id.clone();
        let Ok(Message::Response(response)) = parse(response.to_string()) else { panic!("{response}") };
        assert!(self.asks.as_ref().unwrap().deliver(response));
    }

    pub async fn call(&self, provider: &Arc<dyn Provider>, tool: &str, arguments: &str) -> Reply {
        let params = format!(r#"{{"name":"{tool}","arguments":{arguments}}}"#);
        self.send(provider, "tools/call", &params).await
    }

    pub async fn call_with_token(&self, provider: &Arc<dyn Provider>, tool: &str, token: &str) -> Reply {
        let params = format!(r#"{{"name":"{tool}","arguments":{{}},"_meta":{{"progressToken":{token}}}}}"#);
        self.send(provider, "tools/call", &params).await
    }

    pub fn notify_with(&self, provider: &Arc<dyn Provider>, method: &str, params: &str) {
        let params = serde_json::from_str(params).unwrap();
        provider.notify(&Notification { method: method.into(), params, charge: None }, &self.caller);
    }

    pub fn notify(&self, provider: &Arc<dyn Provider>, method: &str) {
        let notification = Notification { method: method.into(), params: RawObject::new(), charge: None };
        provider.notify(&notification, &self.caller);
    }
}

/// Messages that a client got.
#[derive(Debug)]
pub struct Reply {
    pub outcome: Result<RawJson, RpcError>,
    pub frames: Vec<Value>,
}

impl Reply {
    pub fn result(&self) -> Value {
        match &self.outcome {
            Ok(result) => serde_json::from_str(result.get()).unwrap(),
            Err(error) => panic!("an error: {error}"),
        }
    }

    pub fn text(&self) -> String {
        self.result()["content"][0]["text"].as_str().unwrap().to_owned()
    }

    pub fn error(&self) -> &RpcError {
        match &self.outcome {
            Ok(result) => panic!("a result: {result}"),
            Err(error) => error,
        }
    }

    pub fn methods(&self) -> Vec<&str> {
        self.frames.iter().filter_map(|frame| frame["method"].as_str()).collect()
    }
}

/// For a test that counts what its whole process has. Runs the test `name` in a process of its own and
/// returns true; returns false in that process.
pub fn has_run_alone(name: &str) -> bool {
    const ALONE: &str = "ERLMCP_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return false;
    }
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    let output = test.args(["--exact", name]).env(ALONE, "1").output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
    true
}

/// Whether a process exists and is no zombie.
pub fn is_alive(pid: u64) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

pub fn kill_9(pid: u64) {
    signal(pid, rustix::process::Signal::KILL);
}

pub fn signal(pid: u64, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}
