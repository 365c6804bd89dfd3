//! `subscriptions/listen`: a modern request whose response is a stream of changes, until the client or the
//! node ends it.
//!
//! The first message acknowledges the accepted part of the request. Several changes may arrive as one
//! notification. If a provider accepts a subscription only after the acknowledgement, the client is notified
//! that the resource may have changed. A subscription beyond the client's share ends the stream with an error.

use std::collections::{HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use super::authorize::Permitted;
use super::changes::{Versions, resource};
use super::context::Inbound;
use super::dispatch::lost;
use super::subscription_guard::SubscriptionGuard;
use super::{Pipeline, bounds, capabilities};
use crate::admission::Slot;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Catalog, Era, Event, Id, ListKind, Method, RawJson, RawObject, Request, RpcError, TaskName,
    encode_error, encode_modern_result, encode_notification, raw,
};
use crate::memory::{Charge, Eviction};
use crate::session::subscription_bytes;
use crate::util::timer::Deadline;

/// Bytes that a stream takes.
const STREAM_BYTES: usize = 2_048;
/// Further bytes of one that names resources or tasks: a task, and its receiver of events.
const NAMED_BYTES: usize = 8_192;
/// Most resources and tasks of one stream.
const NAMES_MAX: usize = 1_000;
const SUBSCRIPTION_ID: &str = "io.modelcontextprotocol/subscriptionId";

/// The lists that a filter has a flag for.
const FLAGGED: [ListKind; 3] = [ListKind::Tools, ListKind::Prompts, ListKind::Resources];

/// Changes for which a client listens.
#[derive(Debug, Default)]
struct Filter {
    lists: Vec<ListKind>,
    uris: HashSet<String>,
    tasks: HashSet<String>,
}

/// Time for which the acknowledgement waits for the providers of the resources.
const ACKNOWLEDGE_WITHIN: Duration = Duration::from_millis(500);

/// One open listening stream.
pub(super) struct Listening {
    pipeline: Arc<Pipeline>,
    id: Id,
    slot: Option<Arc<Slot>>,
    lists: Vec<ListKind>,
    catalog: watch::Receiver<Arc<Catalog>>,
    /// Versions of the lists that the client knows; `None` before the acknowledgement.
    seen: Option<Versions>,
    /// Most clients listen only for lists.
    named: Option<Box<NamedChanges>>,
    /// Notifications about the last change that are not sent yet.
    unsent: VecDeque<(Method, RawObject)>,
    /// Its memory, and the signal that ends it if another client needs that. `None` after the last message.
    charge: Option<(Charge, Arc<Eviction>)>,
}

/// The resources and tasks for which a client listens.
struct NamedChanges {
    caller: Caller,
    uris: HashSet<String>,
    /// By the task, the id that the client gave.
    tasks: HashMap<TaskName, String>,
    events: broadcast::Receiver<Event>,
    subscription: Option<SubscriptionGuard>,
    /// Subscriptions that are being made, and the end of the wait for them.
    subscribing: Option<(SubscriptionGuard, Deadline)>,
}

/// Something that a client may have to be notified of.
enum NamedChange {
    /// The subscriptions are made, or have taken too long.
    Subscribed,
    /// Events were missed, so anything may have changed.
    Missed,
    /// The subscription to this resource was made after the acknowledgement.
    Late(String),
    Event(Event),
    /// A subscription exceeds a limit.
    Refused(RpcError),
}

/// Reads the filter and charges the stream to its client.
///
/// # Errors
/// -32602 for a malformed filter; a refusal if the connection or the client has its share of streams.
pub(super) fn open(
    pipeline: &Arc<Pipeline>,
    permitted: &Permitted,
    request: &Request,
    caller: Caller,
    from: &Inbound<'_>,
) -> Result<Listening, RpcError> {
    if from.connection.streams >= pipeline.config.limits.requests_in_flight as usize {
        return Err(Refusal::RequestsFull.into());
    }
    let catalog = pipeline.router.catalog(Era::Modern);
    let Filter { lists, uris, tasks } = read(request, permitted.catalog())?;
    let rights = from.rights();
    let own = |id: String| {
        Some((permitted.routes().task(&caller, &id).filter(|task| rights.reach(&task.upstream))?, id))
    };
    let tasks: HashMap<_, _> = tasks.into_iter().filter_map(own).collect();
    let (bytes, eviction) =
        (cost(request, &caller, uris.iter().chain(tasks.values())), Arc::<Eviction>::default());
    let charge = pipeline.memory.listeners.try_lend(caller.key(), bytes, Arc::downgrade(&eviction) as _);
    let charge = Some((charge.ok_or(Refusal::ListenersFull)?, eviction));
    let named = (!uris.is_empty() || !tasks.is_empty()).then(|| {
        let (caller, events) = (caller.detached(), pipeline.router.events());
        Box::new(NamedChanges { caller, uris, tasks, events, subscription: None, subscribing: None })
    });
    let (id, unsent) = (request.id.clone(), VecDeque::new());
    let mut listening = Listening {
        pipeline: pipeline.clone(),
        id,
        slot: from.slot(),
        lists,
        catalog,
        seen: None,
        named,
        unsent,
        charge,
    };
    if !listening.named.as_mut().is_some_and(|named| named.subscribe(pipeline)) {
        listening.acknowledge();
    }
    Ok(listening)
}

/// The ids of the tasks for which `request` listens, as far as they can be read.
pub(super) fn task_ids(request: &Request) -> impl Iterator<Item = String> {
    let wanted = request.params.object("notifications");
    let ids = wanted.and_then(|wanted| wanted.present("taskIds")?.elements(NAMES_MAX));
    ids.into_iter().flatten().filter_map(|id| id.text().map(String::from))
}

/// Bytes that the node holds for a stream with these `names`. It keeps its caller only if there are any.
fn cost<'a>(request: &Request, caller: &Caller, names: impl Iterator<Item = &'a String>) -> usize {
    let described = [&request.meta.client_capabilities, &caller.client_info].into_iter().flatten();
    let described = described.map(|raw| raw.get().len()).sum::<usize>() + caller.capabilities.table_bytes();
    let names: usize = names.map(|name| 2 * subscription_bytes(name)).sum();
    STREAM_BYTES + request.id.as_json().len() + if names > 0 { NAMED_BYTES + described + names } else { 0 }
}

/// The part of the requested filter that the catalog offers.
fn read(request: &Request, catalog: &Catalog) -> Result<Filter, RpcError> {
    let bad = |what: String| RpcError::invalid_params(format!("params.notifications{what}")).with_status(400);
    let wanted =
        request.params.read::<RawObject>("notifications").map_err(|error| bad(format!(": {error}")))?;
    let wanted = wanted.ok_or_else(|| bad(" is missing".to_owned()))?;
    let mut filter = Filter::default();
    for kind in FLAGGED {
        let (flag, capability) = (kind.filter(), kind.capability());
        let asked = wanted.read::<bool>(flag).map_err(|error| bad(format!(".{flag}: {error}")))?;
        if asked == Some(true) && capabilities::has_flag(catalog, capability, "listChanged") {
            filter.lists.push(kind);
        }
    }
    let names = |member: &str| {
        let not_texts = || bad(format!(".{member} is not a list of strings"));
        let names = wanted.present(member).map_or(Some(Vec::new()), |names| names.elements(NAMES_MAX));
        let names = names.ok_or_else(not_texts)?;
        if names.len() > NAMES_MAX {
            return Err(bad(format!(".{member} has more than {NAMES_MAX} entries")));
        }
        let names = names.iter().map(|name| {
            let name = name.text().ok_or_else(not_texts)?;
            bounds::check_name(member, &name).map(|()| name.into_owned())
        });
        names.collect::<Result<HashSet<_>, _>>()
    };
    let (uris, tasks) = (names("resourceSubscriptions")?, names("taskIds")?);
    if capabilities::has_flag(catalog, "resources", "subscribe") {
        filter.uris = uris;
    }
    Ok(Filter { tasks, ..filter })
}

impl Listening {
    /// The next message. The last one is the result, when the node drains, may not keep the connection,
    /// or evicts the stream.
    /// Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some((method, params)) = self.unsent.pop_front() {
                return Some(encode_notification(&method, Some(&self.tagged(params))));
            }
            let eviction = &self.charge.as_ref()?.1;
            self.unsent.shrink_to_fit();
            let named = OptionFuture::from(self.named.as_mut().map(|named| Box::pin(named.next())));
            tokio::select! {
                changed = self.catalog.changed(), if self.seen.is_some() => match changed {
                    Ok(()) => self.note_lists(),
                    Err(_) => break,
                },
                Some(change) = named => match change {
                    NamedChange::Refused(refusal) => {
                        (self.charge, self.named) = (None, None);
                        return Some(encode_error(&self.id, &refusal));
                    }
                    change => self.note(change),
                },
                () = self.pipeline.stop.cancelled() => break,
                () = poll_fn(|cx| eviction.poll(cx)) => break,
                () = lost(self.slot.as_deref()) => break,
            }
        }
        (self.charge, self.named) = (None, None);
        Some(encode_modern_result(&self.id, &self.tagged(RawObject::new()), &self.pipeline.server_info))
    }

    /// Names the accepted part of the filter in the first message.
    fn acknowledge(&mut self) {
        let mut honoured = RawObject::new();
        self.lists.iter().for_each(|kind| honoured.set(kind.filter(), raw(&true)));
        if let Some(named) = &self.named {
            let (uris, tasks) = (Vec::from_iter(&named.uris), Vec::from_iter(named.tasks.values()));
            for (member, mut names) in [("resourceSubscriptions", uris), ("taskIds", tasks)] {
                if !names.is_empty() {
                    names.sort_unstable();
                    honoured.set(member, raw(&names));
                }
            }
        }
        // Before the acknowledgement: a change that it provokes must differ from this.
        self.seen = Some(Versions::of(&self.catalog.borrow_and_update()));
        self.unsent.push_back((Method::ListenAcknowledged, RawObject::one("notifications", &honoured)));
    }

    fn note_lists(&mut self) {
        let now = Versions::of(&self.catalog.borrow_and_update());
        for kind in self.seen.replace(now).unwrap_or(now).differing(now) {
            if self.lists.contains(&kind) {
                self.unsent.push_back((kind.changed_method(), RawObject::new()));
            }
        }
    }

    fn note(&mut self, change: NamedChange) {
        let Some(named) = &mut self.named else { return };
        let updated = |uri: &str| (Method::ResourceUpdated, RawObject::one("uri", uri));
        let rights = || self.pipeline.rights(&named.caller.principal);
        match change {
            NamedChange::Subscribed if self.seen.is_none() => self.acknowledge(),
            NamedChange::Subscribed | NamedChange::Missed => {
                self.unsent.extend(named.uris.iter().map(|uri| updated(uri)))
            }
            NamedChange::Late(uri) => self.unsent.push_back(updated(&uri)),
            NamedChange::Event(Event::UpstreamResourceUpdated { uri, upstream, upstream_uri })
                if named.uris.contains(&*uri)
                    && rights().decide(resource(&upstream, &upstream_uri)).shows() =>
            {
                self.unsent.push_back(updated(&uri));
            }
            NamedChange::Event(Event::TaskChanged { task, method, params })
                if named.tasks.contains_key(&task) && rights().reach(&task.upstream) =>
            {
                self.unsent
                    .push_back((method, self.pipeline.routes().task_params(&named.caller, &task, &params)));
            }
            // Another upstream may have the resources now, or they are no longer allowed.
            NamedChange::Event(Event::UpstreamStarted | Event::RolesChanged) => {
                _ = named.subscribe(&self.pipeline)
            }
            NamedChange::Event(_) | NamedChange::Refused(_) => {}
        }
    }

    /// `members` with the id of this stream in `_meta`.
    fn tagged(&self, mut members: RawObject) -> RawJson {
        let Ok(id) = RawJson::parse(self.id.as_json()) else { unreachable!("an id is JSON") };
        let mut meta = members.object("_meta").unwrap_or_default();
        meta.set(SUBSCRIPTION_ID, id);
        members.set("_meta", meta.to_raw());
        members.to_raw()
    }
}

impl NamedChanges {
    /// Begins to subscribe to the resources; false if there are none.
    fn subscribe(&mut self, pipeline: &Arc<Pipeline>) -> bool {
        self.subscribing = (!self.uris.is_empty()).then(|| {
            let uris = self.uris.iter().cloned().collect();
            let subscription = SubscriptionGuard::in_resources(pipeline.clone(), self.caller.clone(), uris);
            (subscription, Deadline::after(ACKNOWLEDGE_WITHIN))
        });
        self.subscribing.is_some()
    }

    /// The next change. Dropping the future loses nothing.
    async fn next(&mut self) -> NamedChange {
        if let Some((subscription, deadline)) = &mut self.subscribing {
            let all = async {
                while subscription.next().await.transpose()?.is_some() {}
                Ok(())
            };
            tokio::select! {
                all = all => if let Err(refusal) = all { return NamedChange::Refused(refusal) },
                () = deadline => {}
            }
            self.subscription = self.subscribing.take().map(|(subscription, _)| subscription);
            return NamedChange::Subscribed;
        }
        // A provider that responds late may have changed its resource meanwhile.
        let late = OptionFuture::from(self.subscription.as_mut().map(SubscriptionGuard::next));
        tokio::select! {
            event = self.events.recv() => match event {
                Ok(event) => NamedChange::Event(event),
                Err(RecvError::Lagged(_)) => NamedChange::Missed,
                Err(RecvError::Closed) => std::future::pending().await,
            },
            Some(Some(late)) = late => match late {
                Ok(uri) => NamedChange::Late(uri),
                Err(refusal) => NamedChange::Refused(refusal),
            },
        }
    }
}
