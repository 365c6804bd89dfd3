//! Requests that are at one peer until it answers them, and their owners.
//!
//! An upstream that many clients share (a child process, or an HTTP server without session ids) sends
//! server requests and log lines without naming a request. Such a message belongs to a client only if every
//! request at the upstream is that client's; otherwise it is dropped. A cancelled request stays for a while,
//! because the upstream may still send messages about it. So does a task that a request created, until its
//! end.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::mcp::{Caller, Id, RawJson, RawObject, SessionPort};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;

use super::elicitation_owners::ElicitationOwners;
use super::inbox::InboxSender;
use super::input_turns::InputTurns;
use super::open_tasks::OpenTasks;

/// Response to a request: its result, or the reason why there is none.
pub(in crate::upstream) type Outcome = Result<RawJson, Failure>;
/// The caller that waits for a response.
type Waiter = oneshot::Sender<Outcome>;

/// Owner of a request.
#[derive(Clone)]
pub(super) enum RequestOwner {
    /// A legacy session; all its requests have one reader.
    Session(Arc<dyn SessionPort>),
    /// A request without session: it stands for itself.
    Alone,
    /// The node for all clients (subscriptions, log levels): messages about it belong to no client.
    Clients,
    /// The node for itself (lists, handshakes): it does not affect the owner of other messages.
    Node,
}

impl RequestOwner {
    /// Owner of a request of `caller`.
    pub(super) fn of(caller: &Caller) -> RequestOwner {
        caller.session.as_ref().map_or(RequestOwner::Alone, |session| RequestOwner::Session(session.clone()))
    }

    /// Whether two different requests have the same reader.
    pub(super) fn is_one_with(&self, other: &RequestOwner) -> bool {
        match (self, other) {
            (RequestOwner::Session(one), RequestOwner::Session(other)) => one.key() == other.key(),
            _ => false,
        }
    }
}

/// Owner of a message that names no request.
pub(super) enum Attribution {
    /// No owner: there is no request of a client.
    Nobody,
    /// This owner, who reads it here: at the newest request for which it still waits.
    Client(RequestOwner, InboxSender),
    /// One owner, who waits for no request any more.
    Gone,
    /// It could be of several.
    Several {
        /// Requests at the upstream, and tasks that others created.
        calls: usize,
        /// Those of them that were given up and never answered.
        abandoned: usize,
    },
}

struct OpenRequest {
    owner: RequestOwner,
    /// `None`: it was given up.
    response: Option<Waiter>,
    /// `None` for requests of the node, and for those given up.
    inbox: Option<InboxSender>,
    permit: Option<RequestPermit>,
}

/// Owners of tasks whose end will not be seen.
#[derive(Default)]
enum UnseenOwners {
    #[default]
    None,
    One(RequestOwner),
    Several,
}

#[derive(Default)]
struct TableState {
    last_id: u64,
    calls: HashMap<u64, OpenRequest>,
    abandoned: usize,
    at_work: OpenTasks,
    lost: UnseenOwners,
    /// Set once: no more requests are accepted.
    over: Option<Arc<str>>,
}

impl TableState {
    /// A task of `owner` is at the upstream, and its end will not be seen.
    fn lose(&mut self, owner: RequestOwner) {
        self.lost = match (std::mem::take(&mut self.lost), owner) {
            (lost, RequestOwner::Node) => lost,
            (UnseenOwners::None, owner) => UnseenOwners::One(owner),
            (UnseenOwners::One(one), owner) if one.is_one_with(&owner) => UnseenOwners::One(one),
            _ => UnseenOwners::Several,
        };
    }
}

/// The requests at one peer.
#[derive(Default)]
pub(in crate::upstream) struct RequestTable {
    open: Mutex<TableState>,
    pub(super) elicitations: ElicitationOwners,
    pub(super) turns: InputTurns,
}

impl RequestTable {
    /// One more, under `id` or else under the next number.
    ///
    /// # Errors
    /// The reason why no more requests are accepted.
    pub(super) fn open(
        &self,
        id: Option<u64>,
        owner: RequestOwner,
        response: Waiter,
        inbox: Option<InboxSender>,
        permit: Option<RequestPermit>,
    ) -> Result<u64, Arc<str>> {
        let mut open = self.open.lock();
        if let Some(reason) = &open.over {
            return Err(reason.clone());
        }
        open.last_id += 1;
        let id = id.unwrap_or(open.last_id);
        open.calls.insert(id, OpenRequest { owner, response: Some(response), inbox, permit });
        Ok(id)
    }

    /// The peer answers `id` with `result`, which may be a task: before [`RequestTable::take`], so that its
    /// owner is known throughout.
    pub(super) fn responded(&self, id: u64, result: &RawJson) {
        let mut open = self.open.lock();
        let Some(owner) = open.calls.get(&id).map(|call| call.owner.clone()) else { return };
        if let Some(owner) = open.at_work.responded(&owner, result) {
            open.lose(owner);
        }
    }

    /// The upstream reports the state of a task by itself.
    pub(super) fn task_told(&self, task: &RawObject) {
        self.open.lock().at_work.notified(task);
    }

    /// Whether the upstream works on a task.
    pub(super) fn is_at_work(&self) -> bool {
        self.open.lock().at_work.has_any()
    }

    /// The upstream answered `id`, or never received it. Returns the waiting caller, if there is one.
    pub(super) fn take(&self, id: u64) -> Option<(Waiter, RequestOwner)> {
        let mut open = self.open.lock();
        let call = open.calls.remove(&id)?;
        open.abandoned -= usize::from(call.response.is_none());
        Some((call.response?, call.owner))
    }

    /// The caller of `id` has given up; the request stays at the upstream. True if the caller waited until
    /// now.
    pub(super) fn abandon(&self, id: u64) -> bool {
        let mut open = self.open.lock();
        let Some(call) = open.calls.get_mut(&id) else { return false };
        call.inbox = None;
        let was_waited_for = call.response.take().is_some();
        open.abandoned += usize::from(was_waited_for);
        was_waited_for
    }

    /// Gives the permit of a request back that was given up; its owner stays. False if it was answered.
    pub(super) fn free(&self, id: u64) -> bool {
        let mut open = self.open.lock();
        let Some(call) = open.calls.get_mut(&id).filter(|call| call.response.is_none()) else { return false };
        call.permit = None;
        true
    }

    /// Owner of a message that names no request.
    pub(super) fn attribution(&self) -> Attribution {
        let open = self.open.lock();
        let several = || {
            let calls = open.calls.values().filter(|call| !matches!(call.owner, RequestOwner::Node)).count();
            let calls = calls + open.at_work.owners().count();
            Attribution::Several { calls, abandoned: open.abandoned }
        };
        let mut only = match &open.lost {
            UnseenOwners::None => None,
            UnseenOwners::One(owner) => Some(owner),
            UnseenOwners::Several => return several(),
        };
        let owners = open.calls.values().map(|call| &call.owner).chain(open.at_work.owners());
        for owner in owners {
            match (owner, only) {
                (RequestOwner::Node, _) => {}
                (RequestOwner::Clients, _) => return several(),
                (owner, Some(one)) if !one.is_one_with(owner) => return several(),
                (owner, _) => only = Some(owner),
            }
        }
        let mut newest: Option<(u64, &InboxSender)> = None;
        for (id, call) in &open.calls {
            if let Some(inbox) = call.inbox.as_ref().filter(|_| newest.is_none_or(|(newest, _)| *id > newest))
            {
                newest = Some((*id, inbox));
            }
        }
        match (only, newest) {
            (None, _) => Attribution::Nobody,
            (Some(owner), Some((_, inbox))) => Attribution::Client(owner.clone(), inbox.clone()),
            (Some(_), None) => Attribution::Gone,
        }
    }

    /// The id of the only request, if there is just one.
    pub(super) fn only(&self) -> Option<Id> {
        let open = self.open.lock();
        let mut ids = open.calls.keys();
        ids.next().filter(|_| ids.len() == 0).map(|id| Id::from_number(*id))
    }

    /// Inbox of request `id`, if its client still waits.
    pub(super) fn inbox(&self, id: u64) -> Option<InboxSender> {
        self.open.lock().calls.get(&id)?.inbox.clone()
    }

    /// Inboxes of all clients that wait.
    pub(super) fn inboxes(&self) -> Vec<InboxSender> {
        self.open.lock().calls.values().filter_map(|call| call.inbox.clone()).collect()
    }

    /// Inboxes of the requests of `owner` that wait.
    pub(super) fn inboxes_of(&self, owner: &RequestOwner) -> Vec<InboxSender> {
        let open = self.open.lock();
        let calls = open.calls.values().filter(|call| call.owner.is_one_with(owner));
        calls.filter_map(|call| call.inbox.clone()).collect()
    }

    /// Accepts no more requests, for the reason that was given first; returns all waiting callers.
    pub(super) fn close(&self, reason: &str) -> Vec<Waiter> {
        let mut open = self.open.lock();
        if open.over.is_none() {
            open.over = Some(reason.into());
        }
        open.abandoned = 0;
        std::mem::take(&mut open.calls).into_values().filter_map(|call| call.response).collect()
    }
}
