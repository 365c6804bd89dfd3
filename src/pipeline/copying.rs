//! Sends the state of sessions to the nodes that would serve them next, and receives theirs.
//!
//! Changes are sent at an interval, and at once when the members change. The end of a session is sent before its
//! client gets the response. Of two states, the one with the higher counter wins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_peer::{Frame, to_body};
use futures_util::future::join_all;

use super::forwarded::{PeerRequest, SessionRequest};
use super::locate::no_session;
use super::{Pipeline, Rejected, RequestContext};
use crate::session::{Counter, Placement, SessionCopy};

/// Largest request with copies, in bytes: a full batch, and one session with the most and longest URIs.
pub const COPIES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of copies after which a batch is full.
const BATCH_BYTES: usize = 256 * 1024;
/// Longest wait for another node to take one batch.
const SEND_TIME: Duration = Duration::from_secs(2);
/// Longest time for which a node that stops tries to send its copies.
const LAST_ROUNDS_TIME: Duration = Duration::from_secs(3);
/// Time between two of these attempts.
const LAST_ROUNDS_INTERVAL: Duration = Duration::from_millis(100);
/// Nodes that are tried, one after the other, until one has the end of a session.
const END_ATTEMPTS: usize = 3;
/// Nodes that a starting node asks. Some of them may have just started too.
const ASKED_AT_START: usize = 3;
/// Copies that are looked at before other tasks get their turn.
const COPIES_AT_ONCE: usize = 1_024;

impl Pipeline {
    /// Sends copies until the pipeline stops.
    pub(super) async fn keep_copies(self: Arc<Self>) {
        let interval = Duration::from_millis(self.config.session.sync_interval_ms);
        let mut placements = self.placement.subscribe();
        let mut is_told = false;
        loop {
            is_told = is_told || self.ask_running_since().await;
            self.send_round().await;
            let _ = tokio::time::timeout(interval, placements.changed()).await;
        }
    }

    /// Learns from the other nodes since when the cluster has kept copies. False if none responds.
    async fn ask_running_since(&self) -> bool {
        let placement = self.placement();
        let others = placement.places.iter().filter(|it| it.node != placement.node && it.is_reachable);
        let asked = others
            .take(ASKED_AT_START)
            .map(|it| self.ask(it.node, SessionRequest::RunningSince, Bytes::new(), SEND_TIME));
        let times = join_all(asked).await.into_iter().filter_map(|body| serde_json::from_slice(&body?).ok());
        times.min().map(|time| self.moves.since.unix_ms.fetch_min(time, Ordering::Relaxed)).is_some()
    }

    /// Releases the sessions of a node that stops, and sends all state that no other node has, in bounded time.
    pub async fn send_last_copies(&self) {
        let rounds = async {
            while !self.send_round().await {
                tokio::time::sleep(LAST_ROUNDS_INTERVAL).await;
            }
        };
        if tokio::time::timeout(LAST_ROUNDS_TIME, rounds).await.is_err() {
            tracing::warn!("stopping before other nodes have the latest changes of all sessions");
        }
    }

    /// Sends every pending state to its holders. False if some are still pending.
    async fn send_round(&self) -> bool {
        let mut before = self.moves.sending.lock().await;
        let (placement, copies) = (self.placement(), self.sessions.copies());
        if placement != *before {
            self.follow(&before, &placement).await;
            *before = placement.clone();
        }
        let mut by_node = BTreeMap::<u64, Vec<Arc<str>>>::new();
        for id in copies.take_pending() {
            let others = placement.holders(&id).into_iter().filter(|(node, _)| *node != placement.node);
            others.for_each(|(node, _)| by_node.entry(node).or_default().push(id.clone()));
        }
        let unsent = join_all(by_node.iter().map(|(node, ids)| self.send_all(*node, ids))).await.concat();
        let is_done = unsent.is_empty();
        copies.sent(unsent);
        is_done
    }

    /// Releases the sessions that this node no longer owns, and marks each state that has a new holder.
    async fn follow(&self, before: &Placement, now: &Placement) {
        let mark = |id: &Arc<str>| {
            if before.holders(id) != now.holders(id) {
                self.sessions.copies().mark_pending(id.clone());
            }
        };
        let mut part = 0;
        while let Some(sessions) = self.sessions.part(part) {
            for session in &sessions {
                self.release_unless_owner(session);
                (session.counter().changes > 0).then(|| mark(session.id()));
            }
            part += 1;
            tokio::task::yield_now().await;
        }
        for ids in self.sessions.copies().ids().chunks(COPIES_AT_ONCE) {
            ids.iter().for_each(mark);
            tokio::task::yield_now().await;
        }
    }

    /// Sends the state of the sessions `ids` to `node`. Returns those that it may not have got.
    async fn send_all<'a>(&self, node: u64, mut ids: &'a [Arc<str>]) -> &'a [Arc<str>] {
        while !ids.is_empty() {
            let (mut batch, mut bytes, mut taken) = (Vec::new(), 0, 0);
            while bytes < BATCH_BYTES && taken < ids.len() {
                // Not in the middle of a takeover.
                let _changing = self.moves.changing.lock();
                batch.extend(self.newest_copy(&ids[taken]).inspect(|copy| bytes += copy.bytes()));
                taken += 1;
            }
            if !batch.is_empty() && !self.send(node, &batch).await {
                break;
            }
            ids = &ids[taken..];
        }
        ids
    }

    async fn send(&self, node: u64, copies: &[SessionCopy]) -> bool {
        self.ask(node, SessionRequest::Copies, to_body(&copies), SEND_TIME).await.is_some()
    }

    /// The response of `node` to `request`, within `time`.
    pub(super) async fn ask(
        &self,
        node: u64,
        request: SessionRequest,
        body: Bytes,
        time: Duration,
    ) -> Option<Bytes> {
        let homes = self.homes.as_ref()?;
        let (target, head) = ((homes.target)(node)?, to_body(&PeerRequest::Sessions(request)));
        tokio::time::timeout(time, homes.pool.call(node, &target, Frame { head, body })).await.ok()?
    }

    /// Serves the `request` of another node; `None` if its `body` cannot be read.
    #[must_use]
    pub fn serve_sessions(&self, request: SessionRequest, body: &[u8]) -> Option<Bytes> {
        match request {
            SessionRequest::HandOver { id, known } => return Some(self.hand_over(&id, known)),
            SessionRequest::RunningSince => {
                return Some(to_body(&self.moves.since.unix_ms.load(Ordering::Relaxed)));
            }
            SessionRequest::Copies => {}
        }
        let placement = self.placement();
        for copy in serde_json::from_slice::<Vec<SessionCopy>>(body).ok()? {
            let id = Arc::<str>::from(&*copy.id);
            // The sender may not know yet that this node leaves.
            if self.merge(copy) && placement.holders(&id).iter().all(|(node, _)| *node != placement.node) {
                self.sessions.copies().mark_pending(id);
            }
        }
        Some(Bytes::new())
    }

    /// Keeps `copy` if it is newer than all that this node has, and returns whether it is. Then a session here is
    /// out of date: it ends, or its next request takes it over again.
    pub(super) fn merge(&self, copy: SessionCopy) -> bool {
        let _changing = self.moves.changing.lock();
        if copy.counter <= self.newest_counter(&copy.id) {
            return false;
        }
        let (session, has_ended) = (self.sessions.get(&copy.id), copy.has_ended());
        // First, so that no request finds neither.
        let is_kept = self.sessions.copies().put(copy);
        session.inspect(|session| if has_ended { self.end(session) } else { self.release(session) });
        is_kept
    }

    /// The counter of [`Pipeline::newest_copy`].
    pub(super) fn newest_counter(&self, id: &str) -> Counter {
        let stored = self.sessions.copies().get(id).map(|copy| copy.counter);
        self.sessions.get(id).map(|session| session.counter()).max(stored).unwrap_or_default()
    }

    /// The newest state of the session `id` on this node.
    pub(super) fn newest_copy(&self, id: &str) -> Option<SessionCopy> {
        let (live, stored) = (self.sessions.get(id).and_then(|it| it.copy()), self.sessions.copies().get(id));
        let newer = stored.filter(|stored| live.as_ref().is_none_or(|live| stored.counter > live.counter));
        newer.map(Arc::unwrap_or_clone).or(live)
    }

    /// DELETE: ends the session that the sender names, and returns once another node knows that.
    ///
    /// # Errors
    /// The session does not exist.
    pub async fn delete_session(&self, from: &RequestContext) -> Result<(), Rejected> {
        let session = match self.session(from) {
            Err(error) if !self.names_session(from) => return Err(error.into()),
            session => session.ok(),
        };
        let id = from.session_id.as_deref().unwrap_or_default();
        let opened = self.sessions.open_id(id, &from.client.principal).ok_or_else(no_session)?;
        let ended = [opened.ended(id, &from.client)];
        let calls_at = session.map(|it| it.calls_at()).unwrap_or_default();
        self.merge(ended[0].clone());
        let placement = self.placement();
        // Also in case the client does not wait.
        self.sessions.copies().mark_pending(id.into());
        let copying = async {
            let others = placement.candidates(id).into_iter().filter(|place| place.node != placement.node);
            for place in others.take(END_ATTEMPTS) {
                if self.send(place.node, &ended).await {
                    break;
                }
            }
        };
        tokio::join!(copying, join_all(calls_at.iter().map(|node| self.send(*node, &ended))));
        Ok(())
    }
}
