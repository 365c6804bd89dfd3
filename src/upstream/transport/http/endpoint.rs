//! One HTTP endpoint: sends requests and receives JSON or events, both limited in size.
//!
//! Redirects are followed only within the origin, so that the operator's headers reach no other server.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::UNIX_EPOCH;

use bytes::{Bytes, BytesMut};
use erlmcp_peer::causes::with_causes;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION,
    PROXY_AUTHORIZATION, RETRY_AFTER, TRANSFER_ENCODING, USER_AGENT,
};
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body::Body as _;
use http_body_util::{BodyExt, Either, LengthLimitError, Limited};
use parking_lot::RwLock;
use smol_str::ToSmolStr as _;
use tower_http::decompression::{Decompression, DecompressionBody};
use tower_service::Service;
use url::{Position, Url};

use super::cookies::Cookies;
use super::dialer::{dialer, proxy, tls};
use super::framing::ResponseHead;
use super::pool::{ConnectionPool, PooledBody};
use super::room::{FREE_BYTES, HeldRoom, Room};
use super::sse::{SseEvent, SseParser};
use crate::auth::ClientKey;
use crate::config::public_url;
use crate::mcp::{Request, one_line};
use crate::upstream::credentials::OwnHeaders;
use crate::upstream::failure::{Failure, HttpRefusal, too_long};
use crate::upstream::options::UpstreamOptions;
use crate::util::{clock, http_client};

/// Longest body of a refusal that is read, in bytes.
const REFUSAL_BYTES_MAX: usize = 64 * 1024;
/// Usual size of the head of a request, in bytes.
const HEAD_BYTES: usize = 512;
/// Most redirects that are followed for one request.
const REDIRECTS_MAX: usize = 5;

/// Codings that can be read. The plain one is preferred, because compression may hold events back.
const CODINGS: &str = "accept-encoding: identity, gzip;q=0.5, deflate;q=0.5, br;q=0.5\r\n";

type Body = Either<PooledBody, Pin<Box<DecompressionBody<PooledBody>>>>;

/// Address to send to, with the operator's headers.
#[derive(Clone)]
pub(super) struct Endpoint {
    pool: Arc<ConnectionPool>,
    /// Value of the header `Host`.
    host: Arc<str>,
    /// Requests go to a proxy that forwards them, so they name their whole URL.
    is_forwarded: bool,
    uri: Uri,
    moved: Arc<Moved>,
    /// It gets headers of clients.
    tells_clients_apart: bool,
    headers: Arc<OwnHeaders>,
    /// For a proxy that forwards requests; one that only connects has got them already.
    proxy_credentials: Option<HeaderValue>,
    /// Memory for large responses that are being read.
    room: Arc<Room>,
    /// Those of one session; requests without a session have none.
    cookies: Option<Cookies>,
    bytes_max: usize,
}

/// The target to which an endpoint redirects all messages, for as long as it responds to them.
#[derive(Default)]
struct Moved {
    target: RwLock<Option<Uri>>,
    is_logged: AtomicBool,
}

/// The redirects of one request.
#[derive(Default)]
struct Way {
    /// Its address so far; `None` for the configured one.
    target: Option<Uri>,
    /// One of them was not permanent.
    is_temporary: bool,
    /// An address that has got this request already.
    avoided: Option<Uri>,
}

/// What the endpoint needs to know of a message. The default is for one of the node that must be sent only once.
#[derive(Clone, Copy, Default)]
pub(super) struct Purpose {
    /// The client for which its response counts.
    client: Option<ClientKey>,
    /// It changes nothing at the upstream.
    pub(super) only_reads: bool,
    /// It is a request, so an empty response is none.
    is_request: bool,
}

impl Purpose {
    /// That of a message of the node that changes nothing.
    pub(super) const READ: Purpose = Purpose { client: None, only_reads: true, is_request: true };

    pub(super) fn of(request: &Request) -> Purpose {
        let client = request.meta.charge.as_ref().map(|charge| charge.client());
        Purpose { client, only_reads: request.method.only_reads(), is_request: true }
    }
}

/// A response, as described by its head.
pub(super) enum HttpReply {
    /// One message, and the headers of its response.
    Json(Bytes, HeaderMap),
    /// Events.
    Events(Box<EventStream>, HeaderMap),
    /// An empty response, as expected (202, 204).
    Nothing,
    /// Another status.
    Refused(HttpRefusal),
}

impl HttpReply {
    /// Whether it is from an MCP server, and not a page for people.
    fn is_of_server(&self) -> bool {
        match self {
            HttpReply::Json(body, _) => is_json_rpc(body),
            HttpReply::Events(..) => true,
            HttpReply::Nothing => false,
            HttpReply::Refused(refusal) => {
                refusal.status == StatusCode::BAD_REQUEST && is_json_rpc(&refusal.body)
            }
        }
    }

    /// Whether it says that no server is at the address, so that the request was not processed.
    fn is_nowhere(&self) -> bool {
        matches!(self, HttpReply::Refused(HttpRefusal { status, body, .. })
            if matches!(status.as_u16(), 404 | 405 | 410) && !is_json_rpc(body))
    }
}

fn is_json_rpc(body: &[u8]) -> bool {
    memchr::memmem::find(body, b"\"jsonrpc\"").is_some()
}

impl Endpoint {
    /// URL and headers were proven by the check of `options`.
    ///
    /// # Errors
    /// A file with certificates that cannot be used.
    pub(super) fn new(options: &UpstreamOptions, headers: Arc<OwnHeaders>) -> Result<Endpoint, String> {
        let uri: Option<Uri> = options.upstream.url.as_deref().and_then(|url| url.parse().ok());
        let uri = uri.unwrap_or_else(|| Uri::from_static("http://invalid.invalid/"));
        let proxy = proxy(&uri);
        if let Some(proxy) = &proxy {
            let (upstream, proxy) =
                (&options.upstream.name, proxy.uri().authority().map(|it| it.host().to_owned()));
            tracing::info!(upstream, proxy, "an upstream is reached through a proxy");
        }
        let forwards = proxy.as_ref().filter(|_| uri.scheme() == Some(&Scheme::HTTP));
        let proxy_credentials = forwards.and_then(|proxy| proxy.basic_auth().cloned());
        let is_forwarded = forwards.is_some();
        let tls =
            tls(options.upstream.url.as_deref().unwrap_or_default(), options.upstream.ca_file.as_deref())?;
        let idle_max = options.gateway.pool_connections as usize;
        Ok(Endpoint {
            pool: ConnectionPool::new(dialer(tls, proxy), uri.clone(), idle_max),
            host: host(&uri).into(),
            is_forwarded,
            proxy_credentials,
            uri,
            moved: Arc::default(),
            tells_clients_apart: !options.upstream.forward_headers.is_empty(),
            room: Room::new(),
            cookies: None,
            headers,
            bytes_max: options.gateway.message_bytes_max,
        })
    }

    /// A copy with another address of the same origin.
    pub(super) fn at(&self, uri: Uri) -> Endpoint {
        Endpoint { uri, moved: Arc::default(), ..self.clone() }
    }

    /// Its cookies, if it belongs to a session.
    pub(super) fn cookies(&self) -> Option<&Cookies> {
        self.cookies.as_ref()
    }

    /// A copy for one session, with cookies of its own.
    pub(super) fn for_session(&self) -> Endpoint {
        Endpoint { cookies: Some(Cookies::default()), ..self.clone() }
    }

    /// Sends one encoded message.
    ///
    /// # Errors
    /// The reason why there is no response.
    pub(super) async fn post(
        &self,
        purpose: Purpose,
        headers: HeaderMap,
        message: Bytes,
    ) -> Result<HttpReply, Failure> {
        let remembered = self.moved.target.read().clone();
        let mut way = Way { target: remembered.clone(), ..Way::default() };
        let reply = self.post_by(&mut way, purpose, &headers, &message).await;
        if remembered.is_none() || !reply.as_ref().is_ok_and(HttpReply::is_nowhere) {
            return reply;
        }
        let mut way = Way { avoided: way.target, ..Way::default() };
        let again = Box::pin(self.post_by(&mut way, purpose, &headers, &message)).await;
        if way.target == way.avoided { reply } else { again }
    }

    async fn post_by(
        &self,
        way: &mut Way,
        purpose: Purpose,
        headers: &HeaderMap,
        message: &Bytes,
    ) -> Result<HttpReply, Failure> {
        let reply = self.send((Method::POST, way), purpose, headers, message).await;
        if let Some(target) = &way.target
            && (purpose.is_request || !matches!(reply, Ok(HttpReply::Nothing)))
        {
            // Any other target may be for this request or this client alone.
            let is_for_all =
                is_same_but_for_slash(&self.uri, target) || !way.is_temporary && !self.tells_clients_apart;
            self.remember(
                Some(target.clone())
                    .filter(|_| is_for_all && reply.as_ref().is_ok_and(HttpReply::is_of_server)),
            );
        }
        reply
    }

    /// Sends the next messages to `target`, or else to the configured address.
    fn remember(&self, target: Option<Uri>) {
        if let Some(target) = target.as_ref().filter(|_| !self.moved.is_logged.swap(true, Ordering::Relaxed))
        {
            let (url, target) = (public_url(&self.uri.to_string()), public_url(&target.to_string()));
            let target = &*self.headers.secrets.redact(&target);
            tracing::warn!(url, target, "an upstream redirects; set its url to the target");
        }
        *self.moved.target.write() = target;
    }

    /// See [`ConnectionPool::close_idle`].
    pub(super) fn close_idle(&self) {
        self.pool.close_idle();
    }

    /// Opens an event stream.
    ///
    /// # Errors
    /// The reason why there is none.
    pub(super) async fn get(&self, headers: HeaderMap) -> Result<HttpReply, Failure> {
        self.send((Method::GET, &mut Way::default()), Purpose::READ, &headers, &Bytes::new()).await
    }

    /// The same, with the address that has responded.
    ///
    /// # Errors
    /// As [`Endpoint::get`].
    pub(super) async fn get_with_address(&self) -> Result<(HttpReply, Uri), Failure> {
        let mut way = Way::default();
        let reply =
            self.send((Method::GET, &mut way), Purpose::READ, &HeaderMap::new(), &Bytes::new()).await?;
        Ok((reply, way.target.unwrap_or_else(|| self.uri.clone())))
    }

    /// Ends a session.
    ///
    /// # Errors
    /// The reason why the result is unknown.
    pub(super) async fn delete(&self, headers: HeaderMap) -> Result<HttpReply, Failure> {
        self.send((Method::DELETE, &mut Way::default()), Purpose::default(), &headers, &Bytes::new()).await
    }

    /// Sends a request, and follows its redirects on `way`.
    async fn send(
        &self,
        (method, way): (Method, &mut Way),
        Purpose { client, only_reads, .. }: Purpose,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<HttpReply, Failure> {
        let (mut redirects, mut may_renew) = (0, true);
        let (head, body) = loop {
            let uri = way.target.as_ref().unwrap_or(&self.uri);
            let request = self.head(&method, uri, headers, body.len());
            let (head, body) = self.pool.send(request, body.clone(), only_reads).await?;
            self.cookies.iter().for_each(|cookies| cookies.keep(&head.headers));
            // The request was not processed, and its token may have been replaced.
            if head.status == StatusCode::UNAUTHORIZED
                && std::mem::take(&mut may_renew)
                && self.headers.renew()
            {
                continue;
            }
            if !head.status.is_redirection() {
                break (head, body);
            }
            redirects += 1;
            if redirects > REDIRECTS_MAX {
                let reason = format!("it redirects more than {REDIRECTS_MAX} times; set url to its address");
                return Err(Failure::invalid(reason));
            }
            way.target = Some(redirected(&method, uri, &head)?);
            way.is_temporary |= head.status != StatusCode::PERMANENT_REDIRECT;
            if way.target == way.avoided {
                return Ok(HttpReply::Nothing);
            }
        };
        self.read(head, body, client).await
    }

    /// Reads a response, whose memory counts for `client`.
    async fn read(
        &self,
        mut head: ResponseHead,
        body: PooledBody,
        client: Option<ClientKey>,
    ) -> Result<HttpReply, Failure> {
        let body = match head.headers.contains_key(CONTENT_ENCODING) {
            true => Box::pin(decompressed(&mut head.headers, body)).await,
            false => Either::Left(body),
        };
        // The header is still there if the response could not be decompressed. Some servers name a charset there.
        let is_compressed = |coding: &&HeaderValue| {
            let coding = String::from_utf8_lossy(coding.as_bytes()).to_ascii_lowercase();
            ["br", "compress", "deflate", "gzip", "zstd"].iter().any(|name| coding.contains(name))
        };
        let coding = head.headers.get(CONTENT_ENCODING).filter(is_compressed);
        if let Some(coding) = coding.filter(|_| head.status.is_success()) {
            return Err(Failure::invalid(format!(
                "its response is compressed as {coding:?}, which cannot be read"
            )));
        }
        if matches!(head.status, StatusCode::ACCEPTED | StatusCode::NO_CONTENT) {
            return Ok(HttpReply::Nothing);
        }
        if !head.status.is_success() {
            let body = whole(body, REFUSAL_BYTES_MAX, (&self.room, client)).await.unwrap_or_default();
            let body = self.headers.secrets.redact_body(&body);
            let retry_after_ms = retry_after_ms(&head.headers);
            return Ok(HttpReply::Refused(HttpRefusal { status: head.status, body, retry_after_ms }));
        }
        if head.is_event_stream {
            let events = Box::new(EventStream::new(body, self.bytes_max, self.room.of(client)));
            return Ok(HttpReply::Events(events, head.headers));
        }
        let body = whole(body, self.bytes_max, (&self.room, client)).await?;
        if body.is_empty() {
            return Ok(HttpReply::Nothing);
        }
        Ok(HttpReply::Json(body, head.headers))
    }

    /// The head of a request whose body has `length` bytes. The types of its parts allow no line ends.
    fn head(&self, method: &Method, uri: &Uri, headers: &HeaderMap, length: usize) -> Bytes {
        let mut headers = self.headers.with(headers);
        if let Some(credentials) = &self.proxy_credentials {
            headers.to_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        self.cookies.iter().for_each(|cookies| cookies.add_to(&mut headers));
        let mut head = String::with_capacity(HEAD_BYTES);
        head.extend([method.as_str(), " "]);
        if self.is_forwarded {
            head.extend(["http://", &self.host]);
        }
        head += uri.path();
        uri.query().into_iter().for_each(|query| head.extend(["?", query]));
        head += " HTTP/1.1\r\n";
        if !headers.contains_key(HOST) {
            head.extend(["host: ", &self.host, "\r\n"]);
        }
        if !headers.contains_key(USER_AGENT) {
            head.extend(["user-agent: ", http_client::USER_AGENT, "\r\n"]);
        }
        head += CODINGS;
        if method == Method::POST {
            head += "accept: application/json, text/event-stream\r\ncontent-type: application/json\r\n";
            head.extend(["content-length: ", &length.to_smolstr(), "\r\n"]);
        } else if method == Method::GET {
            head += "accept: text/event-stream\r\n";
        }
        let mut head = head.into_bytes();
        for (name, value) in &*headers {
            // The operator's headers do not replace these.
            if !matches!(*name, ACCEPT | ACCEPT_ENCODING | CONTENT_LENGTH | CONTENT_TYPE | TRANSFER_ENCODING)
            {
                for part in [name.as_ref(), b": ".as_slice(), value.as_bytes(), b"\r\n"] {
                    head.extend_from_slice(part);
                }
            }
        }
        head.extend_from_slice(b"\r\n");
        head.into()
    }
}

/// The host of `uri`, with its port unless that is the default.
fn host(uri: &Uri) -> String {
    let (host, usual) =
        (uri.host().unwrap_or_default(), if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 });
    uri.port_u16()
        .filter(|port| *port != usual)
        .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// Decompresses `body` as `headers` say. `Content-Encoding` is removed if its coding is known.
async fn decompressed(headers: &mut HeaderMap, body: PooledBody) -> Body {
    /// The library decompresses only the responses of a service. This one returns the response that it is
    /// given.
    struct Mirror;
    impl<T> Service<http::Request<T>> for Mirror {
        type Response = T;
        type Error = Infallible;
        type Future = Ready<Result<T, Infallible>>;
        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }
        fn call(&mut self, request: http::Request<T>) -> Self::Future {
            ready(Ok(request.into_body()))
        }
    }
    let mut response = http::Response::new(body);
    std::mem::swap(response.headers_mut(), headers);
    let Ok(mut response) = Decompression::new(Mirror).call(http::Request::new(response)).await;
    std::mem::swap(response.headers_mut(), headers);
    Either::Right(Box::pin(response.into_body()))
}

/// `Retry-After`, which is a number of seconds or a date.
fn retry_after_ms(headers: &HeaderMap) -> Option<u64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(seconds.saturating_mul(1000));
    }
    let at = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(u64::try_from(at.as_millis()).ok()?.saturating_sub(clock::unix_ms()))
}

/// Target of a redirect within the origin. Only 307 and 308 keep a message: after the others, clients send a GET.
fn redirected(method: &Method, from: &Uri, response: &ResponseHead) -> Result<Uri, Failure> {
    let location = response.headers.get(LOCATION).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let (location, status) = (location.unwrap_or_default(), response.status);
    let is_kept =
        matches!(status.as_u16(), 307 | 308) || method == Method::GET && matches!(status.as_u16(), 301..=303);
    within_origin(from, &location).filter(|_| is_kept).ok_or_else(|| {
        let location = public_url(&location);
        Failure::invalid(format!("HTTP {status} to {location:?}; set url to the new address"))
    })
}

/// Whether two addresses differ only in a slash at the end of their path, which many frameworks redirect.
fn is_same_but_for_slash(one: &Uri, other: &Uri) -> bool {
    one.path().trim_end_matches('/') == other.path().trim_end_matches('/') && one.query() == other.query()
}

/// The address that a server at `from` names (RFC 3986, section 5), if it has the same origin.
pub(super) fn within_origin(from: &Uri, named: &str) -> Option<Uri> {
    let base = Url::parse(&from.to_string()).ok().filter(|_| !named.is_empty())?;
    let target = base.join(named).ok().filter(|target| target.origin() == base.origin())?;
    let mut parts = from.clone().into_parts();
    parts.path_and_query = Some(target[Position::BeforePath..Position::AfterQuery].parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// The whole body on one line: JSON allows a space where it allows a line end.
async fn whole(
    body: Body,
    bytes_max: usize,
    (room, client): (&Arc<Room>, Option<ClientKey>),
) -> Result<Bytes, Failure> {
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let mut body = Limited::new(body, bytes_max);
    // Usually there is one part, which is not copied.
    let (mut first, mut whole, mut held) = (Bytes::new(), BytesMut::new(), None::<HeldRoom>);
    if let Some(bytes) = announced.filter(|bytes| *bytes > FREE_BYTES) {
        Box::pin(held.insert(room.of(client)).grow_to(bytes.min(bytes_max), true)).await;
    }
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| match error.is::<LengthLimitError>() {
            true => Failure::invalid(too_long(bytes_max)),
            false => Failure::Unreachable { reason: with_causes(&*error).into(), was_sent: true },
        })?;
        let Ok(part) = frame.into_data() else { continue };
        if first.is_empty() && whole.is_empty() {
            first = part;
            continue;
        }
        let bytes = announced.unwrap_or(first.len() + whole.len() + part.len()).min(bytes_max);
        Box::pin(held.get_or_insert_with(|| room.of(client)).grow_to(bytes, false)).await;
        whole.reserve(bytes.saturating_sub(whole.len()));
        whole.extend_from_slice(&std::mem::take(&mut first));
        whole.extend_from_slice(&part);
    }
    Ok(one_line(if whole.is_empty() { first } else { whole.freeze() }))
}

/// Events as they arrive. Dropping the future of [`EventStream::next`] loses nothing; dropping this value
/// closes the stream.
pub(super) struct EventStream {
    body: Body,
    parser: SseParser,
    /// For the event that is arriving.
    room: HeldRoom,
}

impl EventStream {
    fn new(body: Body, bytes_max: usize, room: HeldRoom) -> EventStream {
        EventStream { body, parser: SseParser::new(bytes_max), room }
    }

    /// The next event; `None` at the end, whatever its cause.
    pub(super) async fn next(&mut self) -> Option<SseEvent> {
        loop {
            if let Some(event) = self.parser.next() {
                self.room.free();
                return Some(event);
            }
            self.room.grow_to(self.parser.bytes(), false).await;
            let frame = self.body.frame().await?.ok()?;
            if let Some(chunk) = frame.data_ref() {
                self.parser.feed(chunk);
            }
        }
    }
}
