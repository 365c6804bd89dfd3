//! Streamable HTTP to an upstream: a POST for each message, and a GET stream for messages that answer no
//! request.
//!
//! A session's id is learned from the response to its first request and sent with all later ones. Requests of
//! the modern era need none: everything is in them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{StreamExt, once};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::config;
use crate::mcp::{
    Era, Id, LEGACY_LATEST, Message, Method, Request, Response, SessionHandle, Version, code, encode_request,
    parse, raw,
};
use crate::upstream::failure::{Failure, HttpRefusal, names_session};
use crate::upstream::run_beside;
use crate::upstream::transport::{Connection, Connector, Incoming, IncomingStream, Transport};
use crate::upstream::upstream_state::UpstreamState;

use super::cookies::Cookies;
use super::endpoint::{Endpoint, HttpReply, Purpose};
use super::get_stream;
use super::headers::{self, Annotated};
use super::notification_queue::{self, NotificationQueue};
use super::old_sse;
use super::response::{Opening, ResumableResponse};

const SESSION_ID: HeaderName = HeaderName::from_static("mcp-session-id");
const VERSION: HeaderName = HeaderName::from_static("mcp-protocol-version");
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Sockets that notifications of all clients take at one upstream.
const NOTIFICATIONS_AT_ONCE: usize = 16;

/// Longest session id with its cookies that is copied to another node, in bytes.
const HANDLE_BYTES_MAX: usize = 16 * 1024;

/// Longest wait for the response whether a session is still there.
const PING_MAX: Duration = Duration::from_secs(5);

/// Tools whose parameters are repeated in headers, by name, and the version of their list.
type AnnotatedTools = (u64, Arc<HashMap<String, Annotated>>);

/// Opens sessions at one URL.
pub(in crate::upstream) struct HttpConnector {
    state: Arc<UpstreamState>,
    endpoint: Arc<Endpoint>,
    annotated: Arc<Mutex<AnnotatedTools>>,
    notifications_at_once: Arc<Semaphore>,
    /// The server uses the transport of revision 2024-11-05.
    is_old: AtomicBool,
}

impl HttpConnector {
    /// # Errors
    /// A file with certificates that cannot be used.
    pub(in crate::upstream) fn new(state: Arc<UpstreamState>) -> Result<HttpConnector, String> {
        let endpoint = Arc::new(Endpoint::new(&state.options, state.headers.clone())?);
        let notifications_at_once = Arc::new(Semaphore::new(NOTIFICATIONS_AT_ONCE));
        let is_old = AtomicBool::new(state.options.upstream.transport == config::Transport::Sse);
        Ok(HttpConnector { state, endpoint, annotated: Arc::default(), notifications_at_once, is_old })
    }
}

impl HttpConnector {
    fn session(&self, is_shared: bool) -> HttpSession {
        HttpSession {
            endpoint: self.endpoint.for_session(),
            id: OnceLock::new(),
            version: OnceLock::new(),
            is_shared,
            is_resumed: false,
            initialized: CancellationToken::new(),
            left: CancellationToken::new(),
            reopened: Notify::new(),
            ended: CancellationToken::new(),
            is_forgotten: AtomicBool::new(false),
            notifications: NotificationQueue::default(),
            notifications_at_once: self.notifications_at_once.clone(),
            response_max: Duration::from_millis(self.state.options.upstream.timeout_ms),
            end_max: Duration::from_millis(self.state.options.stop_step_ms),
        }
    }

    fn connection(&self, session: HttpSession) -> Connection {
        let (session, endpoint) = (Arc::new(session), self.endpoint.clone());
        let incoming = get_stream::messages(session.clone());
        let (state, annotated) = (self.state.clone(), self.annotated.clone());
        Connection { transport: Box::new(HttpTransport { session, endpoint, state, annotated }), incoming }
    }

    /// Connects with the older transport. If that fails too, the newer one is tried again the next time: its
    /// 404 may have been from a proxy whose server was away.
    async fn connect_old(&self) -> Result<Connection, Failure> {
        let connected = old_sse::connect(&self.endpoint.for_session(), &self.state.options.upstream).await;
        if connected.is_err() && self.state.options.upstream.transport == config::Transport::Auto {
            self.is_old.store(false, Ordering::Relaxed);
        }
        connected
    }
}

impl Connector for HttpConnector {
    fn connect(&self, is_shared: bool) -> BoxFuture<'_, Result<Connection, Failure>> {
        if self.is_old.load(Ordering::Relaxed) {
            return Box::pin(self.connect_old());
        }
        Box::pin(std::future::ready(Ok(self.connection(self.session(is_shared)))))
    }

    fn resume(&self, handle: &SessionHandle) -> Option<Connection> {
        let session = HttpSession {
            id: HeaderValue::try_from(&handle.id).ok()?.into(),
            version: Version::known(&handle.version)?.into(),
            is_resumed: true,
            ..self.session(false)
        };
        session.endpoint.cookies().inspect(|cookies| cookies.replace(handle.cookies.clone()));
        (!self.is_old.load(Ordering::Relaxed)).then(|| self.connection(session))
    }

    fn fall_back(&self) -> bool {
        let is_open = self.state.options.upstream.transport == config::Transport::Auto;
        is_open && !self.is_old.swap(true, Ordering::Relaxed)
    }

    fn name(&self) -> &'static str {
        if self.is_old.load(Ordering::Relaxed) { "sse" } else { "http" }
    }

    fn starts_process(&self) -> bool {
        false
    }
}

/// One session at the upstream, as HTTP sees it.
pub(super) struct HttpSession {
    endpoint: Endpoint,
    id: OnceLock<HeaderValue>,
    version: OnceLock<Version>,
    /// It is the node's own session: one stream is open for all messages of an upstream without session ids.
    is_shared: bool,
    /// Another connection has opened it.
    is_resumed: bool,
    initialized: CancellationToken,
    /// Another node continues it.
    pub(super) left: CancellationToken,
    /// See [`Transport::reopened`].
    pub(super) reopened: Notify,
    pub(super) ended: CancellationToken,
    is_forgotten: AtomicBool,
    pub(super) notifications: NotificationQueue,
    pub(super) notifications_at_once: Arc<Semaphore>,
    response_max: Duration,
    end_max: Duration,
}

impl HttpSession {
    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(id) = self.id.get() {
            headers.insert(SESSION_ID, id.clone());
        }
        if let Some(version) = self.version.get() {
            headers.insert(VERSION, HeaderValue::from_static(version.as_str()));
        }
        headers
    }

    /// Resolves when its GET stream may be opened; never where it is to have none.
    pub(super) async fn opened(&self) {
        self.initialized.cancelled().await;
        if !self.is_shared && self.id.get().is_none() {
            std::future::pending().await
        }
    }

    /// Opens a stream that continues after the event `last_event_id`.
    pub(super) async fn get(&self, last_event_id: Option<&str>) -> Result<HttpReply, Failure> {
        let mut headers = self.headers();
        if let Some(value) = last_event_id.and_then(|id| HeaderValue::try_from(id).ok()) {
            headers.insert(LAST_EVENT_ID, value);
        }
        self.endpoint.get(headers).await
    }

    /// Sends a request; the response to the first one names the session.
    async fn request(
        &self,
        purpose: Purpose,
        message: Bytes,
        headers: HeaderMap,
    ) -> Result<HttpReply, Failure> {
        let reply = self.endpoint.post(purpose, headers, message).await?;
        if let HttpReply::Refused(refusal) = reply {
            return Err(Box::pin(self.judge(refusal, purpose)).await);
        }
        if let HttpReply::Json(_, headers) | HttpReply::Events(_, headers) = &reply
            && let Some(id) = headers.get(SESSION_ID)
        {
            let _ = self.id.set(id.clone());
        }
        Ok(reply)
    }

    /// Sends a notification or a response, in bounded time.
    pub(super) async fn post(&self, message: Bytes) -> Result<(), Failure> {
        let posted = tokio::time::timeout(
            self.response_max,
            self.endpoint.post(Purpose::default(), self.headers(), message),
        )
        .await;
        posted.map_err(|_| Failure::Late(self.response_max))?.map(drop)
    }

    /// The failure behind a refused request: a lost session, or the refusal itself.
    ///
    /// By the protocol, 404 means that the session is lost. Some servers use another status, and some tools
    /// respond with 404 or mention a session themselves. So a ping decides, unless a call gets the bare status.
    async fn judge(&self, refusal: HttpRefusal, purpose: Purpose) -> Failure {
        let may_be_lost = self.id.get().is_some()
            && refusal.status.is_client_error()
            && (refusal.status == StatusCode::NOT_FOUND || names_session(&refusal.body));
        let is_certain = refusal.status == StatusCode::NOT_FOUND && refusal.body.is_empty();
        if may_be_lost && (is_certain && !purpose.only_reads || self.loss().await == Some(Loss::Stated)) {
            self.is_forgotten.store(true, Ordering::Relaxed);
            return Failure::SessionForgotten;
        }
        Failure::Status(refusal)
    }

    /// Whether the upstream still takes requests of this session. If that cannot be found out, it does.
    pub(super) async fn is_alive(&self) -> bool {
        let is_lost = match self.loss().await {
            // The second ping rules out an outage that has just ended.
            Some(Loss::Possible) => self.opens_others().await && self.loss().await.is_some(),
            loss => loss.is_some(),
        };
        self.is_forgotten.fetch_or(is_lost, Ordering::Relaxed);
        !is_lost
    }

    /// Whether the upstream opens a new session. That one is ended at once.
    async fn opens_others(&self) -> bool {
        let client = json!({ "name": "erlmcp-node", "version": env!("CARGO_PKG_VERSION") });
        let params = raw(
            &json!({ "protocolVersion": LEGACY_LATEST.as_str(), "capabilities": {}, "clientInfo": client }),
        );
        let message = encode_request(&Id::from_text("initialize"), &Method::Initialize, Some(&params));
        let endpoint = self.endpoint.for_session();
        let opened = async {
            let reply = endpoint.post(Purpose::default(), HeaderMap::new(), message).await.ok()?;
            let (HttpReply::Json(_, headers) | HttpReply::Events(_, headers)) = reply else { return None };
            let headers = HeaderMap::from_iter([(SESSION_ID, headers.get(SESSION_ID)?.clone())]);
            Some(endpoint.delete(headers).await)
        };
        matches!(tokio::time::timeout(PING_MAX.min(self.response_max), opened).await, Ok(Some(_)))
    }

    /// Sends a ping. `None` unless its response shows that the session is lost.
    async fn loss(&self) -> Option<Loss> {
        let ping = encode_request(&Id::from_text("ping"), &Method::Ping, None);
        let asked = async {
            let message = match self.endpoint.post(Purpose::READ, self.headers(), ping).await.ok()? {
                HttpReply::Refused(refusal) => return Loss::of(&refusal),
                HttpReply::Json(message, _) => message,
                HttpReply::Events(mut events, _) => loop {
                    if let Some(Incoming::Message(message)) = events.next().await?.incoming() {
                        break message;
                    }
                },
                HttpReply::Nothing => return None,
            };
            let Ok(Message::Response(Response { outcome: Err(error), .. })) = parse(message) else {
                return None;
            };
            names_session(error.get().as_bytes()).then_some(Loss::Likely)
        };
        tokio::time::timeout(PING_MAX.min(self.response_max), asked).await.ok()?
    }

    /// Ends it at the upstream, in bounded time.
    async fn end(&self) {
        let is_ours = !self.left.is_cancelled() && (!self.is_resumed || self.initialized.is_cancelled());
        let exists = self.id.get().is_some() && !self.is_forgotten.load(Ordering::Relaxed);
        if !self.ended.is_cancelled() && exists && is_ours {
            self.ended.cancel();
            let _ = tokio::time::timeout(self.end_max, self.endpoint.delete(self.headers())).await;
        }
        self.ended.cancel();
    }
}

/// How the response to a ping shows that its session is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// Clearly enough to send a refused request again.
    Stated,
    /// Only enough to open a new session.
    Likely,
    /// It is refused without a reason. That is an outage, unless a new session works.
    Possible,
}

impl Loss {
    fn of(HttpRefusal { status, body, .. }: &HttpRefusal) -> Option<Loss> {
        let lacks_ping = String::from_utf8_lossy(body).contains(&code::METHOD_NOT_FOUND.to_string());
        match (status.as_u16(), names_session(body)) {
            (429, _) => None,
            (400..500, true) => Some(Loss::Stated),
            (_, true) => Some(Loss::Likely),
            _ if lacks_ping => None,
            (404, _) => Some(Loss::Stated),
            _ => Some(Loss::Possible),
        }
    }
}

struct HttpTransport {
    session: Arc<HttpSession>,
    /// For requests that belong to no session.
    endpoint: Arc<Endpoint>,
    state: Arc<UpstreamState>,
    annotated: Arc<Mutex<AnnotatedTools>>,
}

impl HttpTransport {
    /// Tools with annotated parameters, read again after a change of their list.
    fn annotated(&self) -> Arc<HashMap<String, Annotated>> {
        let catalog = self.state.catalogs.newest(Era::Modern);
        let mut annotated = self.annotated.lock();
        if annotated.0 != catalog.tools.version {
            *annotated = (catalog.tools.version, Arc::new(headers::annotations(&catalog.tools.items)));
        }
        annotated.1.clone()
    }

    fn modern(&self, message: Bytes, request: &Request) -> ResumableResponse {
        let annotated = (request.method == Method::ToolsCall).then(|| self.annotated());
        let name = request.params.text("name").unwrap_or_default();
        let mut headers =
            match headers::modern(request, annotated.as_ref().and_then(|tools| tools.get(&*name))) {
                Ok(headers) => headers,
                Err(error) => {
                    return ResumableResponse::new(Box::pin(async { Err(Failure::Refused(error)) }));
                }
            };
        headers::add_of_client(&mut headers, request, &self.state.options.upstream.forward_headers);
        let (endpoint, purpose) = (self.endpoint.clone(), Purpose::of(request));
        ResumableResponse::new(Box::pin(async move { endpoint.post(purpose, headers, message).await }))
    }

    fn legacy(&self, message: Bytes, request: &Request) -> ResumableResponse {
        let (session, mut headers) = (self.session.clone(), self.session.headers());
        headers::add_of_client(&mut headers, request, &self.state.options.upstream.forward_headers);
        let purpose = Purpose::of(request);
        let opening: Opening = Box::pin(async move { session.request(purpose, message, headers).await });
        let session = self.session.clone();
        ResumableResponse::new(opening).resuming(move |event_id, delay| {
            let session = session.clone();
            Box::pin(async move {
                tokio::time::sleep(delay).await;
                match session.get(Some(&event_id)).await {
                    // The upstream has begun with the request, whatever this status means for a new one.
                    Ok(HttpReply::Refused(refusal)) => {
                        let reason =
                            format!("it closed the stream before the response, then refused: {refusal}");
                        Err(Failure::Unreachable { reason: reason.into(), was_sent: true })
                    }
                    Err(Failure::Unreachable { reason, .. }) => {
                        Err(Failure::Unreachable { reason, was_sent: true })
                    }
                    reply => reply,
                }
            })
        })
    }
}

impl Transport for HttpTransport {
    fn request(&self, message: Bytes, request: &Request, era: Era) -> IncomingStream {
        let response = match era {
            Era::Modern => self.modern(message, request),
            Era::Legacy => self.legacy(message, request),
        };
        once(std::future::ready(Ok(Incoming::Sent))).chain(response.into_stream()).boxed()
    }

    fn send(&self, message: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.session.post(message))
    }

    fn try_send(&self, message: Bytes) -> bool {
        let session = self.session.clone();
        // One for each request that is cancelled, or answered by the node.
        run_beside(async move { drop(session.post(message).await) });
        true
    }

    fn notify(&self, message: Bytes) -> bool {
        notification_queue::send(&self.session, message)
    }

    fn on_version(&self, version: Version) {
        let _ = self.session.version.set(version);
    }

    fn on_initialized(&self) {
        self.session.initialized.cancel();
    }

    fn has_own_streams(&self) -> bool {
        true
    }

    fn is_private(&self) -> bool {
        self.session.id.get().is_some()
    }

    fn has_lost_session(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.is_private() && !self.session.is_alive().await })
    }

    fn on_foreign_response(&self) {
        self.endpoint.close_idle();
    }

    fn reopened(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.session.reopened.notified())
    }

    fn handle(&self) -> Option<SessionHandle> {
        let (id, version) = (self.session.id.get()?.to_str().ok()?.to_owned(), self.session.version.get()?);
        let cookies = self.session.endpoint.cookies().map(Cookies::all).unwrap_or_default();
        Some(SessionHandle { id, version: version.to_string(), cookies })
            .filter(|it| it.bytes() <= HANDLE_BYTES_MAX)
    }

    fn leave(&self) {
        self.session.left.cancel();
    }

    fn close(&self, reason: Arc<str>) -> BoxFuture<'_, Failure> {
        Box::pin(async {
            self.session.end().await;
            Failure::Closed(reason)
        })
    }
}

impl Drop for HttpTransport {
    fn drop(&mut self) {
        // This also ends a session whose opening was cancelled.
        if self.session.ended.is_cancelled() {
            return;
        }
        let session = self.session.clone();
        run_beside(async move { session.end().await });
    }
}
