//! The sessions of this node, their limits, and their subscriptions.
//!
//! All sessions end in one place, whatever the reason, and free their resources there.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use super::account::{Account, Budget};
use super::eviction::{Holders, Shortage};
use super::id::{ID_LENGTH_MAX, SessionIds};
use super::level::LevelCounts;
use super::session::{Session, SessionParams};
use crate::auth::{ClientKey, Principal};
use crate::config::ServiceConfig;
use crate::mcp::refusal::Refusal;

/// Parts of the table, each with its own lock.
const SHARDS: usize = 32;
type Shard = Mutex<HashMap<Arc<str>, Arc<Session>>>;
type BySession = HashMap<Arc<str>, Arc<Session>>;

/// All sessions of this node.
pub struct Sessions {
    ids: SessionIds,
    config: Arc<ServiceConfig>,
    shards: Box<[Shard]>,
    counts: Mutex<Counts>,
    /// By URI. A tree, as a hash table that grows reads all its keys again, and URIs may be long.
    listeners: Mutex<BTreeMap<Arc<str>, BySession>>,
    budget: Arc<Budget>,
    tasks: TaskTracker,
    levels: Arc<LevelCounts>,
}

#[derive(Default)]
struct Counts {
    all: usize,
    by_principal: HashMap<Principal, usize>,
    holders: Holders,
}

impl Sessions {
    /// No sessions; theirs will be `ids`.
    #[must_use]
    pub fn new(ids: SessionIds, config: Arc<ServiceConfig>) -> Sessions {
        Sessions {
            ids,
            budget: Budget::new(config.session.bytes_max),
            config,
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            counts: Mutex::default(),
            listeners: Mutex::default(),
            tasks: TaskTracker::new(),
            levels: Arc::default(),
        }
    }

    /// The ids of this node's sessions.
    #[must_use]
    pub fn ids(&self) -> &SessionIds {
        &self.ids
    }

    /// Opens a session.
    ///
    /// # Errors
    /// [`Refusal::SessionsFull`], [`Refusal::SessionBytesFull`] or [`Refusal::PrincipalSessionsFull`]. For
    /// the first two, [`Sessions::next_to_evict`] names the session to end.
    pub fn open(&self, params: SessionParams, now_ms: u64) -> Result<Arc<Session>, Refusal> {
        let session = {
            let (mut counts, limits) = (self.counts.lock(), &self.config.session);
            if counts.all >= limits.per_node_max as usize {
                return Err(Refusal::SessionsFull);
            }
            if !self.budget.has_room(params.described_bytes) {
                return Err(Refusal::SessionBytesFull);
            }
            let of_principal = counts.by_principal.entry(params.principal.clone().at(None)).or_default();
            if *of_principal >= limits.per_principal_max as usize && !params.principal.is_anonymous() {
                return Err(Refusal::PrincipalSessionsFull);
            }
            *of_principal += 1;
            counts.all += 1;
            let (number, kept) = (
                counts.holders.number(),
                counts.holders.kept(ClientKey::of(&params.principal, params.address)),
            );
            let account = Account::new(self.budget.clone(), kept.clone());
            let (id, config) = (self.ids.mint(), self.config.clone());
            let shared = (self.tasks.clone(), self.levels.clone());
            let session = Arc::new(Session::new(id, params, config, account, shared, (now_ms, number)));
            counts.holders.insert(session.clone(), kept);
            session
        };
        self.shard(session.id()).lock().insert(session.id().clone(), session.clone());
        Ok(session)
    }

    /// The session to end if slots or memory run out: of the client with the highest use, the one that has
    /// been idle longest. One that only has an open stream can go for a session of `newcomer`.
    #[must_use]
    pub fn next_to_evict(
        &self,
        shortage: Shortage,
        newcomer: Option<ClientKey>,
        now_ms: u64,
    ) -> Option<Arc<Session>> {
        self.counts.lock().holders.next_to_evict(shortage, newcomer, now_ms)
    }

    /// The client whose sessions use most memory.
    #[must_use]
    pub fn largest(&self) -> Option<ClientKey> {
        self.counts.lock().holders.largest(Shortage::Bytes)
    }

    /// Drops unread notifications of `client`, and then its unread results, until enough is free.
    pub fn drop_unread(&self, client: ClientKey) {
        let sessions: Vec<_> = self.counts.lock().holders.of(client).cloned().collect();
        for drop_some in [Session::drop_notifications, Session::drop_result] {
            for session in &sessions {
                while !self.is_low() && drop_some(session) {}
            }
        }
    }

    /// Whether sessions may keep `bytes` more than they do.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        self.budget.has_room(bytes)
    }

    /// Whether no session has to go for memory, because stored events can.
    #[must_use]
    pub fn is_low_without_events(&self) -> bool {
        self.budget.is_low_without_events()
    }

    /// Whether bytes are so few that nothing has to go for them.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.budget.is_low()
    }

    /// Frees memory that sessions can do without: messages that their clients have taken, until enough is
    /// free.
    pub fn drop_delivered(&self) {
        for shard in &self.shards {
            if self.is_low() {
                return;
            }
            let sessions: Vec<_> = shard.lock().values().cloned().collect();
            sessions.iter().for_each(|session| session.drop_delivered());
        }
    }

    /// Resolves when sessions should be ended to free memory.
    pub async fn short_of_bytes(&self) {
        self.budget.high().await;
    }

    /// The session `id` of `principal`. A session of another principal appears not to exist.
    #[must_use]
    pub fn find(&self, id: &str, principal: &Principal, now_ms: u64) -> Option<Arc<Session>> {
        if id.len() > ID_LENGTH_MAX {
            return None;
        }
        let session = self.shard(id).lock().get(id).cloned()?;
        if session.params().principal != *principal {
            return None;
        }
        session.touch(now_ms);
        Some(session)
    }

    /// Ends `session` and frees everything it held. False if it had ended already.
    pub fn end(&self, session: &Arc<Session>) -> bool {
        if self.shard(session.id()).lock().remove(session.id()).is_none() {
            return false;
        }
        for uri in session.end().keys() {
            self.unlisten(uri, session);
        }
        let mut counts = self.counts.lock();
        counts.all -= 1;
        counts.holders.remove(session);
        let principal = &session.params().principal.clone().at(None);
        if let Some(count) = counts.by_principal.get_mut(principal) {
            *count -= 1;
            if *count == 0 {
                counts.by_principal.remove(principal);
            }
        }
        true
    }

    /// Ends the sessions of one part of the table that were idle for as long as they may, and returns them;
    /// parts as in [`Sessions::part`].
    pub fn sweep(&self, part: usize, now_ms: u64) -> Option<Vec<Arc<Session>>> {
        let mut sessions = self.part(part)?;
        sessions.retain(|session| session.is_idle(now_ms) && self.end(session));
        Some(sessions)
    }

    /// The sessions of one part of the table; parts are numbered from 0 and end with `None`.
    #[must_use]
    pub fn part(&self, part: usize) -> Option<Vec<Arc<Session>>> {
        self.shards.get(part).map(|shard| shard.lock().values().cloned().collect())
    }

    /// Subscribes `session` to `uri`. Returns whether it is new; `None` if the session has too many
    /// subscriptions.
    #[must_use]
    pub fn subscribe(&self, session: &Arc<Session>, uri: &str) -> Option<bool> {
        let mut listeners = self.listeners.lock();
        let uri = listeners.get_key_value(uri).map_or_else(|| Arc::from(uri), |(known, _)| known.clone());
        let is_new = session.subscribe(&uri)?;
        listeners.entry(uri).or_default().insert(session.id().clone(), session.clone());
        Some(is_new)
    }

    /// Ends that.
    pub fn unsubscribe(&self, session: &Arc<Session>, uri: &str) {
        session.unsubscribe(uri);
        self.unlisten(uri, session);
    }

    /// Sessions that subscribe to `uri`.
    #[must_use]
    pub fn subscribers(&self, uri: &str) -> Vec<Arc<Session>> {
        self.listeners
            .lock()
            .get(uri)
            .map(|sessions| sessions.values().cloned().collect())
            .unwrap_or_default()
    }

    /// All URIs with a subscription.
    #[must_use]
    pub fn subscribed_uris(&self) -> Vec<Arc<str>> {
        self.listeners.lock().keys().cloned().collect()
    }

    /// Number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.counts.lock().all
    }

    /// Whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Tasks that run for sessions.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Memory used by sessions: client descriptions, URIs, and events for replay.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.budget.used()
    }

    fn unlisten(&self, uri: &str, session: &Session) {
        let mut listeners = self.listeners.lock();
        if let Some(sessions) = listeners.get_mut(uri) {
            sessions.remove(session.id());
            if sessions.is_empty() {
                listeners.remove(uri);
            }
        }
    }

    /// By the last byte of the id: ids end with random digits, and invalid ids may fall anywhere.
    fn shard(&self, id: &str) -> &Shard {
        let sum = id.bytes().rev().take(4).fold(0_usize, |sum, byte| sum * 31 + usize::from(byte));
        &self.shards[sum % SHARDS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;
    use crate::mcp::{Id, LEGACY_LATEST, SessionPort};
    use crate::session::{EventId, LoggedEvent};

    fn sessions(session: config::Session) -> Sessions {
        Sessions::new(
            SessionIds::new(b"", 1),
            Arc::new(ServiceConfig { session, ..ServiceConfig::default() }),
        )
    }

    fn sweep(sessions: &Sessions, now_ms: u64) -> Vec<Arc<Session>> {
        (0..).map_while(|part| sessions.sweep(part, now_ms)).flatten().collect()
    }

    fn params(principal: &str) -> SessionParams {
        SessionParams {
            principal: principal.into(),
            version: LEGACY_LATEST,
            capabilities: Arc::default(),
            client_info: None,
            described_bytes: 0,
            address: [127, 0, 0, 1].into(),
        }
    }

    #[test]
    fn the_limits_of_node_and_principal_hold_and_are_given_back() {
        let sessions =
            sessions(config::Session { per_node_max: 3, per_principal_max: 2, ..config::Session::default() });
        let first = sessions.open(params("a"), 0).unwrap();
        sessions.open(params("a"), 0).unwrap();
        assert_eq!(sessions.open(params("a"), 0).err(), Some(Refusal::PrincipalSessionsFull));
        sessions.open(params("b"), 0).unwrap();
        assert_eq!(sessions.open(params("c"), 0).err(), Some(Refusal::SessionsFull));
        assert!(sessions.end(&first));
        assert!(!sessions.end(&first), "a session ended twice");
        sessions.open(params("a"), 0).unwrap();
        assert_eq!(sessions.len(), 3);
    }

    #[test]
    fn one_clients_without_credentials_do_not_lock_the_others_out() {
        let sessions = sessions(config::Session { per_principal_max: 1, ..config::Session::default() });
        sessions.open(params("anonymous"), 0).unwrap();
        sessions.open(params("anonymous"), 0).unwrap();
    }

    #[test]
    fn a_session_that_its_client_never_used_ends_sooner() {
        let sessions = sessions(config::Session::default());
        let used = sessions.open(params("a"), 0).unwrap();
        sessions.open(params("a"), 0).unwrap();
        assert!(sessions.find(used.id(), &"a".into(), 0).is_some());
        assert_eq!(sweep(&sessions, 59_999).len(), 0);
        let ended = sweep(&sessions, 60_000);
        assert!(ended.len() == 1 && ended[0].id() != used.id());
        assert_eq!(sweep(&sessions, 1_800_000).len(), 1);
    }

    #[test]
    fn a_session_of_another_principal_appears_not_to_exist() {
        let sessions = sessions(config::Session::default());
        let session = sessions.open(params("alice"), 0).unwrap();
        assert!(sessions.find(session.id(), &"alice".into(), 0).is_some());
        assert!(sessions.find(session.id(), &"mallory".into(), 0).is_none());
        assert!(sessions.find("1.00", &"alice".into(), 0).is_none());
        sessions.end(&session);
        assert!(sessions.find(session.id(), &"alice".into(), 0).is_none());
    }

    #[test]
    fn idle_sessions_end_on_time_and_open_streams_or_requests_keep_them() {
        let sessions = sessions(config::Session { idle_s: 1, ..config::Session::default() });
        let idle = sessions.open(params("a"), 0).unwrap();
        let reading = sessions.open(params("a"), 0).unwrap();
        let reader = reading.read(None).unwrap();
        let busy = sessions.open(params("a"), 0).unwrap();
        let running = busy.begin(&Id::from_number(1)).ok().unwrap();
        assert!(sweep(&sessions, 999).is_empty());
        let ended = sweep(&sessions, 1_000);
        assert_eq!(ended.iter().map(|s| s.id().clone()).collect::<Vec<_>>(), [idle.id().clone()]);
        assert!(idle.ended().is_cancelled());
        drop((reader, running));
        assert!(sweep(&sessions, 1_999).is_empty());
        assert_eq!(sweep(&sessions, 2_000).len(), 2);
        assert!(sessions.is_empty());
    }

    #[test]
    fn the_end_of_a_session_frees_streams_subscriptions_and_requests() {
        let sessions = sessions(config::Session::default());
        let session = sessions.open(params("a"), 0).unwrap();
        assert_eq!(sessions.subscribe(&session, "test://x"), Some(true));
        session.push(bytes::Bytes::from_static(b"kept"));
        let running = session.begin(&Id::from_number(1)).ok().unwrap();
        assert_eq!(sessions.kept_bytes(), 4 + crate::session::subscription_bytes("test://x"));
        sessions.end(&session);
        assert!(running.cancelled().is_cancelled());
        assert_eq!(sessions.kept_bytes(), 0);
        assert!(sessions.subscribed_uris().is_empty());
        assert_eq!(sessions.subscribe(&session, "test://y"), None, "an ended session subscribed");
        assert!(sessions.subscribed_uris().is_empty());
    }

    #[test]
    fn requests_and_subscriptions_of_a_session_are_bounded() {
        let mut config = ServiceConfig::default();
        config.limits.requests_in_flight = 1;
        let sessions = Sessions::new(SessionIds::new(b"", 1), Arc::new(config));
        let session = sessions.open(params("a"), 0).unwrap();
        let running = session.begin(&Id::from_number(1)).ok().unwrap();
        assert!(session.begin(&Id::from_number(1)).is_err());
        assert!(session.begin(&Id::from_number(2)).is_err());
        drop(running);
        assert!(session.begin(&Id::from_number(2)).is_ok());
        assert!((1..1_000).all(|n| sessions.subscribe(&session, &n.to_string()) == Some(true)));
        assert_eq!(["a", "a"].map(|uri| sessions.subscribe(&session, uri)), [Some(true), Some(false)]);
        assert_eq!(sessions.subscribe(&session, "b"), None);
        sessions.unsubscribe(&session, "a");
        assert_eq!(sessions.subscribe(&session, "b"), Some(true));
    }

    #[tokio::test]
    async fn a_newer_reader_replaces_the_older_and_gets_every_message_once() {
        let sessions = sessions(config::Session::default());
        let session = sessions.open(params("a"), 0).unwrap();
        let mut old = session.read(None).unwrap();
        session.push(bytes::Bytes::from_static(b"1"));
        let first = old.next().await.unwrap();
        assert_eq!(first, (EventId { stream: 0, number: 1 }, LoggedEvent::Message("1".into())));
        let mut new = session.read(None).unwrap();
        session.push(bytes::Bytes::from_static(b"2"));
        assert_eq!(old.next().await, None);
        assert_eq!(new.next().await.unwrap().1, LoggedEvent::Message("2".into()));
        drop(old);
        session.push(bytes::Bytes::from_static(b"3"));
        assert_eq!(new.next().await.unwrap().1, LoggedEvent::Message("3".into()));
        sessions.end(&session);
        assert_eq!(new.next().await, None);
    }

    #[tokio::test]
    async fn a_client_keeps_its_unread_result_while_another_one_fills_the_memory() {
        let sessions = sessions(config::Session { bytes_max: 100_000, ..config::Session::default() });
        let _full = sessions.open(SessionParams { described_bytes: 99_000, ..params("b") }, 0).unwrap();
        let session = sessions.open(params("a"), 0).unwrap();
        let (mut reader, result) = (session.open_stream(Id::from_number(7)), vec![b'x'; 5_000]);
        session.write(reader.stream(), LoggedEvent::Message(result.clone().into()), true);
        sessions.drop_unread(sessions.largest().unwrap());
        assert_eq!(reader.next().await.unwrap().1, LoggedEvent::Message(result.into()));
    }
}
