//! The peer port: an HTTP/1.1 listener of its own that serves signed requests only.
//!
//! Checks in this order: the few short-lived slots for unauthenticated connections, the size limit of the
//! route, the signature, and only then the body. Authenticated peers have many slots. Routes are mounted by
//! other modules. This file is independent of Raft and is the only one of the crate that uses axum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use bytes::Bytes;
use futures_util::TryFutureExt as _;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::de::DeserializeOwned;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::auth::PeerAuth;
use crate::error::PeerRefusal;
use crate::node_tag::NodeTag;
use crate::unauthenticated::{NewConnection, Unauthenticated};

/// Connections at the same time: five channels with 8 connections from each of 63 peers, and room to refuse
/// unauthenticated ones.
const CONNECTIONS_MAX: usize = 4_096;

/// Time within which a connection must send its next headers. Longer than clients keep an idle connection, so
/// the client closes it and no request meets a closing connection.
const HEADER_TIME: Duration = Duration::from_secs(90);

/// Time limit for a body.
const BODY_TIME: Duration = Duration::from_secs(30);

/// Headers of a request: ours have seven of some 100 bytes.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// Time for open requests to finish when the port closes.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// Backoff after `accept` failed, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A signed request with its body. Mounted routers find it as an `Extension`.
#[derive(Debug, Clone)]
pub struct PeerRequest {
    /// Node that sent it.
    pub from: NodeTag,
    /// Its body.
    pub body: Bytes,
}

impl PeerRequest {
    /// The body, read as JSON.
    ///
    /// # Errors
    /// A refusal with status 400 if it is not a `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, PeerRefusal> {
        serde_json::from_slice(&self.body).map_err(PeerRefusal::unreadable)
    }
}

/// The response to a peer: a body in JSON, or a refusal.
pub type PeerReply = Result<Bytes, PeerRefusal>;

/// `value` as the body of a request or a response. It is empty, and the receiver cannot read it, if JSON
/// cannot express `value`.
pub fn to_body(value: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

impl IntoResponse for PeerRefusal {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}

/// Service of the peer port.
#[derive(Debug, Default)]
pub struct PeerRoutes {
    router: Router,
    limits: Vec<(String, usize)>,
}

impl PeerRoutes {
    /// Serves POST on `path` with bodies of up to `bytes_max`. The handler gets a clone of `state`.
    #[must_use]
    pub fn post<S, F>(self, path: &str, bytes_max: usize, state: &S, handler: fn(S, PeerRequest) -> F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = PeerReply> + Send + 'static,
    {
        let as_json = |body| ([(CONTENT_TYPE, "application/json")], body);
        let serve = move |State(state), Extension(request)| handler(state, request).map_ok(as_json);
        self.mount(path, bytes_max, Router::new().route(path, post(serve)).with_state(state.clone()))
    }

    /// Mounts further routes, which may stream their responses, with bodies of up to `body_bytes_max` for
    /// every path that begins with `prefix`.
    #[must_use]
    pub fn mount(mut self, prefix: &str, body_bytes_max: usize, router: Router) -> Self {
        self.limits.push((prefix.to_owned(), body_bytes_max));
        self.router = self.router.merge(router);
        self
    }
}

/// The checks before every route, shared by all connections.
struct Port {
    auth: PeerAuth,
    limits: Vec<(String, usize)>,
    unauthenticated: Unauthenticated,
    slots: Semaphore,
}

impl Port {
    /// Waits until the connection of `connection` is authenticated, and takes a slot for peers; `None`: close
    /// it.
    async fn slot(&self, connection: &NewConnection) -> Option<SemaphorePermit<'_>> {
        if connection.proven().await {
            return self.slots.try_acquire().ok();
        }
        self.auth.turned_away.lock().unauthenticated += 1;
        None
    }

    fn body_bytes_max(&self, path: &str) -> usize {
        let fitting = self.limits.iter().filter(|(prefix, _)| path.starts_with(prefix.as_str()));
        fitting.max_by_key(|(prefix, _)| prefix.len()).map_or(0, |(_, max)| *max)
    }
}

async fn pass(State(port): State<Arc<Port>>, request: Request, next: Next) -> Response {
    let request_headers = request.headers().clone();
    let response = respond(&port, request, next).await.into_response();
    let (mut head, body) = response.into_parts();
    // A body in memory is signed as a whole; of a stream, only the head.
    let (body, whole) = match http_body::Body::size_hint(&body).exact() {
        Some(_) => match to_bytes(body, usize::MAX).await {
            Ok(whole) => (Body::from(whole.clone()), Some(whole)),
            Err(error) => {
                tracing::warn!(%error, "the connection to another node closed before the response was sent");
                return StatusCode::INTERNAL_SERVER_ERROR.into_response();
            }
        },
        None => (body, None),
    };
    head.headers.extend(port.auth.sign_response(&request_headers, head.status, whole.as_deref()));
    Response::from_parts(head, body)
}

async fn respond(port: &Port, request: Request, next: Next) -> Result<Response, PeerRefusal> {
    let (mut head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let max = port.body_bytes_max(head.uri.path());
    let too_large = || {
        let message = format!("a body of known length of at most {max} bytes is expected here");
        PeerRefusal::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    };
    // A peer always sends the length of its body.
    if http_body::Body::size_hint(&body).exact().is_none_or(|length| length > max as u64) {
        return Err(too_large());
    }
    let proven = port.auth.verify(head.method.as_str(), path, &head.headers)?;
    if let Some(connection) = head.extensions.get::<Arc<NewConnection>>() {
        connection.prove();
    }
    let Ok(Ok(body)) = tokio::time::timeout(BODY_TIME, to_bytes(body, max)).await else {
        return Err(too_large());
    };
    proven.check_body(&body)?;
    port.auth.links.note_request(proven.from.id, port.auth.clock.uptime_ms());
    head.extensions.insert(PeerRequest { from: proven.from, body: body.clone() });
    Ok(next.run(Request::from_parts(head, Body::from(body))).await)
}

/// The running peer port.
#[derive(Debug)]
pub struct PeerServer {
    address: SocketAddr,
    closing: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl PeerServer {
    /// Serves `routes` on a bound listener, to peers that `auth` accepts.
    ///
    /// # Errors
    /// When the listener cannot be used.
    pub fn start(
        listener: std::net::TcpListener,
        auth: PeerAuth,
        routes: PeerRoutes,
    ) -> std::io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;
        let slots = Semaphore::new(CONNECTIONS_MAX);
        let port = Arc::new(Port {
            auth,
            limits: routes.limits,
            unauthenticated: Unauthenticated::default(),
            slots,
        });
        let missing = PeerRefusal::new(StatusCode::NOT_FOUND, "no_route", "this node does not know the path");
        let router = routes.router.fallback(missing).layer(from_fn_with_state(port.clone(), pass));
        let closing = CancellationToken::new();
        let task = tokio::spawn(accept(listener, router, closing.clone(), port));
        Ok(Self { address, closing, task })
    }

    /// Address on which it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting, lets open exchanges end for a moment, and closes the port.
    pub async fn stop(self) {
        self.closing.cancel();
        // The runtime has reported a panic of the task; there is nothing left to close.
        let _ = self.task.await;
    }
}

async fn accept(listener: TcpListener, router: Router, closing: CancellationToken, port: Arc<Port>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = closing.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                connections.spawn(converse(stream, router.clone(), closing.clone(), port.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections on the peer port");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    let drained = async { while connections.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(CLOSE_TIME, drained).await;
    connections.shutdown().await;
}

async fn converse(stream: TcpStream, router: Router, closing: CancellationToken, port: Arc<Port>) {
    let _ = stream.set_nodelay(true);
    let connection = Arc::new(port.unauthenticated.admit());
    let service = TowerToHyperService::new(router.layer(Extension(connection.clone())));
    let exchanges = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut exchanges = std::pin::pin!(exchanges);
    let mut permit = None;
    let ended: Result<(), hyper::Error> = loop {
        tokio::select! {
            ended = exchanges.as_mut() => break ended,
            slot = port.slot(&connection), if permit.is_none() => match slot {
                Some(slot) => permit = Some(slot),
                None => return,
            },
            () = closing.cancelled() => {
                exchanges.as_mut().graceful_shutdown();
                break exchanges.await;
            }
        }
    };
    drop(permit);
    if let Err(error) = ended {
        tracing::debug!(%error, "a peer connection ended");
    }
}
