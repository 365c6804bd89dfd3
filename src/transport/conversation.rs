//! A conversation on a connection that stays open: messages come in one after the other, and responses go out
//! as they are ready. The transports add the framing.
//!
//! Modern requests run side by side. A legacy session belongs to the connection and ends with it.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, AbortHandle, SelectAll, Stream, StreamExt as _};

use super::body_budget::{BodyBudget, ChargedBody};
use super::response_body::{self, HeldResponse};
use super::{HttpService, response};
use crate::auth::Client;
use crate::mcp::Id;
use crate::net::{self, Admitted, Serving, Socket};
use crate::pipeline::{Connection, Events, Pipeline, Reply, RequestContext, StreamEvent, Transport};

/// Messages above this size are served one in each turn of a connection.
const LARGE_BYTES: usize = 4096;

/// One client's messages and their responses.
pub(super) struct Conversation {
    pipeline: Arc<Pipeline>,
    connection: Admitted,
    context: RequestContext,
    /// Messages of the session itself. While it lasts the connection is in use.
    own: Option<(Running<Bytes>, Serving)>,
    /// Calls, and streams without an end; `None` before the first.
    running: Option<SelectAll<Running<Output>>>,
    calls: usize,
    calls_max: usize,
    /// Calls and streams that the client may cancel, and whether it is a call.
    cancellable: HashMap<Id, (AbortHandle, bool)>,
}

type Running<T> = Pin<Box<dyn Stream<Item = T> + Send>>;

/// Output of a call or stream.
enum Output {
    Message(Bytes),
    /// There is no more.
    Ended {
        id: Option<Id>,
        is_call: bool,
    },
}

/// A message that is served now, with the code of its error.
pub(super) struct Served {
    pub(super) message: Bytes,
    pub(super) error_code: Option<i64>,
}

impl Conversation {
    /// With `client`, over `transport`.
    pub(super) fn new(
        service: &HttpService,
        transport: Transport,
        client: Client,
        connection: Admitted,
    ) -> Conversation {
        let context =
            RequestContext { transport, client, session_id: None, takes_stream: true, headers: Vec::new() };
        Conversation {
            pipeline: service.pipeline.clone(),
            connection,
            context,
            own: None,
            running: None,
            calls: 0,
            calls_max: service.config.limits.requests_in_flight as usize,
            cancellable: HashMap::new(),
        }
    }

    /// Begins to serve a message; `charged` is kept until it has ended. Returns what can be answered at once.
    pub(super) async fn take(&mut self, frame: Bytes, charged: Option<ChargedBody>) -> Option<Served> {
        let serving = self.connection.activity.begin();
        if frame.len() > LARGE_BYTES {
            // Otherwise a client with many of them keeps the others waiting.
            tokio::task::yield_now().await;
        }
        let is_running = |id: &Id| self.cancellable.contains_key(id);
        let connection = Connection { admitted: Some(&self.connection), is_running: Some(&is_running) };
        let reply = self.pipeline.receive(frame, &self.context, connection).await;
        let outcome = match reply {
            Reply::Nothing => return None,
            Reply::Response(outcome) => outcome,
            Reply::Opened(outcome, session) => {
                self.context.session_id = Some(session.id().to_string());
                if let Ok(own) = self.pipeline.own_messages(&self.context) {
                    self.own = Some((Box::pin(own), serving));
                }
                outcome
            }
            Reply::List(parts) => return Some(Served { message: parts.concat().into(), error_code: None }),
            Reply::Batch(responses) => {
                return Some(Served { message: response::array(&responses), error_code: None });
            }
            Reply::Events(events) => {
                let (id, is_call) = (events.id().cloned(), !events.is_endless());
                self.run(id, is_call, messages_of(events, charged, serving));
                return None;
            }
            Reply::Later(id, reply) => {
                self.run(Some(id), true, stream::once(later(reply, charged, serving)).flatten());
                return None;
            }
            Reply::Cancelled(id) => {
                if let Some((running, is_call)) = self.cancellable.remove(&id) {
                    running.abort();
                    self.calls -= usize::from(is_call);
                }
                return None;
            }
        };
        Some(Served { message: outcome.body, error_code: outcome.error_code })
    }

    /// Sends the `messages` of a call or stream, which the client can cancel by `id`.
    fn run(&mut self, id: Option<Id>, is_call: bool, messages: impl Stream<Item = Bytes> + Send + 'static) {
        let (ended, cancellable) = (Output::Ended { id: id.clone(), is_call }, id);
        let all = messages.map(Output::Message).chain(stream::once(async { ended }));
        self.calls += usize::from(is_call);
        let running = self.running.get_or_insert_default();
        match cancellable {
            Some(id) => {
                let (all, handle) = stream::abortable(all);
                self.cancellable.insert(id, (handle, is_call));
                running.push(Box::pin(all));
            }
            None => running.push(Box::pin(all)),
        }
    }

    /// The next message for the client. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Bytes {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        while let Some(running) = &mut self.running {
            match running.poll_next_unpin(cx) {
                Poll::Ready(Some(Output::Message(message))) => return Poll::Ready(message),
                Poll::Ready(Some(Output::Ended { id, is_call })) => {
                    self.calls -= usize::from(is_call);
                    id.and_then(|id| self.cancellable.remove(&id));
                }
                Poll::Ready(None) => self.running = None,
                Poll::Pending => break,
            }
        }
        match self.own.as_mut().map(|(own, _)| own.poll_next_unpin(cx)) {
            Some(Poll::Ready(Some(message))) => return Poll::Ready(message),
            Some(Poll::Ready(None)) => self.own = None,
            Some(Poll::Pending) | None => {}
        }
        Poll::Pending
    }

    /// Whether the client has a session, a call or a stream, so that its state must be kept.
    pub(super) fn is_needed(&self) -> bool {
        self.context.session_id.is_some() || self.running.is_some()
    }

    /// Counts the bytes of a response until they are sent, see [`response_body::hold`].
    pub(super) fn hold(&self, responses: &BodyBudget, bytes: usize) -> Option<HeldResponse> {
        response_body::hold(responses, self.context.client.key(), &self.connection.activity, bytes)
    }

    /// Whether a call has not ended.
    pub(super) fn is_serving(&self) -> bool {
        self.calls > 0
    }

    /// Whether the client has so many open calls that its next message must wait.
    pub(super) fn is_full(&self) -> bool {
        self.calls >= self.calls_max
    }
}

/// The messages of `events`; the connection is in use and the request is charged until they end.
fn messages_of(
    mut events: Events,
    charged: Option<ChargedBody>,
    serving: Serving,
) -> impl Stream<Item = Bytes> {
    if let Some(charged) = charged {
        events.hold(Box::new(charged));
    }
    stream::unfold((events, serving), |(mut events, serving)| async move {
        loop {
            // A connection that breaks is not resumed, so nothing else matters.
            if let StreamEvent::Message { message, .. } = events.next().await? {
                return Some((message, (events, serving)));
            }
        }
    })
}

/// The messages of a request that had to wait.
async fn later(
    reply: impl Future<Output = Reply>,
    charged: Option<ChargedBody>,
    serving: Serving,
) -> Running<Bytes> {
    let message = match reply.await {
        Reply::Events(events) => return Box::pin(messages_of(events, charged, serving)),
        Reply::Response(outcome) => Some(outcome.body),
        Reply::List(parts) => Some(parts.concat().into()),
        _ => None,
    };
    Box::pin(stream::iter(message))
}

/// Something that ends the idleness of a connection.
pub(super) enum Wakeup {
    /// The client has sent something.
    Arrived,
    /// A message for the client.
    Message(Bytes),
    /// The connection is to close, see [`Activity::leaves`].
    ///
    /// [`Activity::leaves`]: crate::net::Activity::leaves
    Leaves(bool),
    /// The client was silent for long.
    Silence,
}

/// Waits while nothing happens on a connection; `open` is its conversation, if it has one. Each idle client
/// has such a future, so it is small.
pub(super) fn idle(
    open: &mut Option<Box<Conversation>>,
    socket: &mut Socket<net::Stream>,
    mut leaves: Pin<&mut impl Future<Output = bool>>,
) -> impl Future<Output = io::Result<Wakeup>> {
    poll_fn(move |cx| {
        if let Some(open) = open
            && let Poll::Ready(message) = open.poll_next(cx)
        {
            return Poll::Ready(Ok(Wakeup::Message(message)));
        }
        match socket.poll_readable(cx) {
            Poll::Ready(arrived) => Poll::Ready(arrived.map(|()| Wakeup::Arrived)),
            Poll::Pending => leaves.as_mut().poll(cx).map(|is_idle| Ok(Wakeup::Leaves(is_idle))),
        }
    })
}

impl Drop for Conversation {
    fn drop(&mut self) {
        if self.context.session_id.is_some() {
            // It may have ended before.
            let _ = self.pipeline.end_session(&self.context);
        }
    }
}
