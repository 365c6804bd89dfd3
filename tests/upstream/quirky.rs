//! A server with one tool and sessions, whose responses a test may change.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use erlmcp::upstream::UpstreamOptions;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::support::{Client, at_url, fake, quick, script, start_one};

/// A server with one tool and sessions, whose responses `quirk` may change.
pub struct Quirky {
    pub url: String,
    pub sessions: Arc<Mutex<HashSet<String>>>,
    /// Addresses that connections came from.
    pub peers: Arc<Mutex<HashSet<SocketAddr>>>,
    task: JoinHandle<()>,
}

impl Drop for Quirky {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub type Quirk = fn(&Uri, &Value, &Value) -> Option<Response>;

/// `quirk` gets path, request (null for GET) and its usual response; `lost` responds to a request of an
/// unknown session.
pub async fn quirky(quirk: Quirk, lost: (StatusCode, &'static str)) -> Quirky {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/mcp", listener.local_addr().unwrap());
    let sessions: Arc<Mutex<HashSet<String>>> = Arc::default();
    let peers: Arc<Mutex<HashSet<SocketAddr>>> = Arc::default();
    let (known, seen) = (sessions.clone(), peers.clone());
    let serve = move |from: ConnectInfo<SocketAddr>, uri: Uri, headers: HeaderMap, body: Bytes| async move {
        seen.lock().unwrap().insert(from.0);
        let Ok(request) = serde_json::from_slice::<Value>(&body) else {
            let refused = || StatusCode::METHOD_NOT_ALLOWED.into_response();
            return quirk(&uri, &Value::Null, &Value::Null).unwrap_or_else(refused);
        };
        let mut response = json!({"jsonrpc": "2.0", "id": request["id"]});
        response["result"] = match request["method"].as_str().unwrap() {
            "initialize" => json!({"protocolVersion": "2025-06-18", "capabilities": {"tools": {}},
                "serverInfo": {"name": "quirky", "version": "1"}}),
            "tools/list" => json!({"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]}),
            "tools/call" => json!({"content": [{"type": "text", "text": "ok"}]}),
            "ping" => json!({}),
            "server/discover" => return (StatusCode::BAD_REQUEST, "what is that?").into_response(),
            _ => return StatusCode::ACCEPTED.into_response(),
        };
        let mut known = known.lock().unwrap();
        let is_hello = request["method"] == "initialize";
        let key = headers.get("mcp-session-id").map(|key| key.to_str().unwrap().to_owned());
        // A balancer before it finds the server of a session by its cookie.
        let cookie = headers.get("cookie").map(|cookie| cookie.to_str().unwrap().to_owned());
        let is_there = |key| known.contains(&key) && cookie == Some(format!("server={key}"));
        if !is_hello && !key.is_some_and(is_there) {
            return lost.into_response();
        }
        let usual = || ([("content-type", "application/json")], response.to_string()).into_response();
        let mut reply = quirk(&uri, &request, &response).unwrap_or_else(usual);
        if is_hello && reply.status().is_success() {
            let key = format!("s{}", known.len());
            reply.headers_mut().insert("mcp-session-id", key.parse().unwrap());
            let cookie = format!("server={key}; Path=/; HttpOnly");
            reply.headers_mut().insert("set-cookie", cookie.parse().unwrap());
            known.insert(key);
        }
        reply
    };
    let app = axum::Router::new().fallback(serve).into_make_service_with_connect_info::<SocketAddr>();
    let task = tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
    Quirky { url, sessions, peers, task }
}

pub const GONE: (StatusCode, &str) = (StatusCode::NOT_FOUND, "");

pub fn at(server: &Quirky) -> UpstreamOptions {
    quick(at_url("web", &server.url))
}

pub async fn a_call_works(quirk: Quirk) {
    let server = quirky(quirk, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    assert_eq!(Client::legacy().call(&provider, "echo", "{}").await.text(), "ok");
    upstreams.stop().await;
}

pub fn typed(content_type: &'static str, body: String) -> Option<Response> {
    Some(([("content-type", content_type)], body).into_response())
}

/// The shared server of `fake_quirks.py` with this quirk.
pub fn with_quirk(quirk: &str) -> UpstreamOptions {
    let mut options = fake("up", &[]);
    options.upstream.args = vec![script("fake_quirks.py"), quirk.to_owned()];
    options
}

/// The usual response, compressed.
pub fn compressed(coding: &'static str, response: &Value, kind: &'static str) -> Option<Response> {
    let text = match kind {
        "application/json" => response.to_string(),
        _ => format!("data: {response}\n\n"),
    };
    let mut bytes = Vec::new();
    match coding {
        "gzip" => {
            std::io::copy(&mut flate2::read::GzEncoder::new(text.as_bytes(), Default::default()), &mut bytes)
        }
        "deflate" => std::io::copy(
            &mut flate2::read::ZlibEncoder::new(text.as_bytes(), Default::default()),
            &mut bytes,
        ),
        _ => std::io::copy(&mut brotli::CompressorReader::new(text.as_bytes(), 4096, 5, 20), &mut bytes),
    }
    .unwrap();
    Some(([("content-type", kind), ("content-encoding", coding)], bytes).into_response())
}
