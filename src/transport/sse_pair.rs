//! The transport of revision 2024-11-05, HTTP with SSE: a GET opens an event stream, whose first event names
//! the path for messages. Their responses come as events.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use http::request::Parts;
use parking_lot::Mutex;

use super::body;
use super::body_budget::ChargedBody;
use super::connection_info::ConnectionInfo;
use super::conversation::Conversation;
use super::streamable::{check_content, stopping};
use super::{HttpService, response, sse};
use crate::mcp::{RpcError, code};
use crate::monitor::NewTransport;
use crate::net::Admitted;
use crate::pipeline::Transport;
use crate::pipeline::{Rejected, StreamEvent};
use crate::util::queue;
use crate::util::queue::{QueueReceiver, QueueSender};
use crate::util::timer::Deadline;

/// Path for messages.
pub(super) const MESSAGES: &str = "/mcp/messages";
/// Messages of one client that wait until others are served.
const WAITING_MAX: usize = 4;

type Posted = (Bytes, Option<ChargedBody>);

/// The open event streams, by the id that their clients send.
#[derive(Default)]
pub(super) struct SseStreams(Mutex<HashMap<Arc<str>, QueueSender<Posted>>>);

/// One event stream.
struct SseStream {
    service: Arc<HttpService>,
    id: Arc<str>,
    conversation: Conversation,
    connection: Admitted,
    posted: QueueReceiver<Posted>,
    is_new: bool,
    _counted: NewTransport,
}

impl Drop for SseStream {
    fn drop(&mut self) {
        self.service.sse_streams.0.lock().remove(&self.id);
    }
}

/// Opens a stream.
pub(super) fn open(service: &Arc<HttpService>, info: &ConnectionInfo) -> Response {
    let Some(connection) = &info.connection else { return stopping(service) };
    let id = service.pipeline.mint_id();
    let (sender, posted) = queue::bounded(WAITING_MAX);
    service.sse_streams.0.lock().insert(id.clone(), sender);
    let open = SseStream {
        service: service.clone(),
        id,
        conversation: Conversation::new(service, Transport::Sse, info.client.clone(), connection.clone()),
        connection: connection.clone(),
        posted,
        is_new: true,
        _counted: service.pipeline.recorder().turned_to("sse"),
    };
    let chunks =
        stream::unfold(open, |mut open| async move { Some((Ok::<_, Infallible>(open.next().await?), open)) });
    sse::with_headers(Body::from_stream(chunks))
}

/// Takes a message for the stream that the query names.
///
/// # Errors
/// 404 if this event stream is not open, and the errors of [`body::message`].
pub(super) async fn post(
    service: &Arc<HttpService>,
    sender: &ConnectionInfo,
    parts: &Parts,
    body: Body,
) -> Result<Response, Rejected> {
    check_content(&parts.headers)?;
    let query = parts.uri.query().unwrap_or_default();
    let id = query.split('&').find_map(|pair| pair.strip_prefix("sessionId=")).unwrap_or_default();
    let gone = || RpcError::new(code::SESSION_NOT_FOUND, "this event stream is not open").with_status(404);
    let stream = service.sse_streams.0.lock().get(id).cloned().ok_or_else(gone)?;
    let posted = body::message(service, sender, &parts.headers, body).await?;
    stream.send(posted).await.then_some(()).ok_or_else(gone)?;
    Ok(response::empty(StatusCode::ACCEPTED))
}

impl SseStream {
    /// The next event; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        if std::mem::take(&mut self.is_new) {
            return Some(format!("event: endpoint\ndata: {MESSAGES}?sessionId={}\n\n", self.id).into());
        }
        let keepalive = Duration::from_millis(self.service.config.http.sse_keepalive_ms);
        let stop = self.service.pipeline.stop().clone();
        loop {
            let is_over = stop.is_cancelled() && !self.conversation.is_serving();
            let (message, charged) = tokio::select! {
                biased;
                message = self.conversation.next() => return Some(sse::encode(&StreamEvent::plain(message))),
                posted = self.posted.recv(), if !self.conversation.is_full() => posted?,
                () = stop.cancelled(), if !stop.is_cancelled() => continue,
                _ = self.connection.activity.leaves(), if is_over => return None,
                () = Deadline::after(keepalive) => return Some(sse::QUIET),
            };
            if let Some(response) = Box::pin(self.conversation.take(message, charged)).await {
                return Some(sse::encode(&StreamEvent::plain(response.message)));
            }
        }
    }
}
