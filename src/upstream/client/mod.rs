//! MCP client of an upstream: one connection, with our own ids, and each response to its caller.
//!
//! The reader never waits for our clients: messages that a slow client does not take are dropped and counted,
//! so no other client is delayed. Unknown ids, repeated responses and invalid data are counted and change
//! nothing. A message without a request goes to the only client to which it can belong, or is dropped (see
//! [`request_table`]).

mod call;
mod elicitation_owners;
mod forwarder;
pub(super) mod handshake;
mod inbox;
mod input_turns;
mod numbers;
mod open_tasks;
mod pending_request;
pub(super) mod progress_tokens;
mod request_table;
mod shared_input;
mod unrequested;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::mcp::{
    Caller, Era, Id, Message, Method, Notification, RawJson, RawObject, Request, Response, RpcError,
    SessionHandle, code, parse_repaired,
};

use super::failure::{Failure, HttpRefusal, too_long};
use super::transport::{Connection, Incoming, IncomingStream, Transport};
use super::upstream_state::UpstreamState;

pub(super) use forwarder::{check_server_request, unanswered, wants};
pub(super) use request_table::RequestTable;

/// After the connection is over, how long a child's last output is still read (and dropped), so that it is
/// not stuck with it.
const DRAIN: Duration = Duration::from_secs(5);

/// Longest wait for the response to the question whether an upstream is there.
const PING_MAX: Duration = Duration::from_secs(5);

/// Receiver of notifications that concern no running request. Must not wait.
pub(super) trait NotificationSink: Send + Sync {
    /// One notification.
    fn on_notification(&self, notification: Notification);
    /// The upstream has lost the session, so it may have restarted with other lists.
    fn on_session_lost(&self);
    /// The only client whose session uses the connection, if there is only one.
    fn caller(&self) -> Option<&Caller> {
        None
    }
}

/// One connection to an upstream, and the requests that run there.
pub(super) struct McpClient {
    state: Arc<UpstreamState>,
    transport: Box<dyn Transport>,
    sink: Arc<dyn NotificationSink>,
    own_requests: Arc<RequestTable>,
    /// Set if the upstream cannot distinguish its sessions: the requests of all of them.
    all_requests: OnceLock<Arc<RequestTable>>,
    /// The ids of its requests to a URL begin above this.
    least_id: AtomicU64,
    closed: CancellationToken,
    close_reason: OnceLock<Arc<str>>,
    /// It has a legacy session, in which `ping` is possible.
    is_legacy: AtomicBool,
    /// It has answered `server/discover`.
    is_modern: AtomicBool,
    /// It has responded to a client, or reported that the session is lost, so it is alive.
    has_served: AtomicBool,
    /// Calls in a row without a response in time.
    late: AtomicU32,
    /// Messages that have arrived: a new one shows that the upstream is alive.
    heard: AtomicU64,
    suspected: Notify,
    /// Set when calls need not wait for the responses to what the upstream asks at its start.
    introduced: OnceCell<()>,
    /// Server requests of the upstream that have no response yet, or a moment ago.
    server_requests: TaskTracker,
    /// Server requests that came before the first call, to a client that only calls can ask.
    early: Mutex<Vec<Request>>,
}

impl McpClient {
    /// A client on a connection just opened; no handshake yet.
    pub(super) fn start(
        state: Arc<UpstreamState>,
        connection: Connection,
        sink: Arc<dyn NotificationSink>,
    ) -> Arc<McpClient> {
        let has_roots = sink.caller().is_some_and(|caller| caller.capabilities.has("roots"));
        let is_introduced = !has_roots || connection.transport.has_own_streams();
        let client = Arc::new(McpClient {
            state,
            transport: connection.transport,
            sink,
            own_requests: Arc::default(),
            all_requests: OnceLock::new(),
            least_id: AtomicU64::new(0),
            closed: CancellationToken::new(),
            close_reason: OnceLock::new(),
            is_legacy: AtomicBool::new(false),
            is_modern: AtomicBool::new(false),
            has_served: AtomicBool::new(false),
            late: AtomicU32::new(0),
            heard: AtomicU64::new(0),
            suspected: Notify::new(),
            introduced: OnceCell::new_with(is_introduced.then_some(())),
            server_requests: TaskTracker::new(),
            early: Mutex::default(),
        });
        // Ends with the connection, or when the client is dropped.
        tokio::spawn(read(Arc::downgrade(&client), client.closed.clone(), connection.incoming));
        client
    }

    /// Process id of the upstream, where it is a child.
    pub(super) fn pid(&self) -> Option<u32> {
        self.transport.pid()
    }

    /// See [`Transport::reopened`].
    pub(super) async fn reopened(&self) {
        self.transport.reopened().await;
    }

    /// See [`Transport::handle`].
    pub(super) fn handle(&self) -> Option<SessionHandle> {
        self.transport.handle()
    }

    /// Leaves its session to another node, if that can continue it.
    pub(super) fn leave(&self) {
        self.handle().inspect(|_| self.transport.leave());
    }

    fn requests(&self) -> &Arc<RequestTable> {
        self.all_requests.get().unwrap_or(&self.own_requests)
    }

    /// Cancelled when the connection is over.
    pub(super) fn closed(&self) -> &CancellationToken {
        &self.closed
    }

    /// Why it is over, if it is.
    pub(super) fn close_reason(&self) -> Option<Arc<str>> {
        self.close_reason.get().cloned()
    }

    /// Whether requests of `era` can be sent on it.
    pub(super) fn speaks(&self, era: Era) -> bool {
        match era {
            Era::Legacy => self.is_legacy.load(Ordering::Relaxed),
            Era::Modern => self.is_modern.load(Ordering::Relaxed),
        }
    }

    /// Whether it was there for clients, so that its next start is worth waiting for.
    pub(super) fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Relaxed)
    }

    /// Records the result of a call. One that cannot reach the upstream, or several in a row without a
    /// response, make it suspect.
    fn note_outcome<T>(&self, outcome: &Result<T, Failure>) {
        let is_suspect = match outcome {
            Ok(_) | Err(Failure::Refused(_)) => {
                self.has_served.store(true, Ordering::Relaxed);
                self.late.store(0, Ordering::Relaxed);
                false
            }
            Err(Failure::Late(_)) => {
                self.late.fetch_add(1, Ordering::Relaxed) + 1 >= self.state.options.late_calls_max
            }
            Err(Failure::Unreachable { was_sent, .. }) => !was_sent,
            Err(_) => false,
        };
        if is_suspect {
            self.late.store(0, Ordering::Relaxed);
            self.suspected.notify_one();
            if self.transport.has_own_streams() {
                // All connections lead to one server.
                self.state.suspected.notify_one();
            }
        }
    }

    /// Closes it, because the upstream has lost the session.
    fn lose_session(&self) {
        self.close(&Failure::SessionForgotten.to_string());
        self.sink.on_session_lost();
    }

    /// Closes it if `failure` was the upstream's way to say that it has lost the session. The request may have run.
    async fn check_session(&self, era: Era, failure: &Failure) {
        if era == Era::Legacy && failure.may_be_loss_of_session() && self.transport.has_lost_session().await {
            self.has_served.store(true, Ordering::Relaxed);
            self.lose_session();
        }
    }

    /// Resolves when calls make it doubtful that the upstream still responds.
    pub(super) async fn suspected(&self) {
        self.suspected.notified().await;
    }

    /// Sends a request that every server can serve at once.
    ///
    /// # Errors
    /// It does not respond.
    pub(super) async fn check(self: &Arc<Self>) -> Result<(), Failure> {
        let (era, method) = if self.speaks(Era::Legacy) {
            (Era::Legacy, Method::Ping)
        } else {
            (Era::Modern, Method::Discover)
        };
        let within = PING_MAX.min(Duration::from_millis(self.state.options.upstream.timeout_ms));
        let heard = self.heard().load(Ordering::Relaxed);
        match self.ask(era, method, RawObject::new(), within).await {
            // It may do one thing at a time, and report on another one.
            Err(Failure::Late(_)) if self.heard().load(Ordering::Relaxed) != heard => Ok(()),
            Err(failure) if failure.meaning().is_outage => Err(failure),
            _ => Ok(()),
        }
    }

    /// Whether all messages of the upstream arrive on one stream, which can fall silent.
    pub(super) fn has_one_stream(&self) -> bool {
        !self.transport.has_own_streams()
    }

    /// Whether the upstream works on a task that a client created.
    pub(super) fn is_at_work(&self) -> bool {
        self.requests().is_at_work()
    }

    /// Accepts no more requests; those that can no longer be answered get `reason`.
    pub(super) fn close(&self, reason: &str) {
        let _ = self.close_reason.set(reason.into());
        self.closed.cancel();
        if self.transport.has_own_streams() {
            return;
        }
        for waiter in self.own_requests.close(reason) {
            let _ = waiter.send(Err(Failure::Closed(reason.into())));
        }
    }

    /// Closes it and ends the connection in bounded time. Returns all that is known of its end.
    pub(super) async fn end(&self, reason: &str) -> Failure {
        self.close(reason);
        self.transport.close(self.close_reason().unwrap_or_else(|| reason.into())).await
    }

    /// Passes a client's notification on without waiting.
    pub(super) fn notify(&self, notification: &Notification) {
        let params = (!notification.params.is_empty()).then(|| notification.params.to_raw());
        let message = crate::mcp::encode_notification(&notification.method, params.as_ref());
        if !self.transport.notify(call::charged(notification.charge.as_deref(), message)) {
            self.state.counts.dropped.add(1);
        }
    }

    /// Handles a message that arrived outside of a request's own stream.
    fn take(self: &Arc<Self>, incoming: Incoming) {
        match incoming {
            Incoming::Message(bytes) => {
                for bytes in numbers::batch(bytes) {
                    match self.read(&bytes) {
                        Ok(message) => self.take_message(message),
                        Err((id, error)) => {
                            let reason = format!("cannot read its response: {}", error.message);
                            self.skip(id.or_else(|| numbers::head_id(&bytes)), reason);
                        }
                    }
                }
            }
            Incoming::TooLong(head) => self.skip(numbers::head_id(&head), self.too_long()),
            Incoming::Sent | Incoming::Pause { .. } => {}
        }
    }

    /// Messages from the server behind this connection: all connections to a URL lead to one.
    fn heard(&self) -> &AtomicU64 {
        if self.transport.has_own_streams() { &self.state.heard } else { &self.heard }
    }

    /// One message of the upstream; an error is without secrets.
    fn read(&self, bytes: &Bytes) -> Result<Message, (Option<Id>, RpcError)> {
        self.heard().fetch_add(1, Ordering::Relaxed);
        let mut message = parse_repaired(bytes, |note| self.state.note_once(note))?;
        self.state.secrets.redact_message(&mut message);
        Ok(message)
    }

    /// Counts invalid data; if it was the response to `id`, that request fails for this reason.
    fn skip(&self, id: Option<Id>, reason: String) {
        self.state.invalid(&reason);
        self.settle(id, || Err(Failure::invalid(reason)));
    }

    fn too_long(&self) -> String {
        too_long(self.state.options.gateway.message_bytes_max)
    }

    /// Handles a message that belongs to no request that waits on the same stream.
    fn take_message(self: &Arc<Self>, message: Message) {
        match message {
            Message::Response(response) => self.take_response(response),
            Message::Request(request) => self.take_request(request),
            Message::Notification(notification) => self.take_notification(notification),
        }
    }

    fn take_response(&self, response: Response) {
        if self.transport.has_own_streams() {
            // A response counts on the stream of its request alone.
            self.transport.on_foreign_response();
            self.state.counts.unexpected.add(1);
            return;
        }
        if let (Some(id), Ok(result)) = (response.id.as_ref().and_then(numbers::number), &response.outcome) {
            self.requests().responded(id, result);
        }
        let outcome = response.outcome.map_err(|error| Failure::Refused(error_of(&error)));
        // A request that the upstream could not read, so it is the only one that runs.
        let is_unread = matches!(&outcome, Err(Failure::Refused(error))
            if [code::PARSE, code::INVALID_REQUEST].contains(&error.code));
        let id = response.id.or_else(|| self.requests().only().filter(|_| is_unread));
        if !self.settle(id, || outcome) {
            self.state.counts.unexpected.add(1);
        }
    }

    /// Passes the result of `id` to its caller; false if there is none.
    fn settle(&self, id: Option<Id>, outcome: impl FnOnce() -> request_table::Outcome) -> bool {
        let Some(id) = id.and_then(|id| numbers::number(&id)) else { return false };
        let Some((waiter, owner)) = self.requests().take(id) else { return false };
        let outcome = outcome();
        if let Err(Failure::Refused(error)) = &outcome {
            self.requests().elicitations.refused(error, &owner);
        }
        let _ = waiter.send(outcome);
        true
    }
}

impl Drop for McpClient {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// Reads until the connection is over. Holds the client only while it takes a message.
async fn read(client: Weak<McpClient>, closed: CancellationToken, mut incoming: IncomingStream) {
    while let Some(next) = closed.run_until_cancelled(incoming.next()).await {
        let Some(client) = client.upgrade() else { return };
        match next {
            Some(Ok(next)) => client.take(next),
            Some(Err(Failure::SessionForgotten)) => return client.lose_session(),
            Some(Err(failure)) => return client.close(&failure.to_string()),
            None => return client.close("the connection ended"),
        }
    }
    if client.upgrade().is_some_and(|client| !client.transport.has_own_streams()) {
        let rest = async { while let Some(Ok(_)) = incoming.next().await {} };
        let _ = tokio::time::timeout(DRAIN, rest).await;
    }
}

/// Reads a JSON-RPC error object of an upstream as the error that the client gets.
pub(super) fn error_of(error: &RawJson) -> RpcError {
    let Ok(members) = error.to_object() else {
        return RpcError::internal("the upstream sent an error that is not an object");
    };
    let code = members.read::<i64>("code").ok().flatten().unwrap_or(code::INTERNAL);
    let message = members.text("message").unwrap_or("no reason given".into()).into_owned();
    RpcError { code, message, data: members.get("data").map(ToOwned::to_owned), status: 200 }
}

/// The failure behind a refusal: its JSON-RPC error, if the body has one. The modern protocol gives 400 and
/// 404 a meaning; they are kept.
fn refusal(era: Era, refused: HttpRefusal) -> Failure {
    let status = refused.status;
    match parse_repaired(&refused.body, |_| {}) {
        Ok(Message::Response(Response { outcome: Err(error), .. })) if !refused.is_about_credentials() => {
            let keeps = era == Era::Modern && matches!(status.as_u16(), 400 | 404);
            let error = error_of(&error);
            Failure::Refused(if keeps { error.with_status(status.as_u16()) } else { error })
        }
        _ => Failure::Status(refused),
    }
}
