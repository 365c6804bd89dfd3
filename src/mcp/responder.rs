//! The channel to the client while one request runs: messages that precede its result, and server requests to
//! the client.
//!
//! Bounded: `send` waits until the task of the call has taken earlier messages. That task never waits for the
//! client.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use smol_str::SmolStr;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Id, Method, RawJson, Response, encode_notification, encode_request};
use crate::util::queue;
use crate::util::queue::{QueueReceiver, QueueSender};

/// Messages that may wait in one responder before the sender has to. They are not charged yet, so they are few.
const RESPONDER_MESSAGES_MAX: usize = 2;
/// Most open server requests to one client.
pub const SERVER_REQUESTS_MAX: usize = 64;

/// Keeps something for a client at a provider, such as a subscription, until it is dropped.
pub type Held = Box<dyn std::any::Any + Send + Sync>;

/// Item that travels through a responder.
#[derive(Clone, Debug)]
pub enum Outbound {
    /// One JSON-RPC message, encoded.
    Message(Bytes),
    /// Legacy SSE: close the stream now; the client reconnects after `retry_ms` with its last event id.
    CloseStream {
        /// Backoff before the client reconnects, in milliseconds.
        retry_ms: u64,
    },
}

/// The client has disconnected, or its stream is closed for good.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the client has disconnected")]
pub struct Disconnected;

/// Why a server request to the client has no response.
#[derive(Debug, thiserror::Error)]
pub enum ServerRequestError {
    /// This client accepts no requests (modern era, or no connection to it).
    #[error("this client accepts no requests from the server")]
    Unsupported,
    /// Too many server requests are open.
    #[error("{SERVER_REQUESTS_MAX} requests to the client are open already")]
    TooMany,
    /// The client disconnected, or the request was cancelled.
    #[error("the client has disconnected")]
    Disconnected,
    /// It responded with a JSON-RPC error, raw.
    #[error("the client responded with an error: {0}")]
    Refused(RawJson),
}

/// The channel to the client for one request.
#[derive(Clone)]
pub struct Responder {
    frames: QueueSender<Outbound>,
    server_requests: Option<Arc<ServerRequests>>,
    shared: Arc<SharedState>,
    cancelled: CancellationToken,
}

/// Open server requests of a request to its client, and whether its messages are read.
#[derive(Default)]
struct RequestState {
    /// Its server requests that are open.
    open: usize,
    /// The client does not read the messages, so there will be no response.
    is_unheard: bool,
    /// Progress that it has reported.
    progress: u64,
    /// Kept for the client beyond the request.
    held: Option<Held>,
}

#[derive(Default)]
struct SharedState {
    state: Mutex<RequestState>,
    changed: Notify,
}

impl SharedState {
    fn change(&self, change: impl FnOnce(&mut RequestState)) {
        change(&mut self.state.lock());
        self.changed.notify_waiters();
    }

    async fn wait_for(&self, holds: fn(&RequestState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }
}

/// Counts as one open server request of a request.
struct AwaitedInput(Arc<SharedState>);

impl AwaitedInput {
    fn new(shared: Arc<SharedState>) -> AwaitedInput {
        shared.change(|shared| shared.open += 1);
        AwaitedInput(shared)
    }
}

impl Drop for AwaitedInput {
    fn drop(&mut self) {
        self.0.change(|shared| shared.open -= 1);
    }
}

/// Receiving end of a responder.
pub struct Outbox {
    receiver: QueueReceiver<Outbound>,
    shared: Arc<SharedState>,
}

impl Outbox {
    /// The next message; `None` when no more can arrive. Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<Outbound> {
        self.receiver.recv().await
    }

    /// The next message, if one is waiting.
    pub fn try_recv(&mut self) -> Option<Outbound> {
        self.receiver.try_recv()
    }

    /// Drops all messages, so that the request continues without its client; its server requests end
    /// unanswered. Returns when no more messages can arrive.
    pub async fn swallow(&mut self) {
        self.shared.change(|shared| shared.is_unheard = true);
        while self.receiver.recv().await.is_some() {}
    }
}

impl Responder {
    /// A responder and the receiver of its messages. `server_requests`: the open server requests of the
    /// legacy session; `None` if the client cannot be asked.
    #[must_use]
    pub fn new(
        server_requests: Option<Arc<ServerRequests>>,
        cancelled: CancellationToken,
    ) -> (Responder, Outbox) {
        let (frames, receiver) = queue::bounded(RESPONDER_MESSAGES_MAX);
        let shared = Arc::<SharedState>::default();
        (
            Responder { frames, server_requests, shared: shared.clone(), cancelled },
            Outbox { receiver, shared },
        )
    }

    /// Whether this request waits for the client's response to a server request; that time is the client's.
    #[must_use]
    pub fn awaits_input(&self) -> bool {
        self.shared.state.lock().open > 0
    }

    /// Lets this request wait for the client until the returned value is dropped, like an open server request.
    #[must_use]
    pub fn await_input(&self) -> impl Send + use<> {
        AwaitedInput::new(self.shared.clone())
    }

    /// Number of progress reports of this request.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.shared.state.lock().progress
    }

    /// Keeps `held` for the client after this request.
    pub fn hold(&self, held: Held) {
        self.shared.state.lock().held = Some(held);
    }

    /// Takes over what the provider keeps for the client.
    #[must_use]
    pub fn take_held(&self) -> Option<Held> {
        self.shared.state.lock().held.take()
    }

    /// Waits until no server request of this request is open.
    pub async fn input_received(&self) {
        self.shared.wait_for(|shared| shared.open == 0).await;
    }

    /// Sends one encoded message; waits while the link is full.
    ///
    /// # Errors
    /// [`Disconnected`] when the client no longer reads.
    pub async fn send(&self, message: Bytes) -> Result<(), Disconnected> {
        self.frames.send(Outbound::Message(message)).await.then_some(()).ok_or(Disconnected)
    }

    /// Sends a notification.
    ///
    /// # Errors
    /// [`Disconnected`] when the client no longer reads.
    pub async fn notify(&self, method: &str, params: &RawJson) -> Result<(), Disconnected> {
        if *method == *Method::Progress {
            self.shared.state.lock().progress += 1;
        }
        self.send(encode_notification(method, Some(params))).await
    }

    /// Closes the client's current SSE stream (legacy); later messages are kept until it reconnects.
    ///
    /// # Errors
    /// [`Disconnected`] if there is no stream.
    pub async fn hang_up(&self, retry_ms: u64) -> Result<(), Disconnected> {
        self.frames.send(Outbound::CloseStream { retry_ms }).await.then_some(()).ok_or(Disconnected)
    }

    /// Cancelled when the client cancelled the request or disconnected for good.
    #[must_use]
    pub fn cancelled(&self) -> &CancellationToken {
        &self.cancelled
    }

    /// Whether [`Responder::ask`] can succeed.
    #[must_use]
    pub fn accepts_requests(&self) -> bool {
        self.server_requests.is_some()
    }

    /// Sends a request to the client (legacy: `elicitation/create`, `sampling/createMessage`, `roots/list`)
    /// and waits for its result.
    ///
    /// The caller bounds the wait.
    ///
    /// # Errors
    /// See [`ServerRequestError`].
    pub async fn ask(&self, method: &str, params: Option<&RawJson>) -> Result<RawJson, ServerRequestError> {
        let server_request = self.put(method, params).await?;
        tokio::select! {
            response = server_request.response() => response,
            () = self.cancelled.cancelled() => Err(ServerRequestError::Disconnected),
        }
    }

    /// Sends a request to the client. Its response may arrive after the end of this request.
    ///
    /// # Errors
    /// As [`Responder::ask`].
    pub async fn put(
        &self,
        method: &str,
        params: Option<&RawJson>,
    ) -> Result<ServerRequest, ServerRequestError> {
        let server_requests = self.server_requests.clone().ok_or(ServerRequestError::Unsupported)?;
        let server_request = ServerRequest::open(server_requests, Some(self.shared.clone()))?;
        let sent = self.send(server_request.encoded(method, params)).await;
        sent.map(|()| server_request).map_err(|_| ServerRequestError::Disconnected)
    }
}

/// An open server request to a client. Dropping it closes it.
pub struct ServerRequest {
    server_requests: Arc<ServerRequests>,
    id: Id,
    response: Option<oneshot::Receiver<ClientResult>>,
    /// Server requests of the request to which it belongs.
    shared: Option<AwaitedInput>,
}

impl ServerRequest {
    /// A server request that belongs to no request. Send it with [`ServerRequest::encoded`].
    ///
    /// # Errors
    /// [`ServerRequestError::TooMany`].
    pub fn new(server_requests: Arc<ServerRequests>) -> Result<ServerRequest, ServerRequestError> {
        ServerRequest::open(server_requests, None)
    }

    fn open(
        server_requests: Arc<ServerRequests>,
        shared: Option<Arc<SharedState>>,
    ) -> Result<ServerRequest, ServerRequestError> {
        let (id, response) = server_requests.open()?;
        Ok(ServerRequest {
            server_requests,
            id,
            response: Some(response),
            shared: shared.map(AwaitedInput::new),
        })
    }

    /// The id that the client sees.
    #[must_use]
    pub fn id(&self) -> &Id {
        &self.id
    }

    /// The message for the client.
    #[must_use]
    pub fn encoded(&self, method: &str, params: Option<&RawJson>) -> Bytes {
        encode_request(&self.id, method, params)
    }

    /// Waits for the client's response. Gives up when the client no longer reads the messages of the request.
    ///
    /// # Errors
    /// See [`ServerRequestError`].
    pub async fn response(mut self) -> Result<RawJson, ServerRequestError> {
        let response = self.response.take().ok_or(ServerRequestError::Disconnected)?;
        let unheard = async {
            match &self.shared {
                Some(AwaitedInput(shared)) => shared.wait_for(|shared| shared.is_unheard).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            response = response => match response {
                Ok(Ok(result)) => Ok(result),
                Ok(Err(error)) => Err(ServerRequestError::Refused(error)),
                Err(_) => Err(ServerRequestError::Disconnected),
            },
            () = unheard => Err(ServerRequestError::Disconnected),
        }
    }
}

impl Drop for ServerRequest {
    fn drop(&mut self) {
        self.server_requests.close(&self.id);
    }
}

type ClientResult = Result<RawJson, RawJson>;

/// Open server requests to one legacy client, by the id that we gave them.
#[derive(Debug)]
pub struct ServerRequests {
    /// Starts the ids, so that two nodes never mint the same one for a session.
    prefix: SmolStr,
    next: AtomicU64,
    open: Mutex<HashMap<Id, oneshot::Sender<ClientResult>>>,
}

impl ServerRequests {
    /// No open server request; `prefix` starts every id.
    #[must_use]
    pub fn new(prefix: &str) -> ServerRequests {
        ServerRequests { prefix: prefix.into(), next: AtomicU64::new(1), open: Mutex::default() }
    }

    /// Passes a client's response to the code that waits for it; false if there is none (late, unknown or
    /// forged).
    pub fn deliver(&self, response: Response) -> bool {
        let Some(id) = response.id else { return false };
        let waiter = self.open.lock().remove(&id);
        waiter.is_some_and(|waiter| waiter.send(response.outcome).is_ok())
    }

    /// Whether the code that asked still waits for this response.
    #[must_use]
    pub fn is_open(&self, id: &Id) -> bool {
        self.open.lock().contains_key(id)
    }

    fn open(&self) -> Result<(Id, oneshot::Receiver<ClientResult>), ServerRequestError> {
        let mut open = self.open.lock();
        if open.len() >= SERVER_REQUESTS_MAX {
            return Err(ServerRequestError::TooMany);
        }
        let id = Id::from_text(&format!("{}{}", self.prefix, self.next.fetch_add(1, Ordering::Relaxed)));
        let (tx, rx) = oneshot::channel();
        open.insert(id.clone(), tx);
        Ok((id, rx))
    }

    fn close(&self, id: &Id) {
        self.open.lock().remove(id);
    }
}
