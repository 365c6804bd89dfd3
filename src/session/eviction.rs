//! The sessions of each client, in the order in which they are ended if sessions or memory run out:
//! the client with the highest use loses its session that has been idle longest, never the new client. If none
//! is idle, a session that only has an open stream gives way to a client that uses less than half as much.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::account::HolderBytes;
use super::session::Session;
use crate::auth::ClientKey;

/// Sessions looked at before none is found that is idle: one with a stream or a running request stays.
const LOOKED_AT_MAX: usize = 64;

/// A lack for which a session has to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Slots for sessions.
    Sessions,
    /// Bytes that sessions keep.
    Bytes,
}

/// All sessions by client.
#[derive(Default)]
pub(super) struct Holders {
    by_client: HashMap<ClientKey, SessionsOfClient>,
    by_count: BTreeSet<(usize, ClientKey)>,
    next: u64,
}

/// The sessions of one client.
struct SessionsOfClient {
    kept: Arc<HolderBytes>,
    /// Ordered by the last use, as far as it was checked, and then by age.
    queue: BTreeMap<(u64, u64), Arc<Session>>,
}

impl Holders {
    /// The bytes of `client`.
    pub(super) fn kept(&self, client: ClientKey) -> Arc<HolderBytes> {
        let known = self.by_client.get(&client).map(|holder| holder.kept.clone());
        known.unwrap_or_else(|| Arc::new(HolderBytes::new(client)))
    }

    /// The number of the next session.
    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn insert(&mut self, session: Arc<Session>, kept: Arc<HolderBytes>) {
        let client = kept.client;
        let key = (session.position.queued_ms.load(Ordering::Relaxed), session.position.number);
        let holder =
            self.by_client.entry(client).or_insert_with(|| SessionsOfClient { kept, queue: BTreeMap::new() });
        self.by_count.remove(&(holder.queue.len(), client));
        holder.queue.insert(key, session);
        self.by_count.insert((holder.queue.len(), client));
    }

    pub(super) fn remove(&mut self, session: &Session) {
        let client = session.client();
        let Some(holder) = self.by_client.get_mut(&client) else { return };
        let count = holder.queue.len();
        let key = (session.position.queued_ms.load(Ordering::Relaxed), session.position.number);
        if holder.queue.remove(&key).is_none() {
            return;
        }
        self.by_count.remove(&(count, client));
        if count == 1 {
            self.by_client.remove(&client);
        } else {
            self.by_count.insert((count - 1, client));
        }
    }

    /// The client that uses most of what is short.
    pub(super) fn largest(&self, shortage: Shortage) -> Option<ClientKey> {
        match shortage {
            Shortage::Sessions => Some(self.by_count.last()?.1),
            Shortage::Bytes => Some(*self.by_client.iter().max_by_key(|(_, holder)| holder.kept.bytes())?.0),
        }
    }

    /// The sessions of `client`.
    pub(super) fn of(&self, client: ClientKey) -> impl Iterator<Item = &Arc<Session>> {
        self.by_client.get(&client).into_iter().flat_map(|holder| holder.queue.values())
    }

    /// The session that has to go, for one of `newcomer` if given. Never one with a running request.
    pub(super) fn next_to_evict(
        &mut self,
        shortage: Shortage,
        newcomer: Option<ClientKey>,
        now_ms: u64,
    ) -> Option<Arc<Session>> {
        let largest = self.largest(shortage)?;
        self.idle_longest(largest, now_ms).or_else(|| {
            let used = |client| match (self.by_client.get(&client), shortage) {
                (None, _) => 0,
                (Some(holder), Shortage::Sessions) => holder.queue.len(),
                (Some(holder), Shortage::Bytes) => holder.kept.bytes(),
            };
            newcomer.filter(|newcomer| 2 * (used(*newcomer) + 1) <= used(largest))?;
            self.of(largest).find(|session| !session.is_serving()).cloned()
        })
    }

    fn idle_longest(&mut self, client: ClientKey, now_ms: u64) -> Option<Arc<Session>> {
        let holder = self.by_client.get_mut(&client)?;
        for _ in 0..LOOKED_AT_MAX {
            let (key, session) = holder.queue.pop_first()?;
            // A busy session moves behind all that were used until now.
            let idle_since_ms = session.idle_since_ms();
            let used_ms = idle_since_ms.unwrap_or(now_ms + 1).max(key.0);
            session.position.queued_ms.store(used_ms, Ordering::Relaxed);
            holder.queue.insert((used_ms, key.1), session.clone());
            if idle_since_ms.is_some() && used_ms == key.0 {
                return Some(session);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::Sessions;
    use super::*;
    use crate::config::{self, ServiceConfig};
    use crate::mcp::LEGACY_LATEST;
    use crate::mcp::refusal::Refusal;
    use crate::session::SessionIds;
    use crate::session::SessionParams;

    fn sessions(session: config::Session) -> Sessions {
        Sessions::new(
            SessionIds::new(b"", 1),
            Arc::new(ServiceConfig { session, ..ServiceConfig::default() }),
            Arc::default(),
        )
    }

    fn open(sessions: &Sessions, address: &str, bytes: usize, now_ms: u64) -> Result<Arc<Session>, Refusal> {
        let params = SessionParams {
            created_unix_ms: None,
            principal: crate::auth::Principal::ANONYMOUS,
            version: LEGACY_LATEST,
            capabilities: Arc::default(),
            client_info: None,
            described_bytes: bytes,
            address: address.parse().unwrap(),
        };
        sessions.open(None, params, now_ms)
    }

    fn goes(sessions: &Sessions, shortage: Shortage, now_ms: u64) -> Option<Arc<str>> {
        sessions.next_to_evict(shortage, None, now_ms).map(|session| session.id().clone())
    }

    #[test]
    fn the_address_with_most_sessions_loses_the_one_that_is_idle_longest() {
        let sessions = sessions(config::Session { per_node_max: 4, ..config::Session::default() });
        let honest = open(&sessions, "127.0.0.1", 0, 0).unwrap();
        let many: Vec<_> = (1..4).map(|ms| open(&sessions, "127.0.0.2", 0, ms).unwrap()).collect();
        assert_eq!(open(&sessions, "127.0.0.3", 0, 5).err(), Some(Refusal::SessionsFull));
        assert_eq!(goes(&sessions, Shortage::Sessions, 5).as_ref(), Some(many[0].id()));
        many[0].touch(6);
        assert_eq!(goes(&sessions, Shortage::Sessions, 6).as_ref(), Some(many[1].id()));
        let reader = many[1].read(None).unwrap();
        assert_eq!(goes(&sessions, Shortage::Sessions, 7).as_ref(), Some(many[2].id()));
        sessions.end(&many[2]);
        sessions.end(&many[0]);
        assert!(open(&sessions, "127.0.0.3", 0, 8).is_ok());
        drop((honest, reader));
    }

    #[test]
    fn sessions_with_streams_are_ended_only_for_a_client_that_has_far_fewer() {
        let sessions = sessions(config::Session { per_node_max: 2, ..config::Session::default() });
        let first = open(&sessions, "127.0.0.2", 0, 9).unwrap();
        let mut readers = vec![first.read(None).unwrap()];
        let second = open(&sessions, "127.0.0.2", 0, 9).unwrap();
        assert_eq!(goes(&sessions, Shortage::Sessions, 9).as_ref(), Some(second.id()), "in one millisecond");
        readers.push(second.read(None).unwrap());
        assert_eq!(goes(&sessions, Shortage::Sessions, 9), None);
        let goes_for = |last| {
            sessions.next_to_evict(Shortage::Sessions, Some(ClientKey::Address([127, 0, 0, last].into())), 9)
        };
        assert!(goes_for(2).is_none() && goes_for(1).is_some());
        let running = [&first, &second].map(|session| session.begin(&crate::mcp::Id::from_number(1)).ok());
        assert!(goes_for(1).is_none(), "no running call is lost");
        drop((readers, running));
        assert!(goes(&sessions, Shortage::Sessions, 9).is_some());
    }

    #[test]
    fn the_address_with_most_bytes_loses_a_session_even_if_another_has_more_sessions() {
        let sessions = sessions(config::Session { bytes_max: 65_536, ..config::Session::default() });
        let large: Vec<_> = (0..2).map(|_| open(&sessions, "127.0.0.2", 30_000, 0).unwrap()).collect();
        let small: Vec<_> = (0..3).map(|_| open(&sessions, "127.0.0.1", 100, 0).unwrap()).collect();
        assert_eq!(open(&sessions, "127.0.0.3", 6_000, 1).err(), Some(Refusal::SessionBytesFull));
        assert_eq!(goes(&sessions, Shortage::Bytes, 1).as_ref(), Some(large[0].id()));
        sessions.end(&large[0]);
        assert!(open(&sessions, "127.0.0.3", 6_000, 1).is_ok());
        drop(small);
    }

    #[test]
    fn bytes_of_descriptions_and_subscriptions_are_given_back() {
        let sessions = sessions(config::Session::default());
        let session = open(&sessions, "127.0.0.2", 1_000, 0).unwrap();
        assert_eq!(sessions.subscribe(&session, "test://x"), Some(true));
        assert_eq!(sessions.subscribe(&session, "test://x"), Some(false));
        let subscribed = sessions.kept_bytes();
        assert_eq!(subscribed, 1_000 + crate::session::subscription_bytes("test://x"));
        assert_eq!(sessions.subscribe(&session, "test://y"), Some(true));
        sessions.unsubscribe(&session, "test://y");
        sessions.unsubscribe(&session, "test://y");
        assert_eq!(sessions.kept_bytes(), subscribed);
        sessions.end(&session);
        sessions.unsubscribe(&session, "test://x");
        assert_eq!(sessions.kept_bytes(), 0);
    }

    #[tokio::test]
    async fn memory_for_replay_is_freed_before_it_runs_out() {
        let sessions = sessions(config::Session { bytes_max: 65_536, ..config::Session::default() });
        let session = open(&sessions, "127.0.0.2", 0, 0).unwrap();
        let mut short = std::pin::pin!(sessions.short_of_bytes());
        session.push_level(vec![b'x'; 60_000].into());
        assert!(futures_util::poll!(short.as_mut()).is_pending());
        session.push_level(vec![b'y'; 2_000].into());
        assert!(futures_util::poll!(short.as_mut()).is_ready());
        assert!(!sessions.is_low() && sessions.has_room(0));
        sessions.end(&session);
        assert!(sessions.is_low());
    }
}
