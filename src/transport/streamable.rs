//! Streamable HTTP on one path: POST brings a message, GET opens a legacy session's stream, DELETE ends the
//! session.
//!
//! Checks run from cheap to dear, and before the body is read wherever they can.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};

use super::body;
use super::connection_info::ConnectionInfo;
use super::response::{self, SESSION_ID};
use super::response_form::{self, ResponseForm};
use super::{HttpService, sse, sse_pair};
use crate::access::{Authenticated, Key, Roles};
use crate::auth::host_check::OriginError;
use crate::mcp::refusal::Refusal;
use crate::mcp::{Era, RpcError, TRACE_HEADERS};
use crate::memory::Charge;
use crate::pipeline::{Action, EncodedResponse, Home, Pipeline, Rejected, Reply, RequestContext, Transport};
use crate::util::clock;

const METHODS: &str = "GET, POST, DELETE, OPTIONS";
/// Response headers that web pages may read.
const EXPOSED: &str = "Mcp-Session-Id, Mcp-Protocol-Version, Retry-After, WWW-Authenticate";

/// Serves one HTTP request.
pub(super) async fn handle(
    service: &Arc<HttpService>,
    sender: ConnectionInfo,
    request: Request<Body>,
) -> Response {
    let (parts, body) = request.into_parts();
    let parts = &parts;
    let serve = |sender| async move {
        match parts.method {
            http::Method::POST => post(service, &sender, parts, body).await,
            http::Method::GET => get(service, &sender, parts).await,
            http::Method::DELETE => delete(service, &sender, parts).await,
            _ => Ok(not_allowed(METHODS)),
        }
    };
    guard(service, sender, parts, serve).await
}

/// Lets `serve` answer a request if its host, origin and credential are allowed and the node is not stopping.
/// `serve` gets the sender as it has authenticated. The request and its event stream end with the key.
pub(super) async fn guard<F: Future<Output = Result<Response, Rejected>>>(
    service: &HttpService,
    mut sender: ConnectionInfo,
    parts: &Parts,
    serve: impl FnOnce(ConnectionInfo) -> F,
) -> Response {
    let origin = match service.host_check.check(&parts.uri, &parts.headers) {
        Ok(origin) => origin,
        Err(foreign) => return refuse_origin(service, &foreign),
    };
    let is_new = matches!(parts.method, http::Method::POST | http::Method::GET);
    let responded = if parts.method == http::Method::OPTIONS {
        // Browsers send it without a credential.
        Ok(preflight(&parts.headers))
    } else if is_new && is_leaving(service, &sender) && !may_continue(service, parts) {
        Ok(stopping(service))
    } else {
        let admitted = authenticate(service, parts).and_then(|Authenticated { principal, key }| {
            (sender.client.principal, sender.key) = (principal, key);
            charge_head(service, &sender)
        });
        match admitted {
            Ok(_charge) => {
                let ended = OptionFuture::from(sender.key.as_deref().map(Key::ended));
                tokio::select! {
                    biased;
                    Some(()) = ended => Err(Key::refusal().into()),
                    served = serve(sender.clone()) => served.map(|response| sse::until_ended(response, sender.key.as_deref())),
                }
            }
            Err(error) => Err(error.into()),
        }
    };
    let mut response = match responded {
        Ok(response) => response,
        Err(refused) => {
            let outcome = service.pipeline.refuse(&sender.client, refused).await;
            response::json(outcome, service.jitter())
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
    }
    response
}

/// Charges a large head. It may be that of a response that a call waits for.
fn charge_head(service: &HttpService, sender: &ConnectionInfo) -> Result<Option<Charge>, RpcError> {
    let charge = |bytes| service.pipeline.memory().requests.reserve_awaited(sender.client.key(), bytes);
    let bytes = Some(sender.head_bytes).filter(|bytes| *bytes > 0);
    Ok(bytes.map(|bytes| charge(bytes).ok_or(Refusal::ClientMemoryFull)).transpose()?)
}

/// The sender of a request, by its header `Authorization` and its path.
fn authenticate(service: &HttpService, parts: &Parts) -> Result<Authenticated, RpcError> {
    let mut all = parts.headers.get_all(header::AUTHORIZATION).iter();
    // Two of them, or one that is no text, count as a wrong credential.
    let authorization =
        all.next().map(|first| first.to_str().ok().filter(|_| all.next().is_none()).unwrap_or_default());
    service.pipeline.authenticate(authorization, Roles::endpoint_in(parts.uri.path()))
}

/// Whether the node stops and the connection of this request has to go. The drain tells one connection after
/// the other. Until then it is served.
pub(super) fn is_leaving(service: &HttpService, sender: &ConnectionInfo) -> bool {
    let is_told = sender.connection.as_ref().is_none_or(|connection| connection.activity.is_told());
    is_told && service.pipeline.stop().is_cancelled()
}

/// Whether a node that stops looks at a request: a message, the rest of a stream, or the stream of a session that
/// goes on at another node.
fn may_continue(service: &HttpService, parts: &Parts) -> bool {
    let has = |name: &str| parts.headers.contains_key(name);
    parts.method == http::Method::POST
        || has(SESSION_ID.as_str()) && (has("last-event-id") || service.pipeline.has_successor())
}

/// Whether a request brings a message to a session.
pub(super) fn is_in_session(parts: &Parts) -> bool {
    let is_posted = parts.method == http::Method::POST && parts.uri.path().starts_with("/mcp");
    is_posted && (parts.headers.contains_key(SESSION_ID) || parts.uri.path().ends_with(sse_pair::MESSAGES))
}

async fn post(
    service: &Arc<HttpService>,
    sender: &ConnectionInfo,
    parts: &Parts,
    body: Body,
) -> Result<Response, Rejected> {
    check_content(&parts.headers)?;
    let form = ResponseForm::of(&parts.headers)
        .ok_or_else(|| not_acceptable("Accept must list application/json and text/event-stream"))?;
    let body = body::message(service, sender, &parts.headers, body).await?;
    if is_leaving(service, sender) && !service.pipeline.has_successor() && !Pipeline::is_awaited(&body) {
        return Ok(stopping(service));
    }
    let context = context(service, sender, &parts.headers, form != ResponseForm::JsonOnly);
    // For older clients the order in `Accept` has no meaning.
    let form = match form {
        ResponseForm::RatherStream if !context.era().is_ok_and(|era| era == Era::Modern) => {
            ResponseForm::Either
        }
        form => form,
    };
    Ok(match service.pipeline.receive(body, &context, sender.connection()).await {
        Reply::Nothing | Reply::Cancelled(_) => response::empty(StatusCode::ACCEPTED),
        Reply::Later(..) | Reply::Delayed(_) => unreachable!("a request by Streamable HTTP waits in place"),
        Reply::Response(outcome) => response_form::complete(service, outcome, form),
        Reply::Opened(outcome, session) => {
            let mut response = response_form::complete(service, outcome, form);
            let Ok(id) = HeaderValue::from_str(session.id()) else { unreachable!("an id is visible ASCII") };
            response.headers_mut().insert(SESSION_ID, id);
            response
        }
        Reply::List(parts) if matches!(form, ResponseForm::Either | ResponseForm::JsonOnly) => {
            response::json_parts(parts)
        }
        Reply::List(parts) => sse::complete(vec![parts.concat().into()]),
        Reply::Batch(responses) if form == ResponseForm::StreamOnly => sse::complete(responses),
        Reply::Batch(responses) => {
            let body = response::array(responses);
            response::json(EncodedResponse { body, status: 200, error_code: None }, service.jitter())
        }
        Reply::Events(mut events) => {
            if form == ResponseForm::JsonOnly {
                return Ok(response_form::complete(service, events.result().await, form));
            }
            let connection = sender.connection.as_ref().map(|admitted| &admitted.activity);
            match events.soon(|| service.pipeline.output(sender.client.key(), connection)).await {
                Some(outcome) => response_form::complete(service, outcome, form),
                None => sse::response(events, service.config.http.sse_keepalive_ms),
            }
        }
    })
}

async fn get(
    service: &Arc<HttpService>,
    sender: &ConnectionInfo,
    parts: &Parts,
) -> Result<Response, Rejected> {
    let context = context(service, sender, &parts.headers, true);
    if context.era()? == Era::Modern {
        return Ok(not_allowed("POST, OPTIONS"));
    }
    if !response_form::takes(&parts.headers, "text", "event-stream") {
        return Err(not_acceptable("Accept must list text/event-stream").into());
    }
    let last_event_id = parts.headers.get("last-event-id").map(|id| id.to_str().unwrap_or("?"));
    if let Some(home) = service.pipeline.home_of_stream(&context, last_event_id) {
        let action = Action::OpenStream(last_event_id.map(ToOwned::to_owned));
        return Ok(at_home(service, sender, &context, (home, action)).await);
    }
    let events = service.pipeline.open_stream(&context, last_event_id)?;
    Ok(sse::response(events, service.config.http.sse_keepalive_ms))
}

async fn delete(
    service: &Arc<HttpService>,
    sender: &ConnectionInfo,
    parts: &Parts,
) -> Result<Response, Rejected> {
    let context = context(service, sender, &parts.headers, true);
    if context.era()? == Era::Modern {
        return Ok(not_allowed("POST, OPTIONS"));
    }
    if let Some(home) = service.pipeline.home_of_session(&context) {
        return Ok(at_home(service, sender, &context, (home, Action::EndSession)).await);
    }
    // On the heap, as every request has room for this future.
    Box::pin(service.pipeline.delete_session(&context)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// The response of the session's home to a GET or DELETE.
async fn at_home(
    service: &HttpService,
    sender: &ConnectionInfo,
    context: &RequestContext,
    (home, action): (Home, Action),
) -> Response {
    match service.pipeline.forward(home, (action, Bytes::new()), context, sender.connection()).await {
        Reply::Events(events) => sse::response(events, service.config.http.sse_keepalive_ms),
        Reply::Response(refusal) => response::json(refusal, service.jitter()),
        _ => response::empty(StatusCode::NO_CONTENT),
    }
}

fn context(
    service: &HttpService,
    sender: &ConnectionInfo,
    headers: &HeaderMap,
    takes_stream: bool,
) -> RequestContext {
    let is_ours =
        |name: &str| name.starts_with("mcp-") && name != SESSION_ID || TRACE_HEADERS.contains(&name);
    let session_id = headers.get(SESSION_ID);
    RequestContext {
        transport: Transport::StreamableHttp,
        client: sender.client.clone(),
        session_id: session_id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned()),
        takes_stream,
        headers: service.kept_headers(headers, is_ours),
    }
}

fn not_acceptable(reason: &str) -> RpcError {
    RpcError::invalid_request(reason).with_status(406)
}

pub(super) fn check_content(headers: &HeaderMap) -> Result<(), RpcError> {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let essence = kind.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    if !essence.eq_ignore_ascii_case(b"application/json") {
        return Err(RpcError::invalid_request("Content-Type must be application/json").with_status(415));
    }
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            Err(RpcError::invalid_request("Content-Encoding is not supported").with_status(415))
        }
        _ => Ok(()),
    }
}

/// The origin was checked before, so its pages may send what they request here.
fn preflight(asked: &HeaderMap) -> Response {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.insert(header::ALLOW, HeaderValue::from_static(METHODS));
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
    if let Some(names) = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    response
}

fn not_allowed(methods: &'static str) -> Response {
    let text = format!("only {methods} are supported here");
    let mut response = response::error(RpcError::invalid_request(text).with_status(405));
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(methods));
    response
}

/// A client that is still connected to a node that drains.
pub(super) fn stopping(service: &HttpService) -> Response {
    service.pipeline.recorder().refused(Refusal::Stopping.name());
    let mut response = response::refusal(Refusal::Stopping, service.jitter());
    response::close(&mut response);
    response
}

fn refuse_origin(service: &HttpService, foreign: &OriginError) -> Response {
    service.host_check.log_once(foreign);
    service.pipeline.recorder().refused(match foreign {
        OriginError::NoHost | OriginError::Host(_) => "foreign_host",
        OriginError::Origin(_) => "foreign_origin",
    });
    response::error(RpcError::invalid_request(foreign.to_string()).with_status(403))
}

impl HttpService {
    /// Spreads the pauses of clients.
    pub(super) fn jitter(&self) -> u64 {
        clock::monotonic_us()
    }
}
