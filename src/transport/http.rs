//! HTTP/1.1 on single connections, within limits of bytes and time.
//!
//! A connection is parked after a second without a request, and as soon as it waits for the events of a
//! stream: hyper and its buffers are dropped, and only the socket remains. The next request starts hyper
//! again.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use http::{HeaderMap, Method, Request, Response, StatusCode, Version, header};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Either, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::connection_info::{ConnectionInfo, FIRST_BUFFER_BYTES};
use super::event_stream::{StreamBody, StreamHandle};
use super::response;
use super::response_body::ResponseBody;
use super::websocket::{BecomesWebSocket, WebSocket};
use super::{HttpService, sse, streamable};
use crate::admission::{AcceptRate, CurrentRates};
use crate::auth::client_address::{ClientAddress, TrustedProxies};
use crate::auth::{Client, ClientKey};
use crate::config::{self, ServiceConfig};
use crate::mcp::refusal::Refusal;
use crate::memory::ClientMemory;
use crate::net::{
    Admitted, Ending, PARTING_TIME, Protocol, Serving, Socket, SocketLimits, Stream, TlsAcceptor, part,
};
use crate::pipeline::Pipeline;
use crate::util::timer;
use crate::util::timer::Deadline;

/// Time for the request of a client that is refused, and our response.
const REFUSED_TIME: Duration = Duration::from_secs(1);
/// Time for the response to an admin request, as the cluster may take some seconds to carry it out, and for
/// the rest of a call at a node that stops.
const ADMIN_TIME: Duration = Duration::from_secs(12);
/// Bytes of the body of a request at a full node. An admin request is a few numbers.
const REFUSED_BODY_MAX: usize = 4096;
/// Bytes of the body of any other refused connection: running calls may wait for responses of their clients.
const LAST_BODY_MAX: usize = 256 * 1024;

/// Time without a request after which a connection is parked, unless its buffer has grown.
const PARK_TIME: Duration = Duration::from_secs(1);

/// Response to plain HTTP on a port with TLS.
const USE_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 53\r\n\
                       Connection: close\r\n\r\nThis port uses TLS: connect with https:// or wss://.\n";

/// State that the last response leaves to its connection.
#[derive(Default)]
struct LastResponse {
    upgrade: Option<(OnUpgrade, BecomesWebSocket)>,
    /// Its event stream, if that can go on without hyper.
    stream: StreamHandle,
    /// The connection ends with that stream.
    closes: bool,
    /// A request has made the read buffer grow.
    has_grown: bool,
}

/// The way in which a connection goes on without hyper.
enum AfterHyper {
    /// It waits for the next request.
    Idle,
    /// It writes an event stream, and then `closes` or waits for the next request.
    Stream {
        body: StreamBody,
        closes: bool,
    },
    WebSocket(BecomesWebSocket),
}

/// Serves routes by HTTP.
///
/// In the request's extensions handlers find the client's address as [`ClientAddress`].
///
/// [`ClientAddress`]: crate::auth::client_address::ClientAddress
pub struct HttpProtocol {
    /// Serves `/mcp` without a search for its route.
    edge: Option<Arc<HttpService>>,
    routes: TowerToHyperService<Router>,
    http: http1::Builder,
    limits: Arc<SocketLimits>,
    proxies: TrustedProxies,
    ending: Ending,
    /// Connections that close while the node stops, before the drain orders them to.
    leaving: AcceptRate,
    /// Each request holds a clone until its response is ready to be written.
    requests: Arc<()>,
    rates: CurrentRates,
    tls: Option<Arc<TlsAcceptor>>,
}

impl HttpProtocol {
    /// Serves `routes`, and `/mcp` by `edge`, within the limits of `config`. Once `ending` says that the node
    /// stops, each response asks its client to connect elsewhere. Layers of `routes` do not apply to `/mcp`.
    /// With `tls`, connections by TCP must use TLS.
    #[must_use]
    pub fn new(
        (edge, routes): (Option<Arc<HttpService>>, Router),
        config: &ServiceConfig,
        ending: &Ending,
        rates: CurrentRates,
        tls: Option<Arc<TlsAcceptor>>,
    ) -> Arc<HttpProtocol> {
        let limits = &config.http;
        let mut http = http1::Builder::new();
        // The socket has the time limit for heads.
        http.header_read_timeout(None).max_buf_size(limits.header_bytes_max.max(FIRST_BUFFER_BYTES));
        let socket_limits = SocketLimits {
            memory: edge
                .as_ref()
                .map_or_else(|| ClientMemory::new(config), |edge| edge.pipeline.memory().clone()),
            first: Duration::from_millis(limits.first_message_timeout_ms),
            head: Duration::from_millis(limits.header_timeout_ms),
            write: Duration::from_millis(config.write_stall_ms),
        };
        let proxies = limits.trusted_proxies.iter().filter_map(|block| config::network(block));
        Arc::new(HttpProtocol {
            edge,
            routes: TowerToHyperService::new(routes),
            http,
            limits: Arc::new(socket_limits),
            proxies: TrustedProxies::new(&proxies.collect::<Vec<_>>()),
            ending: ending.clone(),
            leaving: AcceptRate::new(config.drain.close_per_second),
            requests: Arc::default(),
            rates,
            tls,
        })
    }

    /// Whether clients must use TLS.
    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// `stream` with TLS if that is on; see [`TlsAcceptor::accept`].
    pub(super) fn secure(&self, stream: Stream, client: Option<ClientKey>, notice: &'static str) -> Stream {
        match &self.tls {
            Some(tls) => tls.accept(stream, client, notice),
            None => stream,
        }
    }

    /// The socket of an admitted connection, with the limits for its client at `address`.
    pub(super) fn socket(&self, stream: Stream, connection: Admitted, address: IpAddr) -> Socket<Stream> {
        Socket::new(stream, self.limits.clone(), connection, Client::identify(address.to_canonical()).key())
    }

    /// Serves a connection until it ends. While it is parked, this future is all that it holds.
    async fn serve_socket(self: Arc<Self>, mut socket: Box<Socket<Stream>>, address: IpAddr) -> Option<()> {
        let activity = socket.connection().activity.clone();
        let becomes = loop {
            {
                let mut leaves = pin!(activity.leaves());
                // A request that has just arrived is answered.
                let arrived = poll_fn(|cx| match socket.poll_readable(cx) {
                    Poll::Ready(readable) => Poll::Ready(readable.ok()),
                    Poll::Pending => leaves.as_mut().poll(cx).map(|_| None),
                });
                arrived.await?;
            }
            let after;
            (socket, after) = Box::pin(timer::shared(self.serve_requests(socket, address))).await?;
            match after {
                AfterHyper::Idle => {}
                AfterHyper::Stream { body, closes } => {
                    body.write_rest(&mut socket).await.ok().filter(|()| !closes)?;
                }
                AfterHyper::WebSocket(becomes) => break becomes,
            }
        };
        Box::pin(WebSocket::new(becomes).serve(socket)).await;
        None
    }

    /// Lets hyper serve requests until the connection is parked, becomes a WebSocket, or ends (`None`).
    async fn serve_requests(
        &self,
        socket: Box<Socket<Stream>>,
        address: IpAddr,
    ) -> Option<(Box<Socket<Stream>>, AfterHyper)> {
        let (connection, last) = (socket.connection().clone(), Mutex::<LastResponse>::default());
        let (activity, remote) = (&connection.activity, self.proxies.remote((address, 0).into()));
        let service = service_fn(|request: Request<Incoming>| {
            if remote.is_unknown_proxy(request.headers())
                && let Some(rates) = self.rates.get()
            {
                rates.warn_of_proxy(address);
            }
            let sender = ConnectionInfo::of(&request, &remote, Some(connection.clone()));
            let body = request.body().size_hint().exact();
            if sender.head_bytes > 0 || body.is_none_or(|bytes| bytes > FIRST_BUFFER_BYTES as u64) {
                last.lock().has_grown = true;
            }
            self.respond(request, sender, activity.begin(), &last)
        });
        let mut exchange = self.http.serve_connection(TokioIo::new(socket), service).with_upgrades();
        let (mut quiet, mut begun) = (Deadline::after(PARK_TIME), activity.begun());
        let may_park = poll_fn(|cx| {
            if activity.has_unsent() {
                // The task is polled again when hyper can write.
                Poll::Pending
            } else if activity.is_serving() {
                last.lock().stream.get().map_or(Poll::Pending, |stream| Poll::Ready(Some(stream)))
            } else {
                if std::mem::replace(&mut begun, activity.begun()) != begun {
                    quiet = Deadline::after(PARK_TIME);
                }
                if last.lock().has_grown { Poll::Ready(None) } else { quiet.poll_unpin(cx).map(|()| None) }
            }
        });
        let served = tokio::select! {
            biased;
            served = &mut exchange => served,
            is_idle = activity.leaves() => {
                // A request that has just arrived is answered.
                std::pin::Pin::new(&mut exchange).graceful_shutdown();
                tokio::select! {
                    served = &mut exchange => served,
                    () = activity.stays_idle(), if is_idle => return None,
                }
            }
            stream = may_park => {
                let (parts, closes) = (exchange.into_parts()?, last.lock().closes);
                let after = stream.map_or(AfterHyper::Idle, |body| AfterHyper::Stream { body, closes });
                return Some((rewound(parts.io, &parts.read_buf), after));
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, %address, "a connection ended");
            // An upgrade that has not happened by now would be waited for in vain.
            return None;
        }
        let (on_upgrade, becomes) = last.lock().upgrade.take()?;
        let parts = on_upgrade.await.ok()?.downcast().ok()?;
        Some((rewound(parts.io, &parts.read_buf), AfterHyper::WebSocket(becomes)))
    }

    /// Responds to one request, and notes in `last` how the connection can go on.
    async fn respond(
        &self,
        mut request: Request<Incoming>,
        sender: ConnectionInfo,
        serving: Serving,
        last: &Mutex<LastResponse>,
    ) -> Result<Response<Either<ResponseBody, StreamBody>>, Infallible> {
        let running = self.requests.clone();
        let (client, on_upgrade) = (sender.client.key(), request.extensions_mut().remove::<OnUpgrade>());
        let (may_park, is_last) = (may_park_stream(&request), says_close(request.headers()));
        let mut response = match self.edge.as_ref().filter(|_| request.uri().path() == "/mcp") {
            Some(edge) => streamable::handle(edge, sender, request.map(Body::new)).await,
            None => {
                sign(&mut request, sender);
                self.routes.call(request).await?
            }
        };
        // Responses that are ready together are written together. Each write wakes a client, and the system
        // may run that one in place of this thread.
        let others = Arc::strong_count(&running) - 2;
        if others > 0 {
            tokio::task::yield_now().await;
        }
        if let Some(becomes) = response.extensions_mut().remove::<BecomesWebSocket>() {
            last.lock().upgrade = on_upgrade.zip(Some(becomes));
        } else if serving.activity().is_told() || self.may_send_away() {
            response::close(&mut response);
        }
        let response = response
            .map(|body| ResponseBody::new(body, serving, self.limits.memory.responses.clone(), client));
        if !(may_park && sse::is_stream(response.headers())) {
            return Ok(response.map(Either::Left));
        }
        let (closes, response) = (is_last || says_close(response.headers()), response.map(StreamBody::new));
        let mut last = last.lock();
        (last.upgrade, last.stream, last.closes) = (None, response.body().handle(), closes);
        Ok(response.map(Either::Right))
    }

    /// Whether a response asks its client to connect elsewhere: when the node stops, at the pace of the
    /// drain.
    fn may_send_away(&self) -> bool {
        self.ending.state.is_stopping() && !self.ending.drain.is_cancelled() && self.leaving.delay().is_none()
    }

    /// Whether the other end is a proxy that may speak for its clients.
    pub(super) fn trusts(&self, address: IpAddr) -> bool {
        self.proxies.trusts(address)
    }
}

/// Tells the handlers of routes who sent a request.
fn sign<B>(request: &mut Request<B>, sender: ConnectionInfo) {
    request.extensions_mut().insert(ClientAddress(sender.client.address));
    request.extensions_mut().insert(sender);
}

/// Whether an event stream that answers `request` can go on without hyper: it is sent in chunks, and the
/// request has been read to its end. The unread body of a GET would be taken for the next request.
fn may_park_stream(request: &Request<Incoming>) -> bool {
    let is_read = request.method() == Method::POST || request.body().is_end_stream();
    is_read && request.version() == Version::HTTP_11
}

fn says_close(headers: &HeaderMap) -> bool {
    response::has_token(headers, header::CONNECTION, "close")
}

/// The socket that hyper returns, with the bytes that hyper has read and not used.
fn rewound(socket: TokioIo<Box<Socket<Stream>>>, unused: &[u8]) -> Box<Socket<Stream>> {
    let mut socket = socket.into_inner();
    socket.unread(unused);
    socket
}

impl Protocol for HttpProtocol {
    const NAME: &str = "http";

    // Not an `async fn`: it would hold its parameters twice.
    fn serve(
        self: Arc<Self>,
        stream: Stream,
        address: SocketAddr,
        connection: Admitted,
    ) -> impl Future<Output = ()> + Send {
        let stream = self.secure(stream, Some(Client::identify(address.ip().to_canonical()).key()), USE_TLS);
        // On the heap, so that the futures that pass it on do not each have room for it.
        let socket = Box::new(self.socket(stream, connection, address.ip()));
        self.serve_socket(socket, address.ip()).map(drop)
    }

    /// Responds to one request: as usual if it is about the node itself, so that probes and operators reach a
    /// full node, or if it ends the wait of a call. Otherwise with the refusal, or not at all if it is blocked.
    async fn refuse(self: Arc<Self>, stream: Stream, address: SocketAddr, refusal: Refusal) {
        // A blocked address must not cost a handshake.
        if refusal == Refusal::Blocked && self.has_tls() {
            return;
        }
        let stream = self.secure(stream, None, USE_TLS);
        let (remote, has_asked) = (self.proxies.remote(address), AtomicBool::new(false));
        let is_whole = Arc::new(AtomicBool::new(false));
        let service = service_fn(|mut request: Request<Incoming>| {
            has_asked.store(true, Ordering::Relaxed);
            let sender = ConnectionInfo::of(&request, &remote, None);
            sign(&mut request, sender);
            let (routes, is_whole) = (self.routes.clone(), is_whole.clone());
            let is_forwarded = self.edge.as_ref().is_some_and(|edge| edge.pipeline.has_successor());
            Box::pin(async move {
                let refused = || match refusal {
                    Refusal::Blocked => Err(refusal),
                    _ => Ok(response::refusal(refusal, address.port().into())),
                };
                let is_of_node = refusal != Refusal::Blocked && is_about_the_node(request.uri().path());
                let is_last = refusal == Refusal::Stopping;
                // It goes to another node, and its body has the usual limits.
                if is_last && is_forwarded && request.uri().path().starts_with("/mcp") {
                    is_whole.store(true, Ordering::Relaxed);
                    let Ok(response) = routes.call(request.map(Body::new)).await;
                    return Ok(response);
                }
                let (head, body) = request.into_parts();
                let is_served = is_last || is_of_node;
                if !(is_served || streamable::is_in_session(&head)) {
                    return refused();
                }
                let bytes_max = if is_of_node && !is_last { REFUSED_BODY_MAX } else { LAST_BODY_MAX };
                let body = match Limited::new(body, bytes_max).collect().await.map(|body| body.to_bytes()) {
                    Ok(body) if is_served || Pipeline::ends_wait(&body) => body,
                    Err(_) if is_served => return Ok(StatusCode::PAYLOAD_TOO_LARGE.into_response()),
                    _ => return refused(),
                };
                is_whole.store(true, Ordering::Relaxed);
                let Ok(response) = routes.call(Request::from_parts(head, Body::from(body))).await;
                Ok(response)
            })
        });
        let mut http = self.http.clone();
        let mut exchange = http.keep_alive(false).serve_connection(TokioIo::new(stream), service);
        // The stream stays open behind the response: closing it with a part of the request unread would
        // destroy the response.
        let mut served = timeout(REFUSED_TIME, poll_fn(|cx| exchange.poll_without_shutdown(cx))).await;
        if served.is_err() && is_whole.load(Ordering::Relaxed) {
            served = timeout(ADMIN_TIME, poll_fn(|cx| exchange.poll_without_shutdown(cx))).await;
        }
        let mut stream = exchange.into_parts().io.into_inner();
        if served.is_err() && !has_asked.load(Ordering::Relaxed) && refusal != Refusal::Blocked {
            let _ = timeout(PARTING_TIME, stream.write_all(unasked(refusal, address).as_bytes())).await;
        }
        part(&mut stream).await;
    }
}

/// Routes that a full node serves.
fn is_about_the_node(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz" | "/health") || path.starts_with("/cluster/")
}

/// The refusal of a client that has sent no request in time.
fn unasked(refusal: Refusal, address: SocketAddr) -> String {
    let body = format!(r#"{{"jsonrpc":"2.0","error":{{"code":{},"message":"{refusal}"}}}}"#, refusal.code());
    format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         Retry-After: {}\r\nConnection: close\r\n\r\n{body}",
        body.len(),
        refusal.retry_after_s(address.port().into()),
    )
}
