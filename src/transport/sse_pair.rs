//! The transport of revision 2024-11-05, HTTP with SSE: a GET opens an event stream, whose first event names
//! the path for messages. Their responses come as events.
//!
//! The conversation has a task of its own, so it goes on while the stream waits for the client.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, stream};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::body;
use super::connection_info::ConnectionInfo;
use super::conversation::{Conversation, Pause};
use super::link::{Link, Received};
use super::streamable::{check_content, is_leaving, stopping};
use super::{HttpService, response, sse};
use crate::auth::{Client, Principal};
use crate::mcp::refusal::Refusal;
use crate::mcp::{RpcError, code};
use crate::memory::Charge;
use crate::monitor::NewTransport;
use crate::net::Admitted;
use crate::pipeline::{Action, Home, Pipeline, Rejected, Reply, RequestContext, StreamEvent, Transport};
use crate::util::queue;
use crate::util::queue::{QueueReceiver, QueueSender};
use crate::util::timer::Deadline;

/// Path for messages, below that of the endpoint.
pub(super) const MESSAGES: &str = "/messages";
/// Messages of one client that wait until others are served.
const WAITING_MAX: usize = 4;

/// A message, and its charge while it waits.
type Posted = (Received, Option<Charge>);

/// The owner of a stream, and the queue for its messages.
type Owned = (Principal, QueueSender<Posted>);

/// The open event streams, by the id that their clients send.
#[derive(Default)]
pub(super) struct SseStreams(Mutex<HashMap<Arc<str>, Owned>>);

impl SseStreams {
    /// The stream `id` of `client`. That of another principal appears not to exist.
    fn find(&self, id: &str, client: &Client) -> Result<QueueSender<Posted>, RpcError> {
        let all = self.0.lock();
        all.get(id)
            .filter(|(owner, _)| *owner == client.principal)
            .map(|(_, stream)| stream.clone())
            .ok_or_else(gone)
    }
}

/// One event stream.
struct SseStream {
    service: Arc<HttpService>,
    id: Arc<str>,
    connection: Admitted,
    /// The next message of the conversation.
    messages: QueueReceiver<Bytes>,
    /// Tells the conversation that the connection is to close; `None` once it has.
    leave: Option<oneshot::Sender<()>>,
    _conversation: AbortOnDropHandle<()>,
    /// The first event, until it is sent.
    endpoint: Option<Bytes>,
    _counted: NewTransport,
}

/// The two queues between a conversation and its HTTP requests.
struct Queues {
    posted: QueueReceiver<Posted>,
    /// The message that has ended the wait of an idle conversation.
    first: Option<Posted>,
    messages: QueueSender<Bytes>,
    /// A message that waits for room among `messages`.
    sending: Option<BoxFuture<'static, bool>>,
}

impl Drop for SseStream {
    fn drop(&mut self) {
        self.service.sse_streams.0.lock().remove(&self.id);
    }
}

/// The path under which a proxy serves the node, without a slash at its end; `None` unless it names a plain one.
fn proxy_path(headers: &HeaderMap) -> Option<&str> {
    let path = headers.get("x-forwarded-prefix")?.to_str().ok()?.trim_end_matches('/');
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%".contains(&byte);
    Some(path).filter(|path| path.starts_with('/') && !path.starts_with("//") && path.bytes().all(is_plain))
}

/// Opens a stream for a request with these `headers`.
pub(super) fn open(service: &Arc<HttpService>, info: &ConnectionInfo, headers: &HeaderMap) -> Response {
    let Some(connection) = &info.connection else { return stopping(service) };
    let id = service.pipeline.sessions().ids().mint_for_connection(&info.client.principal);
    let (sender, posted) = queue::bounded(WAITING_MAX);
    service.sse_streams.0.lock().insert(id.clone(), (info.client.principal.clone(), sender));
    let below = info.client.principal.endpoint().map(|name| format!("/{name}")).unwrap_or_default();
    let above = proxy_path(headers).filter(|_| info.is_proxied).unwrap_or_default();
    let endpoint =
        Some(format!("event: endpoint\ndata: {above}/mcp{below}{MESSAGES}?sessionId={id}\n\n").into());
    let ((sent, messages), (leave, leaves)) = (queue::bounded(1), oneshot::channel());
    let conversation = Conversation::new(service, Transport::Sse, info.client.clone(), connection.clone())
        .with_headers(service.kept_headers(headers, |_| false));
    let queues = Queues { posted, first: None, messages: sent, sending: None };
    let task = tokio::spawn(converse(conversation, Box::new(queues), leaves));
    let open = SseStream {
        service: service.clone(),
        id,
        connection: connection.clone(),
        messages,
        leave: Some(leave),
        _conversation: AbortOnDropHandle::new(task),
        endpoint,
        _counted: service.pipeline.recorder().turned_to("sse"),
    };
    let chunks =
        stream::unfold(open, |mut open| async move { Some((Ok::<_, Infallible>(open.next().await?), open)) });
    sse::with_headers(Body::from_stream(chunks))
}

/// Runs `conversation` until its stream has ended, or `leaves` and all calls have.
async fn converse(
    mut conversation: Box<Conversation>,
    mut queues: Box<Queues>,
    leaves: oneshot::Receiver<()>,
) {
    let mut leaves = pin!(leaves.map(|_| false));
    loop {
        // While nothing happens, the task holds no more than this.
        let closing = poll_fn(|cx| {
            if let Poll::Ready(first) = pin!(queues.posted.recv()).poll(cx) {
                queues.first = first;
                return Poll::Ready(None);
            }
            match conversation.poll_idle(cx) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => leaves.as_mut().poll(cx).map(|is_idle| Some(Pause::Leaves(is_idle))),
            }
        })
        .await;
        if Box::pin(conversation.serve(&mut *queues, leaves.as_mut(), closing)).await != Ok(Pause::Idle) {
            return;
        }
    }
}

/// Takes a message for the stream that the query names, on this node or on another.
///
/// # Errors
/// 404 if this event stream is not open, and the errors of [`body::message`].
pub(super) async fn post(
    service: &Arc<HttpService>,
    sender: ConnectionInfo,
    parts: &Parts,
    body: Body,
) -> Result<Response, Rejected> {
    let sender = &sender;
    check_content(&parts.headers)?;
    let query = parts.uri.query().unwrap_or_default();
    let id = query.split('&').find_map(|pair| pair.strip_prefix("sessionId=")).unwrap_or_default();
    let home = service.pipeline.sessions().ids().other_node_of_connection(id, &sender.client.principal);
    if home.is_none() {
        service.sse_streams.find(id, &sender.client)?;
    }
    // A copy: the message outlives this request, whose buffer may be far larger.
    let message = Bytes::copy_from_slice(&body::message(service, sender, &parts.headers, body).await?);
    let client = sender.client.key();
    if let Some(home) = home {
        let charge = service.pipeline.memory().requests.reserve_awaited(client, message.len());
        let message = charge.ok_or(RpcError::from(Refusal::ClientMemoryFull))?.attach(message);
        let context = RequestContext {
            transport: Transport::Sse,
            client: sender.client.clone(),
            session_id: Some(id.to_owned()),
            takes_stream: false,
            headers: Vec::new(),
        };
        let reply = service.pipeline.forward(
            Home::Node(home),
            (Action::PostBesideSse, message),
            &context,
            sender.connection(),
        );
        if let Reply::Response(refusal) = reply.await {
            return Ok(response::json(refusal, service.jitter()));
        }
    } else if is_leaving(service, sender) && !Pipeline::is_awaited(&message) {
        return Ok(stopping(service));
    } else {
        deliver(service, id, &sender.client, message).await?;
    }
    Ok(response::empty(StatusCode::ACCEPTED))
}

/// Passes a `message` of `client` to the conversation of this node's stream `id`.
///
/// # Errors
/// 404 if this event stream is not open; a refusal if the client has its share of the memory.
pub(super) async fn deliver(
    service: &HttpService,
    id: &str,
    client: &Client,
    message: Bytes,
) -> Result<(), Rejected> {
    let stream = service.sse_streams.find(id, client)?;
    // While the client has its share, the pipeline decides: a response to a server request must pass.
    let budget = &service.pipeline.memory().requests;
    let charge = budget.reserve(client.key(), message.len());
    let message = Received::Message(message);
    let is_sent = match charge {
        Some(_) => stream.send((message, charge)).await,
        None if stream.try_send((message, None)) => true,
        None => return Err(RpcError::from(Refusal::ClientMemoryFull).into()),
    };
    Ok(is_sent.then_some(()).ok_or_else(gone)?)
}

/// Sends an `error` of another node to the client of the stream `id`.
///
/// # Errors
/// 404 if this event stream is not open.
pub(super) async fn tell(
    service: &HttpService,
    id: &str,
    client: &Client,
    error: Bytes,
) -> Result<(), Rejected> {
    let stream = service.sse_streams.find(id, client)?;
    Ok(stream.send((Received::Error(error), None)).await.then_some(()).ok_or_else(gone)?)
}

fn gone() -> RpcError {
    RpcError::new(code::SESSION_NOT_FOUND, "this event stream is not open").with_status(404)
}

impl SseStream {
    /// The next event; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(first) = self.endpoint.take() {
            return Some(first);
        }
        let keepalive = Duration::from_millis(self.service.config.http.sse_keepalive_ms);
        let leaves = async {
            self.service.pipeline.stop().cancelled().await;
            self.connection.activity.leaves().await
        };
        let mut leaves = pin!(leaves);
        loop {
            tokio::select! {
                biased;
                message = self.messages.recv() => return Some(sse::encode(&StreamEvent::plain(message?))),
                _ = &mut leaves, if self.leave.is_some() => self.leave = None,
                () = Deadline::after(keepalive) => return Some(sse::QUIET),
            }
        }
    }
}

impl Link for Queues {
    /// The stream has ended.
    type Error = ();

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Received, ()>> {
        let posted = match self.first.take() {
            Some(first) => Some(first),
            None => ready!(pin!(self.posted.recv()).poll(cx)),
        };
        Poll::Ready(posted.map(|(received, _)| received).ok_or(()))
    }

    fn start_send(&mut self, message: Bytes) {
        if !self.messages.try_send(message.clone()) {
            let messages = self.messages.clone();
            self.sending = Some(Box::pin(async move { messages.send(message).await }));
        }
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ()>> {
        let is_sent = match &mut self.sending {
            Some(sending) => ready!(sending.poll_unpin(cx)),
            None => true,
        };
        self.sending = None;
        Poll::Ready(is_sent.then_some(()).ok_or(()))
    }

    fn is_idle(&self) -> bool {
        true
    }
}
