//! Subscriptions of clients to resources of an upstream.
//!
//! The node counts the clients of each resource, and subscribes to it again on each new connection. If it may
//! have missed a change, it sends the clients a notification of one.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::connections::{Connections, SharedConnection};
use crate::auth::ClientKey;
use crate::mcp::{Era, Event, LogLevel, Method, RawObject};
use crate::upstream::catalog::ServerDescription;
use crate::upstream::client::{McpClient, handshake};
use crate::upstream::failure::Failure;
use crate::upstream::health::backoff::{Backoff, jitter};
use crate::upstream::options::START_TIMEOUT;
use crate::upstream::permits::{NoPermit, part_of};

/// Shortest and longest backoff before a listen stream is opened again, in milliseconds.
const LISTEN_BACKOFF_MS: (u64, u64) = (500, 60_000);
/// Longest wait for the acknowledgement of such a stream.
const ACKNOWLEDGE_MAX: Duration = Duration::from_secs(5);
/// Time in which changes of the resources are taken together.
const SETTLE: Duration = Duration::from_millis(50);
/// Most resources wanted at one upstream.
pub(crate) const URIS_MAX: usize = 100_000;
/// Resources for which an upstream is asked at the same time.
const AT_ONCE: usize = 16;

/// Resources that the clients behind a connection want to know about.
#[derive(Default)]
pub(crate) struct Subscriptions {
    state: Mutex<Wanted>,
    changed: Notify,
}

#[derive(Default)]
struct Wanted {
    /// A tree, as a hash table that grows reads all its keys again, and URIs may be long.
    uris: BTreeMap<Arc<str>, Interest>,
    /// Those for which the upstream may have to be asked.
    changed: BTreeSet<Arc<str>>,
    /// Number of resources that each client has wanted first.
    by_client: HashMap<ClientKey, usize>,
    /// Another node continues the session with its subscriptions, so none may be ended.
    is_left: bool,
}

/// Clients that want one resource.
#[derive(Default)]
struct Interest {
    holders: usize,
    /// The client that wanted it first.
    first: Option<ClientKey>,
    /// The upstream may have been asked for it, so it must be told when no client wants it any more.
    is_asked: bool,
    /// The upstream has accepted the subscription on the current connection.
    is_taken: bool,
    /// The resource may have changed while the upstream had no subscription.
    has_missed: bool,
    waiting: Vec<oneshot::Sender<Result<(), Failure>>>,
}

impl Subscriptions {
    /// `client` wants `uri` too. One client may add `percent` of the resources.
    pub(crate) fn hold(
        self: &Arc<Self>,
        uri: &str,
        client: ClientKey,
        percent: u32,
    ) -> Result<Subscription, NoPermit> {
        let state = &mut *self.state.lock();
        if !state.uris.contains_key(uri) {
            if state.uris.len() >= URIS_MAX {
                return Err(NoPermit::Full);
            }
            let added = state.by_client.entry(client).or_default();
            if *added >= part_of(URIS_MAX, percent) {
                return Err(NoPermit::ClientFull);
            }
            *added += 1;
        }
        let uri = state.uris.get_key_value(uri).map_or_else(|| Arc::from(uri), |(known, _)| known.clone());
        let interest = state.uris.entry(uri.clone()).or_default();
        interest.is_asked |= interest.holders == 0 && state.changed.contains(&uri);
        interest.holders += 1;
        interest.first.get_or_insert(client);
        Ok(Subscription { all: self.clone(), uri })
    }

    fn ask_for(&self, changed: &mut BTreeSet<Arc<str>>, uri: &Arc<str>) {
        changed.insert(uri.clone());
        self.changed.notify_one();
    }

    /// Ends no more subscriptions at the upstream.
    pub(crate) fn leave(&self) {
        self.state.lock().is_left = true;
    }

    /// Whether no client wants anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().uris.is_empty()
    }

    /// Resolves when others are wanted than at the last [`Subscriptions::all`].
    async fn changed(&self) {
        while self.state.lock().changed.is_empty() {
            self.changed.notified().await;
        }
    }

    /// The upstream has none of them: the connection or stream is new.
    fn start_over(&self) {
        let state = &mut *self.state.lock();
        for interest in state.uris.values_mut() {
            interest.has_missed |= std::mem::take(&mut interest.is_taken);
        }
        state.changed = state.uris.keys().cloned().collect();
    }

    /// All resources, to ask for them at once.
    fn all(&self) -> Vec<Arc<str>> {
        let state = &mut *self.state.lock();
        state.changed.clear();
        state.uris.values_mut().for_each(|interest| interest.is_asked = true);
        state.uris.keys().cloned().collect()
    }

    /// The next resource about which the upstream may have to be asked, except `busy` ones, and whether it is
    /// wanted.
    fn next(&self, busy: &BTreeSet<Arc<str>>) -> Option<(Arc<str>, bool)> {
        let mut state = self.state.lock();
        let uri = state.changed.iter().find(|uri| !busy.contains(*uri))?.clone();
        state.changed.remove(&uri);
        let is_wanted = state.uris.get_mut(&uri).map(|interest| interest.is_asked = true).is_some();
        Some((uri, is_wanted))
    }

    /// Notes the upstream's response for `uri`. Returns whether its clients may have missed changes.
    fn responded(&self, uri: &str, response: &Result<(), Failure>) -> bool {
        let mut state = self.state.lock();
        let Some(interest) = state.uris.get_mut(uri) else { return false };
        interest.is_taken = response.is_ok();
        for waiting in interest.waiting.drain(..) {
            let _ = waiting.send(response.clone());
        }
        interest.is_taken && std::mem::take(&mut interest.has_missed)
    }

    /// Subscribes at an upstream that knows sessions, on a new connection and after a break of its stream. After a
    /// break it also sets the log `level` again. Follows each change from then on. Calls `missed` for resources that
    /// may have changed meanwhile. Never ends.
    pub(crate) async fn follow(
        &self,
        client: &Arc<McpClient>,
        level: impl Fn() -> Option<LogLevel>,
        missed: impl Fn(&str),
    ) {
        loop {
            tokio::select! {
                () = client.reopened() => set_level(client, level()).await,
                () = self.follow_from_start(client, &missed) => {}
            }
        }
    }

    async fn follow_from_start(&self, client: &Arc<McpClient>, missed: impl Fn(&str)) {
        self.start_over();
        let (mut subscribed, mut busy) = (BTreeSet::new(), BTreeSet::new());
        let mut asked = FuturesUnordered::new();
        let note = |uri: &str, response: &_| {
            if self.responded(uri, response) {
                missed(uri);
            }
        };
        loop {
            while asked.len() < AT_ONCE
                && let Some((uri, is_wanted)) = self.next(&busy)
            {
                if is_wanted == subscribed.contains(&uri) {
                    note(&uri, &Ok(()));
                    continue;
                }
                busy.insert(uri.clone());
                let method =
                    if is_wanted { Method::ResourcesSubscribe } else { Method::ResourcesUnsubscribe };
                asked.push(async move {
                    let params = RawObject::one("uri", &*uri);
                    let response = client.ask(Era::Legacy, method, params, START_TIMEOUT).await;
                    (uri, is_wanted, response.map(drop))
                });
            }
            tokio::select! {
                Some((uri, was_wanted, response)) = asked.next() => {
                    busy.remove(&uri);
                    if !was_wanted {
                        subscribed.remove(&uri);
                        continue;
                    }
                    note(&uri, &response);
                    if response.is_ok() {
                        subscribed.insert(uri);
                    }
                }
                () = self.changed.notified() => {}
            }
        }
    }
}

/// Sets the log `level` at an upstream that knows sessions. A refusal is no error.
pub(super) async fn set_level(client: &Arc<McpClient>, level: Option<LogLevel>) {
    if let Some(level) = level {
        let _ =
            client.ask(Era::Legacy, Method::SetLevel, RawObject::one("level", &level), START_TIMEOUT).await;
    }
}

/// A client's interest in one resource, until it is dropped.
pub(crate) struct Subscription {
    all: Arc<Subscriptions>,
    uri: Arc<str>,
}

impl Subscription {
    /// Waits until the upstream has taken it, over the connection of `client`.
    ///
    /// # Errors
    /// The upstream refuses it, or the connection ends.
    pub(crate) async fn taken(&self, client: &McpClient) -> Result<(), Failure> {
        let responded = {
            let state = &mut *self.all.state.lock();
            let Some(interest) = state.uris.get_mut(&self.uri).filter(|interest| !interest.is_taken) else {
                return Ok(());
            };
            let (response, responded) = oneshot::channel();
            interest.waiting.retain(|waiting| !waiting.is_closed());
            interest.waiting.push(response);
            self.all.ask_for(&mut state.changed, &self.uri);
            responded
        };
        tokio::select! {
            response = responded => response.unwrap_or(Ok(())),
            () = client.closed().cancelled() => {
                Err(Failure::Closed(client.close_reason().unwrap_or_else(|| "the connection ended".into())))
            }
        }
    }

    /// Lets the client go on before the upstream has accepted the subscription. After that the client is
    /// notified, in case the resource has changed meanwhile.
    pub(crate) fn rely(&self) {
        let state = &mut *self.all.state.lock();
        if let Some(interest) = state.uris.get_mut(&self.uri).filter(|interest| !interest.is_taken) {
            interest.has_missed = true;
            self.all.ask_for(&mut state.changed, &self.uri);
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let state = &mut *self.all.state.lock();
        let Some(interest) = state.uris.get_mut(&self.uri) else { return };
        interest.holders -= 1;
        if interest.holders == 0 {
            if let Some(Entry::Occupied(mut added)) = interest.first.map(|first| state.by_client.entry(first))
            {
                *added.get_mut() -= 1;
                if *added.get() == 0 {
                    added.remove();
                }
            }
            // Otherwise resources that come and go would pile up while the upstream is down.
            match state.uris.remove(&self.uri).is_some_and(|interest| interest.is_asked && !state.is_left) {
                true => self.all.ask_for(&mut state.changed, &self.uri),
                false => _ = state.changed.remove(&self.uri),
            }
        }
    }
}

/// Keeps a shared connection in line with the log level and the resources that clients want. Never ends.
pub(crate) async fn keep_in_line(connections: &Connections, shared: &SharedConnection) {
    let tell = |uri: &str| connections.state.tell(Event::ResourceUpdated { uri: uri.into() });
    let by_session = async |era| {
        let level = move || connections.log_level.lock().filter(|_| era == Era::Legacy);
        if shared.legacy.is_some() {
            set_level(&shared.client, level()).await;
            connections.subscriptions(era).follow(&shared.client, level, tell).await;
        }
    };
    let modern = async {
        match &shared.modern {
            Some(description) => listen(connections, shared, description, tell).await,
            // Clients asked before the node knew that it speaks only the other era.
            None if !connections.state.catalogs.may_support(Era::Modern) => by_session(Era::Modern).await,
            None => {}
        }
    };
    tokio::join!(modern, by_session(Era::Legacy), std::future::pending::<()>());
}

/// Holds one `subscriptions/listen` while there is something to listen for. Never ends.
///
/// If the resources change, the old stream stays until the new one is acknowledged, so nothing is missed.
async fn listen(
    connections: &Connections,
    shared: &SharedConnection,
    description: &ServerDescription,
    missed: impl Fn(&str),
) {
    let subscriptions = connections.subscriptions(Era::Modern);
    let mut backoff = Backoff::new(LISTEN_BACKOFF_MS);
    let (mut old, mut has_missed) = (None, false);
    subscriptions.start_over();
    loop {
        let uris = subscriptions.all();
        let taken = || uris.iter().filter(|uri| subscriptions.responded(uri, &Ok(())));
        let Some(params) = handshake::listen_params(description, &uris) else {
            old = None;
            subscriptions.changed().await;
            continue;
        };
        let mut stream = Box::pin(shared.client.listen(params));
        let mut opened = Box::pin(tokio::time::timeout(ACKNOWLEDGE_MAX, shared.sink.acknowledged()));
        let (mut is_open, began) = (false, tokio::time::Instant::now());
        let refused = loop {
            tokio::select! {
                is_refused = &mut stream => break Some(is_refused),
                _ = until_end(&mut old) => old = None,
                _ = &mut opened, if !is_open => {
                    is_open = true;
                    // It may hold changes from before the acknowledgement.
                    if let Some(old) = old.take() {
                        let _ = tokio::time::timeout(SETTLE, old).await;
                    }
                    if std::mem::take(&mut has_missed) {
                        connections.changes.anything();
                    }
                    taken().for_each(|uri| missed(uri));
                }
                // Only then: one that is not open yet cannot take the place of another.
                () = subscriptions.changed(), if is_open => {
                    // Many clients come at the same time.
                    tokio::time::sleep(SETTLE).await;
                    break None;
                }
            }
        };
        let Some(is_refused) = refused else {
            old = Some(stream);
            continue;
        };
        (old, has_missed) = (None, true);
        if is_refused {
            // Its clients do without.
            taken().for_each(drop);
            subscriptions.changed().await;
        }
        subscriptions.start_over();
        if is_open {
            backoff.ended(began.elapsed());
        }
        tokio::time::sleep(backoff.delay(jitter())).await;
    }
}

async fn until_end(stream: &mut Option<impl Future + Unpin>) {
    match stream {
        Some(stream) => drop(stream.await),
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: ClientKey = ClientKey::Principal([1; 16]);

    #[test]
    fn one_client_cannot_subscribe_to_all_resources_that_an_upstream_may_have() {
        let (all, other) = (Arc::new(Subscriptions::default()), ClientKey::Principal([2; 16]));
        let mut held: Vec<_> = (0..).map_while(|n: u32| all.hold(&n.to_string(), CLIENT, 1).ok()).collect();
        assert_eq!(held.len(), URIS_MAX / 100);
        assert!(all.hold("new", other, 1).is_ok() && all.hold("0", CLIENT, 1).is_ok());
        held.pop();
        assert!(all.hold("new", CLIENT, 1).is_ok());
    }

    #[tokio::test]
    async fn an_upstream_is_asked_for_the_first_client_of_a_resource_and_after_the_last() {
        let all = Arc::new(Subscriptions::default());
        let none = BTreeSet::new();
        let (first, second) = (all.hold("a", CLIENT, 50).unwrap(), all.hold("a", CLIENT, 50).unwrap());
        first.rely();
        assert_eq!(all.next(&none), Some(("a".into(), true)));
        assert!(all.responded("a", &Ok(())), "its client did not wait");
        second.rely();
        assert!(!all.responded("a", &Ok(())));
        drop(first);
        assert_eq!(all.next(&none), None);
        drop(second);
        assert_eq!(all.next(&none), Some(("a".into(), false)));
        assert!(all.is_empty());
    }

    #[test]
    fn resources_that_come_and_go_while_the_upstream_is_down_leave_nothing_behind() {
        let all = Arc::new(Subscriptions::default());
        let hold = |uri| all.hold(uri, CLIENT, 50).inspect(Subscription::rely).unwrap();
        let known = hold("known");
        all.next(&BTreeSet::new());
        drop(known);
        drop(["a", "known", "b"].map(hold));
        assert_eq!(all.state.lock().changed, ["known".into()].into());
    }

    #[tokio::test]
    async fn on_a_new_connection_all_are_asked_for_again_and_have_missed_changes() {
        let all = Arc::new(Subscriptions::default());
        let _held = ["a", "b"].map(|uri| all.hold(uri, CLIENT, 50).unwrap());
        assert!(!all.responded("a", &Ok(())));
        all.start_over();
        assert_eq!(all.all(), ["a".into(), "b".into()]);
        assert!(all.responded("a", &Ok(())));
        assert!(!all.responded("b", &Ok(())), "it was never there");
    }
}
