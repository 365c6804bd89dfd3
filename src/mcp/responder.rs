//! The way back to the client while one request runs: messages that precede its result, and questions to the
//! client.
//!
//! Bounded: if a client does not read, `send` waits, which slows down the provider. Messages never pile up.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Id, Method, RawJson, Response, encode_notification, encode_request};
use crate::util::queue;
use crate::util::queue::{QueueReceiver, QueueSender};

/// Messages that may wait in one responder before the sender has to.
pub const RESPONDER_MESSAGES_MAX: usize = 64;
/// Most open questions to one client.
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
        /// Pause before the client reconnects, in milliseconds.
        retry_ms: u64,
    },
}

/// The client has disconnected, or its stream is closed for good.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the client has disconnected")]
pub struct Disconnected;

/// Why a question to the client has no answer.
#[derive(Debug, thiserror::Error)]
pub enum ServerRequestError {
    /// This client accepts no requests (modern era, or no connection to it).
    #[error("this client accepts no requests from the server")]
    Unsupported,
    /// Too many questions are open.
    #[error("{SERVER_REQUESTS_MAX} requests to the client are open already")]
    TooMany,
    /// The client disconnected, or the request was cancelled.
    #[error("the client has disconnected")]
    Disconnected,
    /// It answered with a JSON-RPC error, raw.
    #[error("the client answered with an error: {0}")]
    Refused(RawJson),
}

/// The way back for one request.
#[derive(Clone)]
pub struct Responder {
    frames: QueueSender<Outbound>,
    asks: Option<Arc<ServerRequests>>,
    asking: Arc<SharedAsking>,
    cancelled: CancellationToken,
}

/// Open questions of a request to its client, and whether its messages are read.
#[derive(Default)]
struct Asking {
    /// Its questions that are open.
    open: usize,
    /// The client does not read the messages, so there will be no answer.
    is_unheard: bool,
    /// Progress that it has reported.
    progress: u64,
    /// Kept for the client beyond the request.
    held: Option<Held>,
}

#[derive(Default)]
struct SharedAsking {
    state: Mutex<Asking>,
    changed: Notify,
}

impl SharedAsking {
    fn change(&self, change: impl FnOnce(&mut Asking)) {
        change(&mut self.state.lock());
        self.changed.notify_waiters();
    }

    async fn wait_for(&self, holds: fn(&Asking) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }
}

/// Receiving end of a responder.
pub struct Outbox {
    receiver: QueueReceiver<Outbound>,
    asking: Arc<SharedAsking>,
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

    /// Drops all messages, so that the request continues without its client; its questions end unanswered.
    /// Returns when no more messages can arrive.
    pub async fn swallow(&mut self) {
        self.asking.change(|asking| asking.is_unheard = true);
        while self.receiver.recv().await.is_some() {}
    }
}

impl Responder {
    /// A responder and the receiver of its messages. `asks`: the open questions of the legacy session; `None`
    /// if the client cannot be asked.
    #[must_use]
    pub fn new(asks: Option<Arc<ServerRequests>>, cancelled: CancellationToken) -> (Responder, Outbox) {
        let (frames, receiver) = queue::bounded(RESPONDER_MESSAGES_MAX);
        let asking = Arc::<SharedAsking>::default();
        (Responder { frames, asks, asking: asking.clone(), cancelled }, Outbox { receiver, asking })
    }

    /// Whether this request waits for the client's answer to a question; that time is the client's.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.asking.state.lock().open > 0
    }

    /// Number of progress reports of this request.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.asking.state.lock().progress
    }

    /// Keeps `held` for the client after this request.
    pub fn hold(&self, held: Held) {
        self.asking.state.lock().held = Some(held);
    }

    /// Takes over what the provider keeps for the client.
    #[must_use]
    pub fn take_held(&self) -> Option<Held> {
        self.asking.state.lock().held.take()
    }

    /// Waits until no question of this request is open.
    pub async fn answered(&self) {
        self.asking.wait_for(|asking| asking.open == 0).await;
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
            self.asking.state.lock().progress += 1;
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
    pub fn can_ask(&self) -> bool {
        self.asks.is_some()
    }

    /// Sends a request to the client (legacy: `elicitation/create`, `sampling/createMessage`, `roots/list`)
    /// and waits for its result.
    ///
    /// The caller bounds the wait.
    ///
    /// # Errors
    /// See [`ServerRequestError`].
    pub async fn ask(&self, method: &str, params: Option<&RawJson>) -> Result<RawJson, ServerRequestError> {
        let question = self.put(method, params).await?;
        tokio::select! {
            answer = question.answer() => answer,
            () = self.cancelled.cancelled() => Err(ServerRequestError::Disconnected),
        }
    }

    /// Sends a request to the client. Its answer may arrive after the end of this request.
    ///
    /// # Errors
    /// As [`Responder::ask`].
    pub async fn put(&self, method: &str, params: Option<&RawJson>) -> Result<Question, ServerRequestError> {
        let asks = self.asks.clone().ok_or(ServerRequestError::Unsupported)?;
        let question = Question::open(asks, Some(self.asking.clone()))?;
        let sent = self.send(question.encoded(method, params)).await;
        sent.map(|()| question).map_err(|_| ServerRequestError::Disconnected)
    }
}

/// An open question to a client. Dropping it closes it.
pub struct Question {
    asks: Arc<ServerRequests>,
    id: Id,
    answer: Option<oneshot::Receiver<ClientResult>>,
    /// Questions of the request to which it belongs.
    asking: Option<Arc<SharedAsking>>,
}

impl Question {
    /// A question that belongs to no request. Send it with [`Question::encoded`].
    ///
    /// # Errors
    /// [`ServerRequestError::TooMany`].
    pub fn new(asks: Arc<ServerRequests>) -> Result<Question, ServerRequestError> {
        Question::open(asks, None)
    }

    fn open(
        asks: Arc<ServerRequests>,
        asking: Option<Arc<SharedAsking>>,
    ) -> Result<Question, ServerRequestError> {
        let (id, answer) = asks.open()?;
        asking.iter().for_each(|asking| asking.change(|asking| asking.open += 1));
        Ok(Question { asks, id, answer: Some(answer), asking })
    }

    /// The message for the client.
    #[must_use]
    pub fn encoded(&self, method: &str, params: Option<&RawJson>) -> Bytes {
        encode_request(&self.id, method, params)
    }

    /// Waits for the client's answer. Gives up when the client no longer reads the messages of the request.
    ///
    /// # Errors
    /// See [`ServerRequestError`].
    pub async fn answer(mut self) -> Result<RawJson, ServerRequestError> {
        let answer = self.answer.take().ok_or(ServerRequestError::Disconnected)?;
        let unheard = async {
            match &self.asking {
                Some(asking) => asking.wait_for(|asking| asking.is_unheard).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            answer = answer => match answer {
                Ok(Ok(result)) => Ok(result),
                Ok(Err(error)) => Err(ServerRequestError::Refused(error)),
                Err(_) => Err(ServerRequestError::Disconnected),
            },
            () = unheard => Err(ServerRequestError::Disconnected),
        }
    }
}

impl Drop for Question {
    fn drop(&mut self) {
        self.asks.close(&self.id);
        self.asking.iter().for_each(|asking| asking.change(|asking| asking.open -= 1));
    }
}

type ClientResult = Result<RawJson, RawJson>;

/// Open questions to one legacy client, by the id that we gave them.
#[derive(Debug)]
pub struct ServerRequests {
    /// Starts the ids, so that two nodes never mint the same one for a session.
    prefix: String,
    next: AtomicU64,
    open: Mutex<HashMap<Id, oneshot::Sender<ClientResult>>>,
}

impl ServerRequests {
    /// No open question; `prefix` starts every id.
    #[must_use]
    pub fn new(prefix: &str) -> ServerRequests {
        ServerRequests { prefix: prefix.to_owned(), next: AtomicU64::new(1), open: Mutex::default() }
    }

    /// Passes a client's response to the code that waits for it; false if there is none (late, unknown or
    /// forged).
    pub fn answer(&self, response: Response) -> bool {
        let Some(id) = response.id else { return false };
        let asker = self.open.lock().remove(&id);
        asker.is_some_and(|asker| asker.send(response.outcome).is_ok())
    }

    /// Whether the code that asked still waits for this answer.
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
