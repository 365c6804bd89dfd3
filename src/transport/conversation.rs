//! A conversation on a connection that stays open: messages come in one after the other, and responses go out
//! as they are ready. The transports add the framing.
//!
//! Modern requests run side by side. A legacy session belongs to the connection and ends with it.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, AbortHandle, SelectAll, Stream, StreamExt as _};

use super::body_budget::{BodyBudget, ChargedBody};
use super::response_body::{self, HeldResponse};
use super::{HttpService, response};
use crate::mcp::Id;
use crate::net::{self, Admitted, Serving, Socket};
use crate::pipeline::{Events, Pipeline, Reply, RequestContext, StreamEvent};

/// Messages above this size are served one in each turn of a connection.
const LARGE_BYTES: usize = 4096;

/// One client's messages and their responses.
pub(super) struct Conversation {
    pipeline: Arc<Pipeline>,
    connection: Admitted,
    origin: RequestContext,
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
    /// With the client at `address`.
    pub(super) fn new(service: &HttpService, address: IpAddr, connection: Admitted) -> Conversation {
        let origin = RequestContext {
            address,
            principal: service.anonymous.clone(),
            session_id: None,
            arrival: connection.arrival,
            slot: Some(connection.slot.clone()),
            takes_stream: true,
            headers: None,
        };
        Conversation {
            pipeline: service.pipeline.clone(),
            connection,
            origin,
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
        let outcome = match self.pipeline.receive(frame, &self.origin).await {
            Reply::Nothing => return None,
            Reply::Response(outcome) => outcome,
            Reply::Opened(outcome, session) => {
                self.origin.session_id = Some(session.id().to_string());
                if let Ok(own) = self.pipeline.own_messages(&self.origin) {
                    self.own = Some((Box::pin(own), serving));
                }
                outcome
            }
            Reply::List(parts) => return Some(Served { message: parts.concat().into(), error_code: None }),
            Reply::Batch(responses) => {
                return Some(Served { message: response::array(&responses), error_code: None });
            }
            Reply::Events(mut events) => {
                if let Some(charged) = charged {
                    events.hold(Box::new(charged));
                }
                self.run(events, serving);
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

    /// Sends on what `events` bring.
    fn run(&mut self, events: Events, serving: Serving) {
        let (id, is_call) = (events.id().cloned(), !events.is_endless());
        let (ended, cancellable) = (Output::Ended { id: id.clone(), is_call }, id);
        let messages = stream::unfold((events, serving), |(mut events, serving)| async move {
            loop {
                // A connection that breaks is not resumed, so nothing else matters.
                if let StreamEvent::Message { message, .. } = events.next().await? {
                    return Some((Output::Message(message), (events, serving)));
                }
            }
        });
        let all = messages.chain(stream::once(async { ended }));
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
        self.origin.session_id.is_some() || self.running.is_some()
    }

    /// Counts the bytes of a response until they are sent, see [`response_body::hold`].
    pub(super) fn hold(&self, responses: &BodyBudget, bytes: usize) -> Option<HeldResponse> {
        response_body::hold(responses, self.origin.address, &self.connection.activity, bytes)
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
        if self.origin.session_id.is_some() {
            // It may have ended before.
            let _ = self.pipeline.end_session(&self.origin);
        }
    }
}
