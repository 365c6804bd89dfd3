//! The sessions of this node, their limits, and their subscriptions.
//!
//! All sessions end in one place, whatever the reason, and free their resources there.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use super::account::{Account, Budget};
use super::copies::Copies;
use super::copy::SessionCopy;
use super::eviction::{Holders, Shortage};
use super::id::{ID_LENGTH_MAX, OpenedId, SessionIds};
use super::level::LevelCounts;
use super::session::{MOVED, Session, SessionParams, Shared};
use crate::auth::{ClientKey, Principal};
use crate::config::ServiceConfig;
use crate::mcp::refusal::Refusal;
use crate::telemetry::metrics::Registry;
use crate::util::clock;

/// Part of `session.bytes_max` that copies may take beside it.
const COPIES_PART: usize = 4;
/// Parts of the table, each with its own lock.
const SHARDS: usize = 32;
type Shard = Mutex<HashMap<Arc<str>, Arc<Session>>>;
type BySession = HashMap<Arc<str>, Arc<Session>>;

/// All sessions of this node.
pub struct Sessions {
    ids: SessionIds,
    shared: Arc<Shared>,
    shards: Box<[Shard]>,
    counts: Mutex<Counts>,
    /// By URI. A tree, as a hash table that grows reads all its keys again, and URIs may be long.
    listeners: Mutex<BTreeMap<Arc<str>, BySession>>,
    budget: Arc<Budget>,
    /// Rises whenever other nodes may have served sessions of this one without its knowledge.
    epoch: AtomicU32,
    /// Until then the epoch is known to be right, in milliseconds of the monotonic clock.
    confirmed_until_ms: AtomicU64,
}

#[derive(Default)]
struct Counts {
    all: usize,
    by_principal: HashMap<Principal, usize>,
    holders: Holders,
}

impl Sessions {
    /// No sessions; theirs will be `ids`. `metrics` gets the numbers of copies.
    #[must_use]
    pub fn new(ids: SessionIds, config: Arc<ServiceConfig>, metrics: Arc<Registry>) -> Sessions {
        let (node, bytes_max) = (ids.node(), config.session.bytes_max);
        let (tasks, levels) = (TaskTracker::new(), LevelCounts::default());
        let copies = Copies::new(bytes_max / COPIES_PART, metrics);
        Sessions {
            ids,
            budget: Budget::new(bytes_max),
            shared: Arc::new(Shared { node, config, tasks, levels, copies }),
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            counts: Mutex::default(),
            listeners: Mutex::default(),
            epoch: AtomicU32::new(MOVED + 1),
            confirmed_until_ms: AtomicU64::new(u64::MAX),
        }
    }

    /// The copies that this node holds.
    #[must_use]
    pub fn copies(&self) -> &Copies {
        &self.shared.copies
    }

    /// The content of `id`, if it is valid for `principal`, not too old, and not known to have ended.
    #[must_use]
    pub fn open_id(&self, id: &str, principal: &Principal) -> Option<OpenedId> {
        let opened =
            self.ids.open(id, principal).filter(|it| it.created_unix_ms() >= self.oldest_unix_ms())?;
        self.copies().get(id).is_none_or(|copy| !copy.has_ended()).then_some(opened)
    }

    /// Sessions that were opened before this time have reached `session.max_age_s`.
    #[must_use]
    pub fn oldest_unix_ms(&self) -> u64 {
        clock::unix_ms().saturating_sub(self.shared.config.session.max_age_s * 1_000)
    }

    /// The current epoch, for [`Sessions::take_over`].
    #[must_use]
    pub fn epoch(&self) -> u32 {
        self.epoch.load(Ordering::Relaxed)
    }

    /// Other nodes may have served sessions of this one. Each is compared with its copies before its next use.
    pub fn begin_epoch(&self) {
        self.epoch.fetch_add(1, Ordering::Relaxed);
    }

    /// Lets the epoch hold until `until_ms`. A process that was paused beyond that trusts no session.
    pub fn confirm_epoch(&self, now_ms: u64, until_ms: u64) {
        if now_ms >= self.confirmed_until_ms.load(Ordering::Relaxed) {
            self.begin_epoch();
        }
        self.confirmed_until_ms.store(until_ms, Ordering::Release);
    }

    /// Whether this node has the session `id` in its newest state.
    #[must_use]
    pub fn is_current(&self, id: &str, now_ms: u64) -> bool {
        let is_of_epoch = |session: &Arc<Session>| session.epoch.load(Ordering::Relaxed) == self.epoch();
        now_ms < self.confirmed_until_ms.load(Ordering::Acquire)
            && self.shard(id).lock().get(id).is_some_and(is_of_epoch)
    }

    /// Gives `session` the state in `copy`. Providers do not know of its subscriptions yet.
    pub fn restore(&self, session: &Arc<Session>, copy: &SessionCopy) {
        session.subscriptions().iter().for_each(|uri| self.unsubscribe(session, uri));
        copy.state.subscriptions.iter().for_each(|uri| _ = self.subscribe(session, uri));
        session.restore(copy);
    }

    /// Makes this node the owner of `session`, whose state was fetched in `epoch`. Its changes get a counter with
    /// `least_turn` or a later one. `calls_at`: former owners with running calls.
    pub fn take_over(&self, session: &Session, epoch: u32, least_turn: u64, calls_at: Vec<u64>) {
        session.begin_turn(least_turn, calls_at);
        session.epoch.store(epoch, Ordering::Relaxed);
    }

    /// The ids of this node's sessions.
    #[must_use]
    pub fn ids(&self) -> &SessionIds {
        &self.ids
    }

    /// Opens a new session, or rebuilds the session `id`. That one counts as moved until it is taken over.
    ///
    /// # Errors
    /// [`Refusal::SessionsFull`], [`Refusal::SessionBytesFull`] or [`Refusal::PrincipalSessionsFull`]. For
    /// the first two, [`Sessions::next_to_evict`] names the session to end.
    pub fn open(
        &self,
        id: Option<&str>,
        params: SessionParams,
        now_ms: u64,
    ) -> Result<Arc<Session>, Refusal> {
        let (id, epoch) = id.map_or_else(|| (self.ids.mint(&params), self.epoch()), |id| (id.into(), MOVED));
        let session = {
            let (mut counts, limits) = (self.counts.lock(), &self.shared.config.session);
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
            let session =
                Arc::new(Session::new(id, params, self.shared.clone(), account, (now_ms, number, epoch)));
            counts.holders.insert(session.clone(), kept);
            session
        };
        self.shard(session.id()).lock().insert(session.id().clone(), session.clone());
        if epoch != MOVED {
            session.copy_description();
        }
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
        let session =
            self.get(id).filter(|it| it.params().principal == *principal && !self.is_too_old(it))?;
        session.touch(now_ms);
        Some(session)
    }

    /// The session `id` of any principal, for the node itself.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<Session>> {
        (id.len() <= ID_LENGTH_MAX).then(|| self.shard(id).lock().get(id).cloned())?
    }

    /// Ends `session` on this node and frees everything it held. False if it had ended already.
    pub fn end(&self, session: &Arc<Session>) -> bool {
        let mut shard = self.shard(session.id()).lock();
        // It may have been rebuilt since.
        if !shard.get(session.id()).is_some_and(|known| Arc::ptr_eq(known, session)) {
            return false;
        }
        shard.remove(session.id());
        drop(shard);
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

    /// Whether `session` was idle for as long as it may, or has reached `session.max_age_s`.
    #[must_use]
    pub fn is_due(&self, session: &Session, now_ms: u64) -> bool {
        session.is_idle(now_ms) || self.is_too_old(session)
    }

    fn is_too_old(&self, session: &Session) -> bool {
        session.params().created_unix_ms.is_some_and(|created_ms| created_ms < self.oldest_unix_ms())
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
        self.shared.tasks.len()
    }

    /// Memory used by sessions: client descriptions, URIs, and events for replay.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.budget.used()
    }

    fn unlisten(&self, uri: &str, session: &Session) {
        let mut listeners = self.listeners.lock();
        if let Some(sessions) = listeners.get_mut(uri) {
            if sessions.get(session.id()).is_some_and(|known| std::ptr::eq(&**known, session)) {
                sessions.remove(session.id());
            }
            if sessions.is_empty() {
                listeners.remove(uri);
            }
        }
    }

    /// By the last bytes of the id: ids end with a random tag, and invalid ids may fall anywhere.
    fn shard(&self, id: &str) -> &Shard {
        let sum = id.bytes().rev().take(4).fold(0_usize, |sum, byte| sum * 31 + usize::from(byte));
        &self.shards[sum % SHARDS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;
    use crate::mcp::{ClientCapabilities, Id, LEGACY_LATEST, SessionPort};
    use crate::session::{EventId, LoggedEvent};

    fn sessions(session: config::Session) -> Sessions {
        Sessions::new(
            SessionIds::new(b"", 1),
            Arc::new(ServiceConfig { session, ..ServiceConfig::default() }),
            Arc::default(),
        )
    }

    fn sweep(sessions: &Sessions, now_ms: u64) -> Vec<Arc<Session>> {
        (0..)
            .map_while(|part| sessions.part(part))
            .flatten()
            .filter(|it| sessions.is_due(it, now_ms) && sessions.end(it))
            .collect()
    }

    fn params(principal: &str) -> SessionParams {
        SessionParams {
            principal: principal.into(),
            version: LEGACY_LATEST,
            capabilities: ClientCapabilities::of_flags(0).clone(),
            client_info: None,
            described_bytes: 0,
            address: [127, 0, 0, 1].into(),
            created_unix_ms: Some(clock::unix_ms()),
        }
    }

    #[test]
    fn the_limits_of_node_and_principal_hold_and_are_given_back() {
        let sessions =
            sessions(config::Session { per_node_max: 3, per_principal_max: 2, ..config::Session::default() });
        let first = sessions.open(None, params("a"), 0).unwrap();
        sessions.open(None, params("a"), 0).unwrap();
        assert_eq!(sessions.open(None, params("a"), 0).err(), Some(Refusal::PrincipalSessionsFull));
        sessions.open(None, params("b"), 0).unwrap();
        assert_eq!(sessions.open(None, params("c"), 0).err(), Some(Refusal::SessionsFull));
        assert!(sessions.end(&first));
        assert!(!sessions.end(&first), "a session ended twice");
        sessions.open(None, params("a"), 0).unwrap();
        assert_eq!(sessions.len(), 3);
    }

    #[test]
    fn one_clients_without_credentials_do_not_lock_the_others_out() {
        let sessions = sessions(config::Session { per_principal_max: 1, ..config::Session::default() });
        sessions.open(None, params("anonymous"), 0).unwrap();
        sessions.open(None, params("anonymous"), 0).unwrap();
    }

    #[test]
    fn a_session_that_its_client_never_used_ends_sooner() {
        let sessions = sessions(config::Session::default());
        let used = sessions.open(None, params("a"), 0).unwrap();
        sessions.open(None, params("a"), 0).unwrap();
        assert!(sessions.find(used.id(), &"a".into(), 0).is_some());
        assert_eq!(sweep(&sessions, 59_999).len(), 0);
        let ended = sweep(&sessions, 60_000);
        assert!(ended.len() == 1 && ended[0].id() != used.id());
        assert_eq!(sweep(&sessions, 1_800_000).len(), 1);
    }

    #[test]
    fn a_session_of_another_principal_appears_not_to_exist() {
        let sessions = sessions(config::Session::default());
        let session = sessions.open(None, params("alice"), 0).unwrap();
        assert!(sessions.find(session.id(), &"alice".into(), 0).is_some());
        assert!(sessions.find(session.id(), &"mallory".into(), 0).is_none());
        assert!(sessions.find("1.00", &"alice".into(), 0).is_none());
        sessions.end(&session);
        assert!(sessions.find(session.id(), &"alice".into(), 0).is_none());
    }

    #[test]
    fn idle_sessions_end_on_time_and_open_streams_or_requests_keep_them() {
        let sessions = sessions(config::Session { idle_s: 1, ..config::Session::default() });
        let idle = sessions.open(None, params("a"), 0).unwrap();
        let reading = sessions.open(None, params("a"), 0).unwrap();
        let reader = reading.read(None).unwrap();
        let busy = sessions.open(None, params("a"), 0).unwrap();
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
        let session = sessions.open(None, params("a"), 0).unwrap();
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
    fn the_first_change_of_a_new_owner_wins_over_those_that_the_last_one_had_not_copied() {
        let (home, other) = (sessions(config::Session::default()), sessions(config::Session::default()));
        let first = home.open(None, params("a"), 0).unwrap();
        assert!(first.copy().is_none() && home.copies().take_pending().is_empty());
        assert_eq!(home.subscribe(&first, "copied"), Some(true));
        let copy = first.copy().unwrap();
        (0..100).for_each(|uri| _ = home.subscribe(&first, &uri.to_string()));
        let second = other.open(Some(first.id()), params("a"), 0).unwrap();
        other.restore(&second, &copy);
        other.take_over(&second, other.epoch(), 0, Vec::new());
        assert_eq!(second.copy().map(|it| (it.counter, it.state)), Some((copy.counter, copy.state)));
        other.unsubscribe(&second, "copied");
        assert!(second.counter() > first.counter());
    }

    #[test]
    fn a_session_that_was_rebuilt_without_its_copy_replaces_it_only_by_a_change_of_its_client() {
        let (home, other) = (sessions(config::Session::default()), sessions(config::Session::default()));
        let first = home.open(None, params("a"), 0).unwrap();
        _ = home.subscribe(&first, "copied");
        let second = other.open(Some(first.id()), params("a"), 0).unwrap();
        other.take_over(&second, other.epoch(), 9, Vec::new());
        crate::mcp::SessionPort::change_at_upstream(&*second, "up", &|at| at.has_state = true);
        assert!(second.copy().is_some() && second.counter() < first.counter());
        _ = other.subscribe(&second, "new");
        assert!(second.counter() > first.counter());
    }

    #[test]
    fn a_process_that_was_paused_trusts_no_session_until_it_has_fetched_it_again() {
        let sessions = sessions(config::Session::default());
        sessions.confirm_epoch(0, 100);
        let session = sessions.open(None, params("a"), 0).unwrap();
        assert_eq!([99, 100].map(|now_ms| sessions.is_current(session.id(), now_ms)), [true, false]);
        sessions.confirm_epoch(100, 200);
        assert!(!sessions.is_current(session.id(), 100));
        sessions.take_over(&session, sessions.epoch(), 0, Vec::new());
        assert!(sessions.is_current(session.id(), 100));
    }

    #[test]
    fn requests_and_subscriptions_of_a_session_are_bounded() {
        let mut config = ServiceConfig::default();
        config.limits.requests_in_flight = 1;
        let sessions = Sessions::new(SessionIds::new(b"", 1), Arc::new(config), Arc::default());
        let session = sessions.open(None, params("a"), 0).unwrap();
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
        let session = sessions.open(None, params("a"), 0).unwrap();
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
        let _full = sessions.open(None, SessionParams { described_bytes: 99_000, ..params("b") }, 0).unwrap();
        let session = sessions.open(None, params("a"), 0).unwrap();
        let (mut reader, result) = (session.open_stream(Id::from_number(7)), vec![b'x'; 5_000]);
        session.write(reader.stream(), LoggedEvent::Message(result.clone().into()), true);
        sessions.drop_unread(sessions.largest().unwrap());
        assert_eq!(reader.next().await.unwrap().1, LoggedEvent::Message(result.into()));
    }
}
