//! The peer port: a listener of its own that serves only nodes with the cluster's key, over TLS.
//!
//! Checks in this order: the few short-lived slots for unauthenticated connections, the handshake, the size
//! limit of the route, the receiver, and only then the body. Authenticated peers have many slots. Routes are
//! mounted by other modules. This file is independent of Raft, and no other file of the crate uses axum.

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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::auth::PeerAuth;
use crate::error::PeerRefusal;
use crate::node_tag::NodeTag;
use crate::stranger::{Stranger, StrangerLog};
use crate::stream_service::StreamService;
use crate::tls::Protocol;
use crate::unauthenticated::Unauthenticated;

/// Authenticated connections at the same time: four channels with 8 connections and 16 for forwarded requests
/// from each of 63 peers, and room for bursts.
const CONNECTIONS_MAX: usize = 4_096;

/// Time within which a connection must send its next headers. Longer than clients keep an idle connection, so
/// the client closes it and no request meets a closing connection.
const HEADER_TIME: Duration = Duration::from_secs(90);

/// Time limit for a body.
const BODY_TIME: Duration = Duration::from_secs(30);

/// Headers of a request: ours have four short ones.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// Time for open requests to finish when the port closes.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// Backoff after `accept` failed, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The whole response to a request without TLS.
const PLAIN_HTTP_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\n\
    connection: close\r\n\r\n\
    This is the peer port of an erlmcp node, and it accepts only TLS from other nodes of its cluster.\n";

/// A peer's request with its body.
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
    streams: Option<StreamService>,
}

impl PeerRoutes {
    /// Serves POST on `path` with bodies of up to `bytes_max`. The handler gets a clone of `state`.
    #[must_use]
    pub fn post<S, F>(
        mut self,
        path: &str,
        bytes_max: usize,
        state: &S,
        handler: fn(S, PeerRequest) -> F,
    ) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = PeerReply> + Send + 'static,
    {
        let as_json = |body| ([(CONTENT_TYPE, "application/json")], body);
        let serve = move |State(state), Extension(request)| handler(state, request).map_ok(as_json);
        self.router = self.router.merge(Router::new().route(path, post(serve)).with_state(state.clone()));
        self.limits.push((path.to_owned(), bytes_max));
        self
    }

    /// Lets `service` serve the HTTP/2 connections.
    #[must_use]
    pub fn streams(self, service: StreamService) -> Self {
        Self { streams: Some(service), ..self }
    }
}

/// The checks before every route, shared by all connections.
struct Port {
    auth: PeerAuth,
    limits: Vec<(String, usize)>,
    streams: Option<StreamService>,
    unauthenticated: Unauthenticated,
    strangers: StrangerLog,
    slots: Semaphore,
}

impl Port {
    /// The handshake, in a slot for unauthenticated connections. `None`: the connection is closed.
    async fn authenticate(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Option<(TlsStream<TcpStream>, Protocol)> {
        let connection = self.unauthenticated.admit();
        tokio::select! {
            biased;
            accepted = self.handshake(stream, from) => accepted,
            () = connection.expired() => {
                self.auth.turned_away.lock().unauthenticated += 1;
                None
            }
        }
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Option<(TlsStream<TcpStream>, Protocol)> {
        let mut first = [0];
        stream.peek(&mut first).await.ok()?;
        // An HTTP method begins with a letter, and a TLS record never does.
        if first[0].is_ascii_uppercase() {
            self.refuse(&Stranger::PlainHttp, from);
            let _ = explain_tls(stream).await;
            return None;
        }
        let stranger = match self.auth.accept(stream).await {
            Ok(accepted) => return Some(accepted),
            Err(stranger) => stranger?,
        };
        self.refuse(&stranger, from);
        None
    }

    fn refuse(&self, stranger: &Stranger, from: SocketAddr) {
        self.strangers.note(stranger, from, self.auth.clock.uptime_ms());
        self.auth.turned_away.lock().unproven += 1;
    }

    fn body_bytes_max(&self, path: &str) -> usize {
        self.limits.iter().find(|(known, _)| known == path).map_or(0, |(_, max)| *max)
    }
}

/// Responds to plain HTTP. The request is discarded afterwards: closing with unread bytes would reset the
/// connection, and the client might lose the response.
async fn explain_tls(mut stream: TcpStream) -> std::io::Result<u64> {
    stream.write_all(PLAIN_HTTP_RESPONSE.as_bytes()).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(HEADER_BYTES_MAX as u64), &mut tokio::io::sink()).await
}

async fn pass(State(port): State<Arc<Port>>, request: Request, next: Next) -> Result<Response, PeerRefusal> {
    let (mut head, body) = request.into_parts();
    let max = port.body_bytes_max(head.uri.path());
    let too_large = || {
        let message = format!("a body of known length of at most {max} bytes is expected here");
        PeerRefusal::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    };
    // A peer always sends the length of its body.
    if http_body::Body::size_hint(&body).exact().is_none_or(|length| length > max as u64) {
        return Err(too_large());
    }
    let from = port.auth.check_parties(&head.headers)?;
    let Ok(Ok(body)) = tokio::time::timeout(BODY_TIME, to_bytes(body, max)).await else {
        return Err(too_large());
    };
    port.auth.links.note_request(from.id, port.auth.clock.uptime_ms());
    head.extensions.insert(PeerRequest { from, body });
    Ok(next.run(Request::from_parts(head, Body::empty())).await)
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
            streams: routes.streams,
            unauthenticated: Unauthenticated::default(),
            strangers: StrangerLog::default(),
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
            Ok((stream, from)) => {
                connections.spawn(converse(stream, from, router.clone(), closing.clone(), port.clone()));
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

async fn converse(
    stream: TcpStream,
    from: SocketAddr,
    router: Router,
    closing: CancellationToken,
    port: Arc<Port>,
) {
    let _ = stream.set_nodelay(true);
    let authenticated = closing.run_until_cancelled(port.authenticate(stream, from)).await;
    let Some((stream, protocol)) = authenticated.flatten() else { return };
    let Ok(_slot) = port.slots.try_acquire() else { return };
    match (protocol, &port.streams) {
        (Protocol::Http1, _) => serve_http1(stream, router, &closing).await,
        (Protocol::Http2, Some(service)) => service.run(stream, port.auth.clone(), closing).await,
        (Protocol::Http2, None) => {}
    }
}

async fn serve_http1(stream: TlsStream<TcpStream>, router: Router, closing: &CancellationToken) {
    let service = TowerToHyperService::new(router);
    let exchanges = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut exchanges = std::pin::pin!(exchanges);
    let ended = tokio::select! {
        ended = exchanges.as_mut() => ended,
        () = closing.cancelled() => {
            exchanges.as_mut().graceful_shutdown();
            exchanges.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a peer connection ended");
    }
}
