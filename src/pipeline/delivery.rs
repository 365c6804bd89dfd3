//! The messages of one request on their way to its client: those before the result, then the result. Also the
//! messages that a session gets by itself.
//!
//! A modern call ends when its [`Events`] are dropped. A legacy call outlives its connection: before its
//! response has become a stream it finishes without a reader; afterwards the session keeps its output for the
//! client.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use serde::{Deserialize, Serialize};
use smol_str::{SmolStr, ToSmolStr as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::listen::Listening;
use super::{EncodedResponse, OutputQueue, PendingCall, Pipeline, Rejected, RequestContext, StreamItem};
use crate::mcp::{Id, Outbound, Request, RpcError, SessionPort as _, Version, encode_error};
use crate::session::{EventId, LoggedEvent, OWN_STREAM, Reader, Session, WireEventId};
use crate::util::clock;
use crate::util::timer::Deadline;

/// The first revision whose clients accept an event without data as a starting point.
const PRIMED_SINCE: &str = "2025-11-25";
/// Time that a client waits before it reconnects a stream, in milliseconds. Longer than an election, because
/// clients give up after two attempts.
pub(super) const SSE_RETRY_MS: u64 = 3_000;
/// The same if another node serves the stream at once: shortest time, and the span over which clients spread.
const MOVED_RETRY_MS: (u64, u64) = (100, 800);

/// One event of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum StreamEvent {
    /// A message. With an id, a client can continue behind it; it has the pause before it reconnects if the
    /// client does not know that yet.
    Message {
        /// Position, on a stream that can be resumed.
        id: Option<SmolStr>,
        /// Milliseconds.
        retry_ms: Option<u64>,
        /// The message, encoded. Between nodes it is the body of the frame.
        #[serde(skip)]
        message: Bytes,
    },
    /// A position from which the client could continue, and the pause before it does, in milliseconds.
    Start(SmolStr, u64),
    /// The end of the connection, not of the stream: the client reconnects after so many milliseconds.
    Pause(u64),
}

impl StreamEvent {
    /// A message on a stream that is not resumed.
    #[must_use]
    pub fn plain(message: Bytes) -> StreamEvent {
        StreamEvent::Message { id: None, retry_ms: None, message }
    }

    /// Its message; empty if it has none.
    pub(super) fn message(&self) -> &[u8] {
        if let StreamEvent::Message { message, .. } = self { message } else { &[] }
    }

    /// The same, without a copy.
    pub(super) fn into_message(self) -> Bytes {
        if let StreamEvent::Message { message, .. } = self { message } else { Bytes::new() }
    }

    /// The event with another `message`, if it has one.
    pub(super) fn with_message(self, message: Bytes) -> StreamEvent {
        match self {
            StreamEvent::Message { id, retry_ms, .. } => StreamEvent::Message { id, retry_ms, message },
            other => other,
        }
    }

    /// Whether a client can resume its stream after it.
    pub(super) fn has_id(&self) -> bool {
        matches!(self, StreamEvent::Start(..) | StreamEvent::Message { id: Some(_), .. })
    }
}

/// Events of one request, or of a session.
pub struct Events {
    source: EventSource,
    /// Time for which the result may stay alone.
    soon: Duration,
    id: Option<Id>,
}

enum EventSource {
    Modern(PendingCall),
    /// A modern or forwarded call in a task of its own, so that it continues, ends in time and frees its slot
    /// whether or not its client reads.
    Running {
        output: Arc<OutputQueue>,
        _task: AbortOnDropHandle<()>,
    },
    Legacy(Unbroken),
    Session(LogReader),
    Listen(Box<Listening>),
    /// One event, and no more.
    Single(Box<StreamEvent>),
    Over,
}

/// A legacy call, which finishes even if the connection that waits for it closes. Its response is kept, as
/// some HTTP libraries send the request again by themselves.
struct Unbroken {
    call: Option<PendingCall>,
    session: Arc<Session>,
    request: Arc<Request>,
}

impl Drop for Unbroken {
    fn drop(&mut self) {
        let Some(mut call) = self.call.take() else { return };
        let session = self.session.clone();
        let stream = session.keep_response(self.request.id.clone(), self.request.fingerprint());
        self.session.spawn(async move {
            let response = LoggedEvent::Message(call.result().await.body);
            session.write(stream, response, true);
        });
    }
}

/// Reader of a session's stored events.
struct LogReader {
    reader: Reader,
    /// The first event is not sent yet.
    is_new: bool,
    /// The client has the pause before it reconnects.
    is_told: bool,
    /// Cancelled to send the client away; `None` for a stream that ends by itself.
    drain: Option<CancellationToken>,
}

impl Pipeline {
    /// Events of a call, in its session if there is one.
    pub(super) fn events(&self, call: PendingCall, session: Option<(Arc<Session>, Arc<Request>)>) -> Events {
        let http = &self.config.http;
        let (source, soon_ms) = match session {
            Some((session, request)) => {
                let unbroken = Unbroken { call: Some(call), session, request };
                (EventSource::Legacy(unbroken), http.sse_after_ms)
            }
            None => (EventSource::Modern(call), http.sse_keepalive_ms),
        };
        Events { source, soon: Duration::from_millis(soon_ms), id: None }
    }

    /// The response to a request that came before, on a connection that broke.
    pub(super) fn replay_response(reader: Reader) -> Events {
        let source = EventSource::Session(LogReader::new(reader, None));
        Events { source, soon: Duration::ZERO, id: None }
    }

    /// The session's own stream, or the rest of the one that broke off after the event `last_event_id`. If that
    /// rest is lost, its request gets an error.
    ///
    /// # Errors
    /// The session does not exist, or `last_event_id` is no event id.
    pub fn open_stream(
        &self,
        from: &RequestContext,
        last_event_id: Option<&str>,
    ) -> Result<Events, Rejected> {
        let session = match self.session(from) {
            Err(error) if !self.names_session(from) => return Err(error.into()),
            session => session.ok(),
        };
        let after = last_event_id.filter(|text| !text.is_empty()).map(|text| {
            text.parse::<WireEventId>()
                .map_err(|()| RpcError::invalid_request("Last-Event-ID is not an event id of this server"))
        });
        let after = after.transpose()?;
        let reader = session.and_then(|session| match &after {
            Some(after) if after.origin == session.origin() => session.read(Some(after.event)).ok(),
            Some(WireEventId { request: Some(_), .. }) => None,
            _ => session.read(None).ok(),
        });
        let Some(reader) = reader else {
            return Ok(after.and_then(Events::lost).unwrap_or_else(|| Events::retry(SSE_RETRY_MS)));
        };
        let drain = (reader.stream() == OWN_STREAM).then(|| self.stop.clone());
        Ok(Events {
            source: EventSource::Session(LogReader::new(reader, drain)),
            soon: Duration::ZERO,
            id: None,
        })
    }

    /// The messages of the session itself, for a connection that ends with it.
    ///
    /// # Errors
    /// The session does not exist.
    pub fn own_messages(
        &self,
        from: &RequestContext,
    ) -> Result<impl Stream<Item = Bytes> + Send + use<>, Rejected> {
        let reader =
            self.session(from)?.read(None).map_err(|gone| RpcError::invalid_request(gone.to_string()))?;
        Ok(stream::unfold(reader, async |mut reader| {
            loop {
                if let (_, LoggedEvent::Message(message)) = reader.next().await? {
                    return Some((message, reader));
                }
            }
        }))
    }

    /// Ends the session of a connection.
    ///
    /// # Errors
    /// The session does not exist.
    pub fn end_session(&self, from: &RequestContext) -> Result<(), Rejected> {
        self.end(&self.session(from)?);
        Ok(())
    }
}

/// The pause before a client opens its stream again at another node, in milliseconds.
pub(super) fn moved_retry_ms() -> u64 {
    MOVED_RETRY_MS.0 + clock::monotonic_us() % MOVED_RETRY_MS.1
}

impl From<Listening> for Events {
    fn from(listening: Listening) -> Events {
        Events { source: EventSource::Listen(Box::new(listening)), soon: Duration::ZERO, id: None }
    }
}

impl Events {
    /// The events that `fill` adds to `output`, in a task of its own.
    pub(super) fn queued<F>(output: Arc<OutputQueue>, fill: impl FnOnce(Ending) -> F) -> Events
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let _task = AbortOnDropHandle::new(tokio::spawn(fill(Ending(output.clone()))));
        Events { source: EventSource::Running { output, _task }, soon: Duration::ZERO, id: None }
    }

    /// A stream that ends at once, and tells its client when to open it again.
    pub(super) fn retry(retry_ms: u64) -> Events {
        Events::single(StreamEvent::Pause(retry_ms))
    }

    /// The rest of a stream that no node has any more, `after` this event; `None` unless it is that of a request.
    pub(super) fn lost(after: WireEventId) -> Option<Events> {
        let node = after.origin.node;
        let text = format!(
            "node {node}, which ran this request, has stopped or lost its response; the request may have run"
        );
        let error =
            RpcError::internal(text).with_data(&serde_json::json!({ "node": node, "mayHaveRun": true }));
        Some(Events::single(StreamEvent::plain(encode_error(&after.request?, &error))))
    }

    fn single(event: StreamEvent) -> Events {
        Events { source: EventSource::Single(Box::new(event)), soon: Duration::ZERO, id: None }
    }

    /// The request whose response ends a stream that its session stores.
    #[must_use]
    pub fn stored_request(&self) -> Option<Id> {
        let EventSource::Session(LogReader { reader, .. }) = &self.source else { return None };
        reader.request().cloned()
    }

    /// The call, unless its messages take another way.
    pub(super) fn call(&mut self) -> Option<&mut PendingCall> {
        match &mut self.source {
            EventSource::Modern(call) => Some(call),
            EventSource::Legacy(unbroken) => unbroken.call.as_mut(),
            EventSource::Running { .. }
            | EventSource::Session(_)
            | EventSource::Listen(_)
            | EventSource::Single(_)
            | EventSource::Over => None,
        }
    }

    /// The id by which the client can cancel the request, if that drops these events.
    #[must_use]
    pub fn id(&self) -> Option<&Id> {
        self.id.as_ref()
    }

    /// Lets the client cancel the request by `id`.
    pub(super) fn named(mut self, id: Option<Id>) -> Events {
        self.id = id;
        self
    }

    /// Whether they go on until the client or the node ends them.
    #[must_use]
    pub fn is_endless(&self) -> bool {
        match &self.source {
            EventSource::Listen(_) => true,
            EventSource::Session(log) => log.drain.is_some(),
            _ => false,
        }
    }

    /// The result, if it comes soon and before all other messages. Otherwise all follow from
    /// [`Events::next`], and a legacy client can resume them. Those of a modern call wait in `output`.
    pub async fn soon(&mut self, output: impl FnOnce() -> Arc<OutputQueue>) -> Option<EncodedResponse> {
        let is_legacy = matches!(self.source, EventSource::Legacy(_));
        let mut quiet = Deadline::after(self.soon);
        let call = self.call()?;
        let first = loop {
            tokio::select! {
                biased;
                item = call.next() => match item {
                    StreamItem::Done(outcome) => {
                        self.finish();
                        return Some(outcome);
                    }
                    // Only a legacy client can come back.
                    StreamItem::Message(Outbound::CloseStream { .. }) if !is_legacy => {}
                    StreamItem::Message(message) => break Some(message),
                },
                () = &mut quiet => break None,
            }
        };
        self.become_stream(first, output);
        None
    }

    /// The call has ended.
    fn finish(&mut self) {
        if let EventSource::Legacy(unbroken) = &mut self.source {
            unbroken.call = None;
        }
        self.source = EventSource::Over;
    }

    fn become_stream(&mut self, first: Option<Outbound>, output: impl FnOnce() -> Arc<OutputQueue>) {
        self.source = match std::mem::replace(&mut self.source, EventSource::Over) {
            EventSource::Modern(call) => Events::queued(output(), |output| run(call, first, output)).source,
            EventSource::Legacy(mut unbroken) => {
                let Some(call) = unbroken.call.take() else { return };
                let session = unbroken.session.clone();
                let reader = session.open_stream(unbroken.request.id.clone());
                session.spawn(record(call, first, session.clone(), reader.stream()));
                EventSource::Session(LogReader::new(reader, None))
            }
            other => other,
        };
    }

    /// Only the result, for a client without room for other messages. Server requests stay unanswered.
    pub async fn result(mut self) -> EncodedResponse {
        let Some(call) = self.call() else {
            // The stored response to a request that was sent before.
            let mut last = Bytes::new();
            while let Some(event) = self.next().await {
                if let StreamEvent::Message { message, .. } = event {
                    last = message;
                }
            }
            return EncodedResponse::of(last);
        };
        let outcome = call.result().await;
        self.finish();
        outcome
    }

    /// The next event; `None` at the end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<StreamEvent> {
        loop {
            let item = match &mut self.source {
                EventSource::Running { output, .. } => return poll_fn(|cx| output.poll_pop(cx)).await,
                EventSource::Single(event) => {
                    let event = std::mem::replace(&mut **event, StreamEvent::Pause(0));
                    self.finish();
                    return Some(event);
                }
                EventSource::Session(log) => return log.next().await,
                EventSource::Listen(listening) => return listening.next().await.map(StreamEvent::plain),
                _ => self.call()?.next().await,
            };
            if matches!(item, StreamItem::Done(_)) {
                self.finish();
            }
            if let Some(message) = spoken(item) {
                return Some(StreamEvent::plain(message));
            }
        }
    }
}

/// The part of an item for a client that cannot resume a stream.
fn spoken(item: StreamItem) -> Option<Bytes> {
    match item {
        StreamItem::Message(Outbound::Message(message)) => Some(message),
        StreamItem::Message(Outbound::CloseStream { .. }) => None,
        StreamItem::Done(outcome) => Some(outcome.body),
    }
}

/// Ends a queue, however the task of its call ends.
pub(super) struct Ending(Arc<OutputQueue>);

impl Ending {
    pub(super) fn push(&self, event: StreamEvent) {
        self.0.push(event);
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Moves the messages of a modern `call` to `output` until the call ends.
async fn run(mut call: PendingCall, first: Option<Outbound>, output: Ending) {
    let mut first = first.map(StreamItem::Message);
    loop {
        let item = match first.take() {
            Some(first) => first,
            None => call.next().await,
        };
        let is_over = matches!(item, StreamItem::Done(_));
        spoken(item).into_iter().for_each(|message| output.push(StreamEvent::plain(message)));
        if is_over {
            return;
        }
    }
}

/// Writes the output of a legacy `call` to its stream.
async fn record(mut call: PendingCall, mut first: Option<Outbound>, session: Arc<Session>, stream: u64) {
    loop {
        let step = match first.take() {
            Some(message) => StreamItem::Message(message),
            None => call.next().await,
        };
        match step {
            StreamItem::Message(Outbound::Message(message)) => {
                session.write(stream, LoggedEvent::Message(message), false);
            }
            StreamItem::Message(Outbound::CloseStream { retry_ms }) => {
                if is_primed(session.params().version) {
                    session.write(stream, LoggedEvent::CloseStream(retry_ms), false);
                }
            }
            StreamItem::Done(outcome) => {
                return session.write(stream, LoggedEvent::Message(outcome.body), true);
            }
        }
    }
}

impl LogReader {
    /// Clients of newer revisions first get an event from which they could resume. Older ones take an event
    /// without data for a broken message, so they get the pause with the first real one.
    fn new(reader: Reader, drain: Option<CancellationToken>) -> LogReader {
        let is_primed = is_primed(reader.session().params().version);
        LogReader { reader, is_new: is_primed, is_told: is_primed, drain }
    }

    fn wire_id(&self, event: EventId) -> SmolStr {
        let request = self.reader.request().cloned();
        WireEventId { origin: self.reader.session().origin(), event, request }.to_smolstr()
    }

    async fn next(&mut self) -> Option<StreamEvent> {
        if std::mem::take(&mut self.is_new) {
            return Some(StreamEvent::Start(self.wire_id(self.reader.start()), SSE_RETRY_MS));
        }
        let drained = async {
            match &self.drain {
                Some(drain) => drain.cancelled().await,
                None => std::future::pending().await,
            }
        };
        let next = tokio::select! {
            next = self.reader.next() => next,
            () = drained => None,
        };
        let Some(next) = next else {
            let has_moved = self.drain.take().is_some() && self.reader.session().has_moved();
            return has_moved.then(|| StreamEvent::Pause(moved_retry_ms()));
        };
        Some(match next {
            (id, LoggedEvent::Message(message)) => {
                let retry_ms = (!std::mem::replace(&mut self.is_told, true)).then_some(SSE_RETRY_MS);
                StreamEvent::Message { id: Some(self.wire_id(id)), retry_ms, message }
            }
            (_, LoggedEvent::CloseStream(0)) => StreamEvent::Pause(SSE_RETRY_MS),
            (_, LoggedEvent::CloseStream(retry_ms)) => StreamEvent::Pause(retry_ms),
        })
    }
}

fn is_primed(version: Version) -> bool {
    version.as_str() >= PRIMED_SINCE
}
