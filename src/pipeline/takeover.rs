//! Moves of sessions between nodes: the last owner releases a session, and the new one takes it over.
//!
//! A session is taken over by its next request. The new owner first asks the nodes that may have its state, and
//! the one that still serves it releases it. A released session stays until its running calls have ended.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use erlmcp_peer::to_body;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::context::Inbound;
use super::forwarded::{Action, Claim, SessionRequest};
use super::{Home, Pipeline, RequestContext, subscription_guard};
use crate::mcp::refusal::Refusal;
use crate::mcp::{ClientCapabilities, Era, Id, RawJson, RpcError, SessionPort as _};
use crate::session::{Counter, Place, Placement, Session, SessionCopy, SessionParams, Standing};
use crate::telemetry::metrics::Metric;
use crate::util::clock;

/// Longest wait for the state of a session from a node that is up.
const FETCH_TIME: Duration = Duration::from_secs(3);
/// The same for a node that is down or silent. If it only stops, it sends the state by itself too.
const DOUBTFUL_FETCH_TIME: Duration = Duration::from_secs(1);

/// The moves of sessions on this node.
#[derive(Default)]
pub(super) struct Moves {
    /// Held while a session is released, taken over or ended by another node. Never across a wait.
    pub(super) changing: Mutex<()>,
    /// Released sessions that have not ended here yet.
    released: Mutex<HashMap<Arc<str>, Arc<Session>>>,
    /// By session. Only one of its requests fetches its state at a time.
    fetching: Mutex<HashMap<Box<str>, Arc<tokio::sync::Mutex<()>>>>,
    /// The last entry of the ledger that this node has applied. A later owner has applied a later one.
    applied: AtomicU64,
    /// Held during a round of sending copies. It has the placement for which the last one was made.
    pub(super) sending: tokio::sync::Mutex<Arc<Placement>>,
    pub(super) since: RunningSince,
}

/// The time since which some node has always run. The state of older sessions was lost before it.
pub(super) struct RunningSince {
    pub(super) unix_ms: AtomicU64,
}

impl Default for RunningSince {
    fn default() -> RunningSince {
        RunningSince { unix_ms: AtomicU64::new(clock::unix_ms()) }
    }
}

/// A request's place in line for the fetch of a session.
struct Fetching<'a> {
    moves: &'a Moves,
    id: &'a str,
    turn: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        let mut fetching = self.moves.fetching.lock();
        if self.turn.take().is_some_and(|turn| Arc::strong_count(&turn) == 2) {
            fetching.remove(self.id);
        }
    }
}

/// The response to [`SessionRequest::HandOver`].
#[derive(Serialize, Deserialize)]
struct HandedOver {
    /// `None` unless it is newer than the state that the sender knows.
    copy: Option<SessionCopy>,
    /// Calls of the session still run on the node.
    has_calls: bool,
}

impl Pipeline {
    /// Sets the members by which sessions are placed, as of the entry `applied` of the ledger. Returns whether they
    /// have changed.
    pub fn place(&self, placement: Placement, applied: u64) -> bool {
        self.moves.applied.store(applied, Ordering::Relaxed);
        self.placement.send_if_modified(|known| *std::mem::replace(known, Arc::new(placement)) != **known)
    }

    pub(super) fn placement(&self) -> Arc<Placement> {
        self.placement.borrow().clone()
    }

    /// Whether another node can serve what this one does not.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.placement.borrow().successor(0).is_some()
    }

    /// Whether every upstream has had its first start, so that sessions can come here.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.routes().has_started(Era::Legacy)
    }

    /// Whether this node stops, and begins no more calls in sessions because another node can.
    pub(super) fn is_handing_over(&self) -> bool {
        self.drain.is_stopping() && self.has_successor()
    }

    /// Makes this node the owner of the session that the sender names. `None` if another node is its owner. An id
    /// that is not valid is no error here.
    ///
    /// # Errors
    /// There is no room for the session.
    pub(super) async fn own(
        self: &Arc<Self>,
        from: &RequestContext,
        claim: Claim,
    ) -> Option<Result<(), RpcError>> {
        let id = from.session_id.as_deref().unwrap_or_default();
        let is_current = || self.sessions.is_current(id, clock::monotonic_ms());
        if self.is_handing_over() {
            return None;
        }
        if is_current() || !self.names_session(from) || !self.snapshot().access.knows(&from.client.principal)
        {
            return Some(Ok(()));
        }
        let turn = self.moves.fetching.lock().entry(id.into()).or_default().clone();
        let fetching = Fetching { moves: &self.moves, id, turn: Some(turn) };
        let _turn = fetching.turn.as_ref()?.lock().await;
        if is_current() {
            return Some(Ok(()));
        }
        let (placement, epoch) = (self.placement(), self.sessions.epoch());
        if claim == Claim::Owner && placement.owner(id) != placement.node {
            return None;
        }
        let sources = placement.sources(id).into_iter().map(|source| self.fetch(id, source));
        let calls_at = join_all(sources).await.into_iter().flatten().collect();
        let taken = self.take_over(id, from, epoch, calls_at);
        // The change has not seen this session, or saw it as released.
        if self.placement() != placement {
            taken.iter().flatten().for_each(|session| self.release_unless_owner(session));
        }
        Some(taken.map(drop).map_err(|refusal| {
            self.recorder.refused(refusal.name());
            RpcError::from(refusal).with_status(200)
        }))
    }

    /// Gets the state of the session `id` from `source` into the copies. Returns that node if it has running calls.
    async fn fetch(&self, id: &str, source: Place) -> Option<u64> {
        let known = self.newest_counter(id);
        let is_up = source.is_reachable && source.standing != Standing::Down;
        let time = if is_up { FETCH_TIME } else { DOUBTFUL_FETCH_TIME };
        let request = SessionRequest::HandOver { id: id.to_owned(), known };
        let handed: HandedOver =
            serde_json::from_slice(&self.ask(source.node, request, Bytes::new(), time).await?).ok()?;
        handed.copy.into_iter().for_each(|copy| _ = self.merge(copy));
        handed.has_calls.then_some(source.node)
    }

    /// Releases the session `id` for the node that asks, which has the state `known`. Returns the response.
    pub(super) fn hand_over(&self, id: &str, known: Counter) -> Bytes {
        let _changing = self.moves.changing.lock();
        let session = self.sessions.get(id).inspect(|session| self.release(session));
        let copy = (self.newest_counter(id) > known).then(|| self.newest_copy(id)).flatten();
        to_body(&HandedOver { copy, has_calls: session.is_some_and(|session| session.is_serving()) })
    }

    /// Rebuilds the session `id` from the newest state on this node; `None` if it has ended.
    fn take_over(
        self: &Arc<Self>,
        id: &str,
        from: &RequestContext,
        epoch: u32,
        calls_at: Vec<u64>,
    ) -> Result<Option<Arc<Session>>, Refusal> {
        let _changing = self.moves.changing.lock();
        let Some(opened) = self.sessions.open_id(id, &from.client.principal) else { return Ok(None) };
        let copy = self.sessions.copies().get(id);
        let session = match self.sessions.get(id) {
            Some(session) => session,
            None => self.rebuild(id, opened.params(&from.client), copy.as_deref())?,
        };
        if let Some(copy) = copy.filter(|copy| copy.counter > session.counter()) {
            self.sessions.restore(&session, &copy);
        }
        let was_away = session.has_moved();
        if was_away {
            // A call that began just before the release may have connected since, for another owner.
            self.routes().session_moved(id);
        }
        session.touch(clock::monotonic_ms());
        self.sessions.take_over(&session, epoch, self.moves.applied.load(Ordering::Relaxed), calls_at);
        self.sessions.copies().remove(id);
        self.moves.released.lock().remove(id);
        if was_away {
            self.recorder.metrics().add(Metric::SessionsRebuilt, 1);
            session.spawn(subscription_guard::restore(self.clone(), session.clone()));
        }
        Ok(Some(session))
    }

    /// Opens the session `id` within the limits of a new one, and of its subscriptions.
    fn rebuild(
        &self,
        id: &str,
        mut params: SessionParams,
        copy: Option<&SessionCopy>,
    ) -> Result<Arc<Session>, Refusal> {
        if let Some((capabilities, client_info)) = copy.and_then(|copy| copy.state.description.clone()) {
            params.described_bytes = capabilities.len() + client_info.as_ref().map_or(0, String::len);
            let declared =
                RawJson::parse(capabilities).ok().and_then(|raw| ClientCapabilities::read(&raw).ok());
            params.capabilities = declared.map_or(params.capabilities, ClientCapabilities::shared);
            params.described_bytes += params.capabilities.table_bytes();
            params.client_info = client_info.and_then(|info| RawJson::parse(info).ok());
        }
        let session = self.open_session(Some(id), &params)?;
        self.recorder.metrics().add(Metric::SessionsOpen, 1);
        if copy.is_none() && params.created_unix_ms < Some(self.moves.since.unix_ms.load(Ordering::Relaxed)) {
            session.note_gap();
        }
        if copy.is_some_and(|copy| !copy.state.subscriptions.is_empty()) {
            self.room_for_subscription(&session).inspect_err(|_| self.end(&session))?;
        }
        Ok(session)
    }

    /// Releases `session` if another node is its owner.
    pub(super) fn release_unless_owner(&self, session: &Arc<Session>) {
        let placement = self.placement();
        if placement.owner(session.id()) != placement.node {
            let _changing = self.moves.changing.lock();
            self.release(session);
        }
    }

    /// Leaves `session` to another node. The caller holds [`Moves::changing`].
    pub(super) fn release(&self, session: &Arc<Session>) {
        if session.has_moved() || session.params().created_unix_ms.is_none() {
            return;
        }
        // First, so that the end of its subscriptions here does not end them in its sessions at upstreams.
        self.routes().session_moved(session.id());
        session.leave();
        if session.counter().changes > 0 {
            self.sessions.copies().mark_pending(session.id().clone());
        }
        self.moves.released.lock().insert(session.id().clone(), session.clone());
    }

    /// Frees the released sessions whose calls have ended.
    pub(super) fn forget_moved(&self, now_ms: u64) {
        let released: Vec<_> = self.moves.released.lock().values().cloned().collect();
        for session in released {
            let _changing = self.moves.changing.lock();
            if session.has_moved() && self.sessions.is_due(&session, now_ms) {
                self.shelve(&session);
            }
        }
        let mut released = self.moves.released.lock();
        released.retain(|_, session| !session.ended().is_cancelled());
        released.shrink_to_fit();
    }

    /// Passes the cancellation of the request `id` on to former owners of `session`, on which it may run.
    pub(super) fn cancel_elsewhere(self: &Arc<Self>, session: &Arc<Session>, id: &Id, from: &Inbound<'_>) {
        for node in session.calls_at() {
            let request = (Action::Cancel, Bytes::copy_from_slice(id.as_json().as_bytes()));
            let forwarded =
                self.forward(Home::Node(node), request, from.context, super::Connection::default());
            session.spawn(async move { drop(forwarded.await) });
        }
    }
}
