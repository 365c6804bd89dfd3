//! A conversation on a connection that stays open: messages come in one after the other, and responses go out
//! as they are ready. The transports add the framing, see [`Link`].
//!
//! Reading, the calls and writing never wait for each other. A limit delays or refuses requests only; all
//! other messages are served at once. A legacy session belongs to the connection and ends with it.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll, Stream, StreamExt as _};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::link::{Link, Received};
use super::{HttpService, response};
use crate::access::{Authenticated, Key};
use crate::auth::{Client, ClientKey, Principal};
use crate::mcp::refusal::Refusal;
use crate::mcp::{Id, one_line};
use crate::memory::Charge;
use crate::net::{self, Admitted, Serving, Socket};
use crate::pipeline::{
    Connection, Events, Header, OutputQueue, Pipeline, Rejected, Reply, RequestContext, StreamEvent,
    Transport, until_written,
};

/// Requests that may wait until others have ended. Further ones are refused.
const WAITING_MAX: usize = 1_000;
/// Bytes that a waiting request takes beside its text and its id.
const WAITING_BYTES: usize = 256;
/// Unread output above which new requests wait, in bytes.
const BACKLOG_BYTES: usize = 1024 * 1024;
/// Delayed refusals for a rate above which a client floods. Its next message is read when one is sent.
const DELAYED_MAX: usize = 100;
/// Messages that are written in one turn, before the connection is read again.
const TURN_MESSAGES: usize = 32;
/// A message above this size takes a turn of its own.
const LARGE_BYTES: usize = 4096;

/// One client's messages and their responses.
pub(super) struct Conversation {
    pipeline: Arc<Pipeline>,
    connection: Admitted,
    context: RequestContext,
    calls_max: usize,
    /// Messages of the session itself. While it lasts the connection is in use.
    own: Option<(BoxStream<'static, Bytes>, Serving)>,
    /// Calls, which are always polled; `None` without any.
    calls: Option<SelectAll<BoxStream<'static, Output>>>,
    /// Listening streams. They keep their changes themselves, so they are polled only when all is sent.
    streams: Option<SelectAll<BoxStream<'static, Output>>>,
    /// Running ones, by their [`Kind`].
    counts: [usize; 3],
    /// Calls and streams that the client may cancel.
    cancellable: HashMap<Id, (AbortHandle, Kind)>,
    waiting: VecDeque<Waiting>,
    /// Messages that wait to be written; `None` without any.
    output: Option<Arc<OutputQueue>>,
    credential: Credential,
}

/// State of the client's credential.
enum Credential {
    /// The first message has it, if there is one.
    Awaited,
    /// Nothing to watch.
    Accepted,
    /// Resolves when the key ends.
    Key(Pin<Box<WaitForCancellationFutureOwned>>),
    /// No further message is read.
    Refused,
}

/// Something that runs on a connection.
#[derive(Clone, Copy)]
enum Kind {
    Call,
    Stream,
    Refusal,
}

/// Output of something that runs.
enum Output {
    Message(Bytes),
    /// There is no more.
    Ended(Option<Id>, Kind),
}

/// A request that waits until it may run.
struct Waiting {
    id: Id,
    frame: Bytes,
    _charge: Charge,
}

/// Why [`Conversation::serve`] returns. All is sent by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    /// Nothing happens for now; calls may run.
    Idle,
    /// The client sends no more, and has all responses.
    Ended,
    /// The connection is to close, see [`net::Activity::leaves`].
    Leaves(bool),
}

/// The next step of [`Conversation::serve`].
enum Step {
    Arrived(Bytes),
    /// A request that has waited may run.
    Released(Bytes),
    Pause(Pause),
}

impl Conversation {
    /// With `client`, over `transport`.
    pub(super) fn new(
        service: &HttpService,
        transport: Transport,
        client: Client,
        connection: Admitted,
    ) -> Box<Conversation> {
        let context =
            RequestContext { transport, client, session_id: None, takes_stream: true, headers: Vec::new() };
        Box::new(Conversation {
            pipeline: service.pipeline.clone(),
            connection,
            context,
            calls_max: service.config.limits.requests_in_flight as usize,
            own: None,
            calls: None,
            streams: None,
            counts: [0; 3],
            cancellable: HashMap::new(),
            waiting: VecDeque::new(),
            output: None,
            credential: if transport == Transport::Tcp { Credential::Awaited } else { Credential::Accepted },
        })
    }

    /// Gives its requests the `headers` of the request that has opened the connection.
    pub(super) fn with_headers(mut self: Box<Self>, headers: Vec<Header>) -> Box<Conversation> {
        self.context.headers = headers;
        self
    }

    /// Lets it end with `key`.
    pub(super) fn until_ended(mut self: Box<Self>, key: Option<&Key>) -> Box<Conversation> {
        self.watch(key);
        self
    }

    fn watch(&mut self, key: Option<&Key>) {
        self.credential = key.map_or(Credential::Accepted, |key| Credential::Key(Box::pin(key.ended())));
    }

    /// The client to which its memory is charged.
    pub(super) fn client(&self) -> ClientKey {
        self.context.client.key()
    }

    /// Checks the credential in the first message, `frame`. Returns any message that is to be served.
    fn authenticate(&mut self, frame: Bytes) -> Option<Bytes> {
        if !matches!(self.credential, Credential::Awaited) {
            return Some(frame);
        }
        match self.pipeline.authenticate_by_message(&frame) {
            Ok(Authenticated { principal, key }) => {
                self.context.client.principal = principal;
                self.watch(key.as_deref());
                Some(frame)
            }
            Err(rejected) => {
                self.credential = Credential::Refused;
                self.refuse(rejected);
                None
            }
        }
    }

    /// Whether the credential is refused. When its key ends, all that runs ends too, and the client is told.
    fn poll_refused(&mut self, cx: &mut Context<'_>) -> bool {
        if let Credential::Key(ended) = &mut self.credential
            && ended.poll_unpin(cx).is_ready()
        {
            (self.own, self.calls, self.streams, self.output) = (None, None, None, None);
            self.waiting.clear();
            self.credential = Credential::Refused;
            self.queue(Rejected::from(Key::refusal()).outcome().body);
        }
        matches!(self.credential, Credential::Refused)
    }

    /// Serves what arrives on `link` until there is nothing left to do for now. `leaves` resolves when the
    /// connection is to close, and `closing` says whether it has.
    ///
    /// # Errors
    /// Those of the link.
    pub(super) async fn serve<L: Link>(
        &mut self,
        link: &mut L,
        mut leaves: Pin<&mut impl Future<Output = bool>>,
        mut closing: Option<Pause>,
    ) -> Result<Pause, L::Error> {
        loop {
            let step = poll_fn(|cx| {
                // What has arrived by now is served.
                let step = self.poll_step(cx, link, &mut closing);
                if step.is_pending()
                    && closing.is_none()
                    && let Poll::Ready(is_idle) = leaves.as_mut().poll(cx)
                {
                    closing = Some(Pause::Leaves(is_idle));
                    return self.poll_step(cx, link, &mut closing);
                }
                step
            });
            let (frame, is_new) = match step.await? {
                Step::Arrived(frame) => (frame, true),
                Step::Released(frame) => (frame, false),
                Step::Pause(pause) => return Ok(pause),
            };
            let Some(frame) = self.authenticate(frame) else { continue };
            let is_large = frame.len() > LARGE_BYTES;
            let frame = match closing {
                Some(Pause::Leaves(_)) if self.calls.is_some() => self.refuse_new(frame),
                _ if is_new => self.delay(frame),
                _ => Some(frame),
            };
            if let Some(frame) = frame {
                self.take(frame).await;
            }
            // Otherwise a client with many messages keeps the others waiting.
            if is_large { tokio::task::yield_now().await } else { tokio::task::consume_budget().await }
        }
    }

    fn poll_step<L: Link>(
        &mut self,
        cx: &mut Context<'_>,
        link: &mut L,
        closing: &mut Option<Pause>,
    ) -> Poll<Result<Step, L::Error>> {
        let is_refused = self.poll_refused(cx);
        let is_sent = self.poll_write(cx, link)?.is_ready();
        if is_refused {
            let is_over = is_sent && self.calls.is_none();
            return if is_over { Poll::Ready(Ok(Step::Pause(Pause::Ended))) } else { Poll::Pending };
        }
        if (!self.is_full() || matches!(closing, Some(Pause::Leaves(_))))
            && let Some(waiting) = self.waiting.pop_front()
        {
            return Poll::Ready(Ok(Step::Released(waiting.frame)));
        }
        if self.count(Kind::Refusal) >= DELAYED_MAX {
            return Poll::Pending;
        }
        match link.poll_receive(cx)? {
            Poll::Ready(Received::Message(frame)) => return Poll::Ready(Ok(Step::Arrived(frame))),
            Poll::Ready(Received::Error(error)) => {
                self.queue(error);
                return self.poll_step(cx, link, closing);
            }
            Poll::Ready(Received::End(error)) => {
                error.into_iter().for_each(|error| self.queue(error));
                closing.get_or_insert(Pause::Ended);
                return self.poll_step(cx, link, closing);
            }
            Poll::Pending => {}
        }
        let pause = match *closing {
            Some(pause) => self.calls.is_none().then_some(pause),
            None => link.is_idle().then_some(Pause::Idle),
        };
        // Reading may have begun a write, such as a pong.
        match pause.filter(|_| is_sent) {
            Some(pause) => link.poll_sent(cx).map_ok(|()| Step::Pause(pause)),
            None => Poll::Pending,
        }
    }

    /// Runs the calls, and writes as much as the client takes. Ready when all is sent.
    fn poll_write<L: Link>(&mut self, cx: &mut Context<'_>, link: &mut L) -> Poll<Result<(), L::Error>> {
        for _ in 0..TURN_MESSAGES {
            let (fresh, is_sent) = (self.poll_calls(cx), link.poll_sent(cx)?.is_ready());
            let next = match fresh {
                Some(message) if is_sent && self.output.is_none() => Some(message),
                Some(message) => {
                    self.queue(message);
                    if !is_sent {
                        continue;
                    }
                    self.pop()
                }
                None if is_sent => self.pop().or_else(|| self.poll_streams(cx)),
                None => return Poll::Pending,
            };
            let Some(message) = next else { return Poll::Ready(Ok(())) };
            let (budget, client) = (&self.pipeline.memory().responses, self.context.client.key());
            link.start_send(until_written(budget, client, &self.connection.activity, one_line(message)));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_calls(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        self.poll_running(cx, |conversation| &mut conversation.calls)
    }

    fn poll_streams(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        match self.own.as_mut().map(|(own, _)| own.poll_next_unpin(cx)) {
            Some(Poll::Ready(Some(message))) => return Some(message),
            Some(Poll::Ready(None)) => self.own = None,
            Some(Poll::Pending) | None => {}
        }
        self.poll_running(cx, |conversation| &mut conversation.streams)
    }

    /// The next message of the calls or the streams, if there is one.
    fn poll_running(
        &mut self,
        cx: &mut Context<'_>,
        running: fn(&mut Conversation) -> &mut Option<SelectAll<BoxStream<'static, Output>>>,
    ) -> Option<Bytes> {
        loop {
            match running(self).as_mut()?.poll_next_unpin(cx) {
                Poll::Ready(Some(Output::Message(message))) => return Some(message),
                Poll::Ready(Some(Output::Ended(id, kind))) => {
                    self.counts[kind as usize] -= 1;
                    id.and_then(|id| self.cancellable.remove(&id));
                }
                Poll::Ready(None) => *running(self) = None,
                Poll::Pending => return None,
            }
        }
    }

    fn queue(&mut self, message: Bytes) {
        let new = || self.pipeline.output(self.context.client.key(), Some(&self.connection.activity));
        self.output.get_or_insert_with(new).push(StreamEvent::plain(message));
    }

    fn pop(&mut self) -> Option<Bytes> {
        let message = self.output.as_ref()?.pop();
        self.output.take_if(|output| output.bytes() == 0);
        message
    }

    fn count(&self, kind: Kind) -> usize {
        self.counts[kind as usize]
    }

    /// Whether a new request must wait: the client has so many calls, or so much unread output.
    fn is_full(&self) -> bool {
        self.count(Kind::Call) >= self.calls_max
            || self.output.as_ref().is_some_and(|it| it.bytes() > BACKLOG_BYTES)
    }

    /// Lets a request wait if it may not run yet. Returns any other message.
    fn delay(&mut self, frame: Bytes) -> Option<Bytes> {
        if !self.is_full() && self.waiting.is_empty() {
            return Some(frame);
        }
        let Some(id) = Pipeline::may_wait(&frame) else { return Some(frame) };
        let bytes = frame.len() + id.as_json().len() + WAITING_BYTES;
        let charge = match self.waiting.len() < WAITING_MAX {
            true => self
                .pipeline
                .memory()
                .requests
                .reserve(self.context.client.key(), bytes)
                .ok_or(Refusal::ClientMemoryFull),
            false => Err(Refusal::RequestsFull),
        };
        match charge {
            Ok(_charge) => self.waiting.push_back(Waiting { id, frame, _charge }),
            Err(refusal) => self.refuse(Rejected::of(&id, refusal.into())),
        }
        None
    }

    /// Refuses new work on a connection that waits for its last calls. Returns a message that running calls may wait for.
    fn refuse_new(&mut self, frame: Bytes) -> Option<Bytes> {
        if Pipeline::is_awaited(&frame) {
            return Some(frame);
        }
        self.refuse(Pipeline::stopping_refusal(frame)?);
        None
    }

    fn refuse(&mut self, rejected: Rejected) {
        let reply = self.pipeline.refuse_on_connection(&self.context.client, rejected);
        self.begin(reply, self.connection.activity.begin());
    }

    /// Begins to serve a message.
    async fn take(&mut self, frame: Bytes) {
        let serving = self.connection.activity.begin();
        let is_running =
            |id: &Id| self.cancellable.contains_key(id) || self.waiting.iter().any(|it| it.id == *id);
        let (admitted, streams) = (Some(&self.connection), self.count(Kind::Stream));
        let connection = Connection { admitted, is_running: Some(&is_running), streams };
        let reply = self.pipeline.receive(frame, &self.context, connection).await;
        self.begin(reply, serving);
    }

    fn begin(&mut self, reply: Reply, serving: Serving) {
        match reply {
            Reply::Opened(outcome, session) => {
                self.context.session_id = Some(session.id().to_string());
                if let Ok(own) = self.pipeline.own_messages(&self.context) {
                    self.own = Some((own.boxed(), serving));
                }
                self.queue(outcome.body);
            }
            Reply::Events(events) => {
                let kind = if events.is_endless() { Kind::Stream } else { Kind::Call };
                self.run(events.id().cloned(), kind, messages_of(events, serving));
            }
            // A batch begins before the next message is read, which may cancel a part of it.
            Reply::Later(id, mut reply) => match (&mut reply).now_or_never() {
                Some(reply) => self.begin(reply, serving),
                None => self.run(id, Kind::Call, later(reply, serving)),
            },
            Reply::Delayed(refusal) => self.run(None, Kind::Refusal, later(refusal, serving)),
            Reply::Cancelled(id) => {
                self.waiting.retain(|waiting| waiting.id != id);
                self.cancel(&id);
            }
            reply => ready(reply).into_iter().for_each(|message| self.queue(message)),
        }
    }

    fn cancel(&mut self, id: &Id) {
        if let Some((running, kind)) = self.cancellable.remove(id) {
            running.abort();
            self.counts[kind as usize] -= 1;
        }
    }

    /// Sends the `messages` of a call or stream, which the client can cancel by `id`.
    fn run(&mut self, id: Option<Id>, kind: Kind, messages: impl Stream<Item = Bytes> + Send + 'static) {
        // Of two with the same id, only the first can be cancelled.
        let id = id.filter(|id| !self.cancellable.contains_key(id));
        let ended = Output::Ended(id.clone(), kind);
        let all = messages.map(Output::Message).chain(stream::iter([ended]));
        self.counts[kind as usize] += 1;
        let running = if matches!(kind, Kind::Stream) { &mut self.streams } else { &mut self.calls };
        running.get_or_insert_default().push(match id {
            Some(id) => {
                let (all, handle) = stream::abortable(all);
                self.cancellable.insert(id, (handle, kind));
                all.boxed()
            }
            None => all.boxed(),
        });
    }

    /// Whether the client has a principal, a session, a call or a stream, so that its state must be kept while
    /// it is idle.
    pub(super) fn is_needed(&self) -> bool {
        self.context.client.principal != Principal::ANONYMOUS
            || self.context.session_id.is_some()
            || self.calls.is_some()
            || self.streams.is_some()
    }

    /// Runs the calls of an idle connection. Ready when there is something to write or to begin.
    pub(super) fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.poll_refused(cx) {
            return Poll::Ready(());
        }
        match self.poll_calls(cx).or_else(|| self.poll_streams(cx)) {
            Some(message) => {
                self.queue(message);
                Poll::Ready(())
            }
            None if self.waiting.is_empty() => {
                self.waiting = VecDeque::new();
                Poll::Pending
            }
            None if self.is_full() => Poll::Pending,
            None => Poll::Ready(()),
        }
    }
}

/// The message of a reply that is complete.
fn ready(reply: Reply) -> Option<Bytes> {
    match reply {
        Reply::Response(outcome) => Some(outcome.body),
        Reply::List(parts) => Some(parts.concat().into()),
        Reply::Batch(responses) => Some(response::array(responses)),
        _ => None,
    }
}

/// The messages of `events`; the connection is in use until they end.
fn messages_of(events: Events, serving: Serving) -> impl Stream<Item = Bytes> {
    stream::unfold((events, serving), |(mut events, serving)| async move {
        loop {
            // A connection that breaks is not resumed, so nothing else matters.
            if let StreamEvent::Message { message, .. } = events.next().await? {
                return Some((message, (events, serving)));
            }
        }
    })
}

/// The messages of a `reply` that has to wait.
fn later(reply: BoxFuture<'static, Reply>, serving: Serving) -> impl Stream<Item = Bytes> {
    let messages = reply.map(|reply| match reply {
        Reply::Events(events) => messages_of(events, serving).boxed(),
        reply => stream::iter(ready(reply)).boxed(),
    });
    messages.flatten_stream()
}

/// Waits while nothing happens on a connection; `open` is its conversation, if it has one. Returns whether it
/// is to close. Each idle client has such a future, so it is small.
pub(super) fn idle(
    open: &mut Option<Box<Conversation>>,
    socket: &mut Socket<net::Stream>,
    mut leaves: Pin<&mut impl Future<Output = bool>>,
) -> impl Future<Output = io::Result<Option<Pause>>> {
    poll_fn(move |cx| {
        if open.as_mut().is_some_and(|open| open.poll_idle(cx).is_ready()) {
            return Poll::Ready(Ok(None));
        }
        match socket.poll_readable(cx) {
            Poll::Ready(arrived) => Poll::Ready(arrived.map(|()| None)),
            Poll::Pending => leaves.as_mut().poll(cx).map(|is_idle| Ok(Some(Pause::Leaves(is_idle)))),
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
