//! One HTTP endpoint: sends requests and receives JSON or events, both limited in size.
//!
//! Redirects are followed only within the origin, and headers of clients are never forwarded: besides the
//! protocol's own headers, only those of the operator are sent.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::UNIX_EPOCH;

use bytes::{Bytes, BytesMut};
use erlmcp_peer::causes::with_causes;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION,
    PROXY_AUTHORIZATION, RETRY_AFTER, TRANSFER_ENCODING,
};
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body::Body as _;
use http_body_util::{BodyExt, Either, LengthLimitError, Limited};
use smol_str::ToSmolStr as _;
use tower_http::decompression::{Decompression, DecompressionBody};
use tower_service::Service;

use super::cookies::Cookies;
use super::dialer::{dialer, proxy, tls};
use super::framing::ResponseHead;
use super::pool::{ConnectionPool, PooledBody};
use super::room::{FREE_BYTES, HeldRoom, Room};
use super::sse::{SseEvent, SseParser};
use crate::auth::ClientKey;
use crate::config::public_url;
use crate::mcp::one_line;
use crate::upstream::credentials::OwnHeaders;
use crate::upstream::failure::{Failure, HttpRefusal, too_long};
use crate::upstream::options::UpstreamOptions;
use crate::util::clock;

/// Longest body of a refusal that is read, in bytes.
const REFUSAL_BYTES_MAX: usize = 64 * 1024;
/// Usual size of the head of a request, in bytes.
const HEAD_BYTES: usize = 512;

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
    /// Target of its redirect, once one was followed.
    moved: Arc<OnceLock<Uri>>,
    headers: Arc<OwnHeaders>,
    /// For a proxy that forwards requests; one that only connects has got them already.
    proxy_credentials: Option<HeaderValue>,
    /// Memory for large responses that are being read.
    room: Arc<Room>,
    /// Those of one session; requests without a session have none.
    cookies: Option<Cookies>,
    bytes_max: usize,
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

    /// Address as configured, or named by the server.
    pub(super) fn uri(&self) -> &Uri {
        &self.uri
    }

    /// Sends one encoded message.
    ///
    /// # Errors
    /// The reason why there is no response.
    pub(super) async fn post(&self, headers: HeaderMap, message: Bytes) -> Result<HttpReply, Failure> {
        self.post_for(None, headers, message).await
    }

    /// Sends a request whose response counts for `client`.
    ///
    /// # Errors
    /// As [`Endpoint::post`].
    pub(super) async fn post_for(
        &self,
        client: Option<ClientKey>,
        headers: HeaderMap,
        message: Bytes,
    ) -> Result<HttpReply, Failure> {
        self.send(Method::POST, client, &headers, &message).await
    }

    /// Opens an event stream.
    ///
    /// # Errors
    /// The reason why there is none.
    pub(super) async fn get(&self, headers: HeaderMap) -> Result<HttpReply, Failure> {
        self.send(Method::GET, None, &headers, &Bytes::new()).await
    }

    /// Ends a session.
    ///
    /// # Errors
    /// The reason why the result is unknown.
    pub(super) async fn delete(&self, headers: HeaderMap) -> Result<HttpReply, Failure> {
        self.send(Method::DELETE, None, &headers, &Bytes::new()).await
    }

    async fn send(
        &self,
        method: Method,
        client: Option<ClientKey>,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<HttpReply, Failure> {
        let (mut target, mut may_renew) = (None, true);
        let (mut head, body) = loop {
            let uri = target.as_ref().or(self.moved.get()).unwrap_or(&self.uri);
            let (head, body) =
                self.pool.send(self.head(&method, uri, headers, body.len()), body.clone()).await?;
            self.cookies.iter().for_each(|cookies| cookies.keep(&head.headers));
            // The request was not processed, and its token may have been replaced.
            if std::mem::take(&mut may_renew)
                && head.status == StatusCode::UNAUTHORIZED
                && self.headers.renew()
            {
                continue;
            }
            if !head.status.is_redirection() || target.is_some() {
                break (head, body);
            }
            target = Some(redirected(uri, &head)?);
        };
        if let Some(target) = target.filter(|_| !head.status.is_redirection())
            && self.moved.set(target.clone()).is_ok()
        {
            let (url, target) = (public_url(&self.uri.to_string()), public_url(&target.to_string()));
            let target = &*self.headers.secrets.redact(&target);
            tracing::warn!(url, target, "an upstream redirects; set its url to the target");
        }
        let body = match head.headers.contains_key(CONTENT_ENCODING) {
            true => Box::pin(decompressed(&mut head.headers, body)).await,
            false => Either::Left(body),
        };
        // The header is still there if the response could not be decompressed.
        let coding = head.headers.get(CONTENT_ENCODING).filter(|coding| *coding != "identity");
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

/// Target of a redirect that may be followed: 307 and 308 within the same origin, because they keep the
/// request and show it to no other server.
fn redirected(from: &Uri, response: &ResponseHead) -> Result<Uri, Failure> {
    let location = response.headers.get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let status = response.status;
    let is_kept = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    within_origin(from, location).filter(|_| is_kept).ok_or_else(|| {
        let location = public_url(location);
        Failure::invalid(format!("HTTP {status} to {location:?}; set url to the new address"))
    })
}

/// The address that a server at `from` names, if it has the same origin.
pub(super) fn within_origin(from: &Uri, named: &str) -> Option<Uri> {
    let target = if named.starts_with('/') && !named.starts_with("//") {
        let mut parts = from.clone().into_parts();
        parts.path_and_query = named.parse().ok();
        Uri::from_parts(parts).ok()
    } else {
        named.parse().ok()
    };
    target.filter(|to| to.scheme() == from.scheme() && to.authority() == from.authority())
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
