//! The service: the routes that clients reach, over one pipeline.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router as Routes;
use axum::extract::{Extension, Request, State};
use axum::response::Response;
use axum::routing::{any, get, post};
use http::{HeaderMap, StatusCode};

use super::connection_info::ConnectionInfo;
use super::sse_pair::{self, SseStreams};
use super::streamable::{self, guard};
use super::websocket;
use crate::auth::host_check::HostCheck;
use crate::config::ServiceConfig;
use crate::pipeline::{Header, Pipeline};

/// The HTTP service.
pub struct HttpService {
    pub(super) pipeline: Arc<Pipeline>,
    pub(super) host_check: HostCheck,
    pub(super) config: Arc<ServiceConfig>,
    pub(super) sse_streams: SseStreams,
}

impl HttpService {
    /// Serves the messages of `pipeline`. `config` has the limits and the allowed callers; the host of
    /// `address`, on which the listener is, is allowed in `Host`.
    #[must_use]
    pub fn new(pipeline: Arc<Pipeline>, config: Arc<ServiceConfig>, address: SocketAddr) -> Arc<HttpService> {
        Arc::new(HttpService {
            pipeline,
            host_check: HostCheck::new(&config, address),
            config,
            sse_streams: SseStreams::default(),
        })
    }

    /// `/mcp` and each `/mcp/NAME`, also with a trailing slash, the paths of the other transports by HTTP below
    /// them, and a hint on unknown paths. Other routes may be merged with these.
    pub fn routes(self: &Arc<Self>) -> Routes {
        let at = |routes: Routes<_>, endpoint: &str| {
            routes
                .route(endpoint, any(handle))
                .route(&format!("{endpoint}/"), any(handle))
                .route(&format!("{endpoint}/ws"), get(open_websocket))
                .route(&format!("{endpoint}/sse"), get(open_sse))
                .route(&format!("{endpoint}{}", sse_pair::MESSAGES), post(post_beside_sse))
        };
        ["/mcp", "/mcp/{endpoint}"]
            .into_iter()
            .fold(Routes::new(), at)
            .fallback(no_such_path)
            .with_state(self.clone())
    }

    /// Pipeline that the messages are handed to.
    #[must_use]
    pub fn pipeline(&self) -> &Arc<Pipeline> {
        &self.pipeline
    }

    /// Those of the `headers` of a client that an upstream gets, and those that `is_wanted` selects by name.
    pub(super) fn kept_headers(&self, headers: &HeaderMap, is_wanted: fn(&str) -> bool) -> Vec<Header> {
        let is_forwarded = self.pipeline.forwards_header();
        let kept = headers.iter().filter(|(name, _)| is_wanted(name.as_str()) || is_forwarded(name.as_str()));
        kept.map(|(name, value)| (name.as_str().into(), String::from_utf8_lossy(value.as_bytes()).into()))
            .collect()
    }

    /// Check of Host and Origin, also for other routes.
    #[must_use]
    pub fn host_check(&self) -> &HostCheck {
        &self.host_check
    }
}

async fn no_such_path() -> (StatusCode, &'static str) {
    (StatusCode::NOT_FOUND, "nothing is served at this path; the MCP endpoint is /mcp\n")
}

type Service = State<Arc<HttpService>>;

async fn handle(State(service): Service, sender: Extension<ConnectionInfo>, request: Request) -> Response {
    streamable::handle(&service, sender.0, request).await
}

async fn open_websocket(
    State(service): Service,
    sender: Extension<ConnectionInfo>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    guard(&service, sender.0, &head, |sender| ready(Ok(websocket::accept(&service, sender, &head.headers))))
        .await
}

async fn open_sse(State(service): Service, sender: Extension<ConnectionInfo>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    guard(&service, sender.0, &head, |sender| ready(Ok(sse_pair::open(&service, &sender, &head.headers))))
        .await
}

async fn post_beside_sse(
    State(service): Service,
    sender: Extension<ConnectionInfo>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    guard(&service, sender.0, &head, |sender| sse_pair::post(&service, sender, &head, body)).await
}
