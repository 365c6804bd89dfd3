//! A node's right to use its share: the rules that keep the limit, and nothing else.
//!
//! The agent chooses when to renew and how much to request; none of its choices can break a rule. The model
//! visits every state of this part. The numbers here change together: sending a renewal reads the connections
//! in use, lowers the cap to what is held and takes the next number in one step. Nothing here waits.
//!
//! A part of the share is kept when the lease ends. If more connections are open than that, a new turn
//! begins: each of them has to ask whether it may stay, and those for which there is no room are closed.

use std::collections::BTreeMap;

use erlmcp_ledger::{
    Amount, Grant, Guarantee, Incarnation, Instance, LeaseId, NodeId, Opening, Reason, Renewal,
};

use crate::budgets::Budgets;

/// Time before the deadline at which admission stops, in milliseconds: a later client would be disconnected
/// at once.
pub const LAST_ADMISSION_MS: u64 = 1_000;

/// Time before the deadline at which the lease ends for the node, in milliseconds: in it, the calls of
/// connections that must close are answered.
pub const PARTING_MS: u64 = 250;

/// The process and the member that it belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaseHolder {
    /// The node.
    pub node: NodeId,
    /// Incarnation of its member.
    pub incarnation: Incarnation,
    /// The process.
    pub instance: Instance,
    /// Number of its start in its data directory, from 1. No number is used twice.
    pub start: u64,
    /// Nodes that its configuration expects in the cluster.
    pub nodes_expected: u32,
}

/// State of a node's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    /// None: one may be opened. Until then the process serves what the one before kept.
    Closed,
    /// Opened: it is renewed, with or without a valid lease.
    Live,
    /// The cluster has given the share to another process. All connections must be closed before another
    /// lease is opened.
    Ended,
}

/// Name of a request, which its response bears.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RequestId {
    /// Attempt of this process at opening.
    Open {
        /// From 1.
        attempt: u32,
    },
    /// A renewal.
    Renew {
        /// Its lease.
        lease_id: LeaseId,
        /// From 1.
        seq: u32,
    },
}

/// The request sent last, while its response may count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Outstanding {
    /// Its name.
    pub id: RequestId,
    /// Send time, in milliseconds of a clock that counts suspend.
    pub sent_ms: u64,
}

/// Proof of an admitted connection. Return it with [`Lease::release`] when the connection has closed.
#[derive(Debug, PartialEq, Eq, Hash)]
#[must_use = "a permit that is not released is a connection that never ends"]
pub struct Permit {
    turn: u64,
}

impl Permit {
    /// Turn in which the connection was admitted, or was allowed to stay.
    #[must_use]
    pub fn turn(&self) -> u64 {
        self.turn
    }

    /// A copy for a model that continues from one state in several ways.
    pub fn twin(&self) -> Self {
        Self { turn: self.turn }
    }
}

/// A node's hold on its share. Times are in milliseconds of this node's clock, which counts suspend.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    holder: LeaseHolder,
    phase: Phase,
    attempt: u32,
    lease_id: LeaseId,
    seq: u32,
    /// Connections that may be open.
    cap: u32,
    /// Connections that may stay open when the lease ends. Without a lease it equals `cap`.
    guaranteed: u32,
    /// The most that the file may tell the next process.
    on_disk: u32,
    /// Value that is being written to the file.
    saving: Option<u32>,
    turn: u64,
    /// Open connections of this turn.
    in_use: u32,
    /// Open connections of earlier turns: they ask to stay, or close.
    leaving: u32,
    /// End of the lease; `None` without one.
    deadline_ms: Option<u64>,
    /// Until then the connections of the turn before are served.
    parting_ms: u64,
    /// Length of the lease that was accepted last.
    lease_ms: Option<u32>,
    target: Option<u32>,
    is_draining: bool,
    outstanding: Option<Outstanding>,
    budgets: Budgets,
}

impl Lease {
    /// A process that has just started and has the lock of its data directory. By the file there the process
    /// before kept `guaranteed` connections: this one may serve as many at once.
    #[must_use]
    pub fn new(holder: LeaseHolder, guaranteed: u32) -> Self {
        Self {
            holder,
            phase: Phase::Closed,
            attempt: 0,
            lease_id: 0,
            seq: 0,
            cap: guaranteed,
            guaranteed,
            on_disk: guaranteed,
            saving: None,
            turn: 0,
            in_use: 0,
            leaving: 0,
            deadline_ms: None,
            parting_ms: 0,
            lease_ms: None,
            target: None,
            is_draining: false,
            outstanding: None,
            budgets: Budgets::default(),
        }
    }

    /// State of the lease.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// The lease; 0 before the first.
    #[must_use]
    pub fn lease_id(&self) -> LeaseId {
        self.lease_id
    }

    /// Number of the renewal sent last.
    #[must_use]
    pub fn seq(&self) -> u32 {
        self.seq
    }

    /// Connections that may be open.
    #[must_use]
    pub fn cap(&self) -> u32 {
        self.cap
    }

    /// Connections that may stay open when the lease ends.
    #[must_use]
    pub fn guaranteed(&self) -> u32 {
        self.guaranteed
    }

    /// The most that the file may tell the next process.
    #[must_use]
    pub fn on_disk(&self) -> u32 {
        self.on_disk
    }

    /// Value that is being written to the file.
    #[must_use]
    pub fn saving(&self) -> Option<u32> {
        self.saving
    }

    /// Connections that are open, those that are to close included.
    #[must_use]
    pub fn in_use(&self) -> u32 {
        self.in_use + self.leaving
    }

    /// Connections that were to ask whether they may stay, and are still open.
    #[must_use]
    pub fn leaving(&self) -> u32 {
        self.leaving
    }

    /// Number of the turn.
    #[must_use]
    pub fn turn(&self) -> u64 {
        self.turn
    }

    /// End of the lease; `None` without one, when the node serves what it kept.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.deadline_ms
    }

    /// End of service for the connections of the turn before this one.
    #[must_use]
    pub fn parting_ms(&self) -> u64 {
        self.parting_ms
    }

    /// Length of the lease that was accepted last; `None` is for ever.
    #[must_use]
    pub fn lease_ms(&self) -> Option<u32> {
        self.lease_ms
    }

    /// Connections to which the share must be reduced.
    #[must_use]
    pub fn target(&self) -> Option<u32> {
        if self.is_draining { Some(0) } else { self.target }
    }

    /// The request sent last, while its response may count.
    #[must_use]
    pub fn outstanding(&self) -> Option<Outstanding> {
        self.outstanding
    }

    /// Ends the lease shortly before its deadline, so that the calls of connections that must close can be
    /// answered. True if it has just ended.
    pub fn advance(&mut self, now_ms: u64) -> bool {
        let Some(deadline_ms) =
            self.deadline_ms.filter(|end_ms| now_ms.saturating_add(PARTING_MS) >= *end_ms)
        else {
            return false;
        };
        self.deadline_ms = None;
        self.budgets.fall(deadline_ms - PARTING_MS);
        self.cap = self.guaranteed;
        self.fit(deadline_ms);
        true
    }

    /// Begins a new turn if more connections are open than the cap. Those of the old one are served until
    /// `parting_ms`.
    fn fit(&mut self, parting_ms: u64) {
        if self.in_use > self.cap {
            self.leaving += std::mem::take(&mut self.in_use);
            self.turn += 1;
            self.parting_ms = parting_ms;
        }
    }

    /// The cluster has given the share to another process.
    fn end(&mut self) {
        self.phase = Phase::Ended;
        (self.cap, self.guaranteed) = (0, 0);
        self.budgets.end();
        self.fit(0);
        self.parting_ms = 0;
        self.deadline_ms = None;
        self.target = None;
        self.outstanding = None;
        self.settle();
    }

    /// An ended lease is closed once none of its connections is open.
    fn settle(&mut self) {
        if self.phase == Phase::Ended && self.in_use() == 0 {
            self.phase = Phase::Closed;
        }
    }

    /// The guaranteed share as a request reports it: never less than the file may tell the next process.
    /// Where something is kept, every member has read such reports before.
    fn reported(&self, is_reporting: bool) -> Option<Guarantee> {
        let connections = self.guaranteed.max(self.on_disk);
        (is_reporting || connections > 0).then_some(Guarantee { start: self.holder.start, connections })
    }

    /// Begins or repeats the opening of a lease; `None` unless none is open. `is_reporting`: every member
    /// reads what nodes keep.
    pub fn open(&mut self, now_ms: u64, ceiling: u32, is_reporting: bool) -> Option<Opening> {
        if self.phase != Phase::Closed {
            return None;
        }
        self.attempt += 1;
        let id = RequestId::Open { attempt: self.attempt };
        self.outstanding = Some(Outstanding { id, sent_ms: now_ms });
        let LeaseHolder { node, incarnation, instance, nodes_expected, .. } = self.holder;
        Some(Opening {
            node,
            incarnation,
            instance,
            attempt: self.attempt,
            previous_lease_id: None,
            guaranteed: self.reported(is_reporting),
            ceiling,
            nodes_expected,
        })
    }

    /// Begins to write to the file what is kept; `None` while another value is being written, or if the file
    /// has it. The caller writes it durably, then calls [`Lease::saved`].
    pub fn save(&mut self) -> Option<u32> {
        if self.saving.is_some() || self.on_disk == self.guaranteed {
            return None;
        }
        self.saving = Some(self.guaranteed);
        self.on_disk = self.on_disk.max(self.guaranteed);
        self.saving
    }

    /// The file has the value of the last [`Lease::save`].
    pub fn saved(&mut self) {
        if let Some(value) = self.saving.take() {
            self.on_disk = value;
        }
    }

    /// Takes the next number for a renewal that holds `keep` connections, but at least those that are open,
    /// and requests `want` in total. Until the response, no more than that is admitted. `None` unless a lease
    /// is open. `is_reporting`: as for [`Lease::open`].
    pub fn renew(
        &mut self,
        now_ms: u64,
        keep: u32,
        want: u32,
        ceiling: u32,
        is_reporting: bool,
    ) -> Option<Renewal> {
        self.advance(now_ms);
        if self.phase != Phase::Live {
            return None;
        }
        // One step: a connection admitted between these lines would exceed what is held.
        self.lower(keep);
        self.seq += 1;
        if !is_reporting {
            // Members of an older release know no shares of budgets.
            self.budgets.end();
        }
        let budgets = if is_reporting { self.budgets.renew(now_ms) } else { BTreeMap::new() };
        let id = RequestId::Renew { lease_id: self.lease_id, seq: self.seq };
        self.outstanding = Some(Outstanding { id, sent_ms: now_ms });
        Some(Renewal {
            node: self.holder.node,
            lease_id: self.lease_id,
            seq: self.seq,
            held: Amount::of_connections(self.held()),
            guaranteed: self.reported(is_reporting),
            in_use: Amount::of_connections(self.in_use),
            want: Amount::of_connections(want),
            budgets,
            ceiling,
            lease_ms: self.lease_ms,
        })
    }

    /// Connections that a renewal would report as held: all that may be served, here or by the next process.
    #[must_use]
    pub fn held(&self) -> u32 {
        self.cap.max(self.on_disk).max(self.in_use())
    }

    /// Lowers the cap to `keep`, or to the open connections if these are more.
    pub fn lower(&mut self, keep: u32) {
        self.cap = self.cap.min(keep.max(self.in_use()));
        self.guaranteed = self.guaranteed.min(self.cap);
    }

    /// Takes a response. True if it counted: the response to the request sent last, once, in time.
    pub fn on_response(&mut self, now_ms: u64, id: RequestId, response: &Result<Grant, Reason>) -> bool {
        self.advance(now_ms);
        match response {
            Ok(grant) => self.accept(now_ms, id, grant),
            Err(reason) => self.refuse(id, reason),
        }
    }

    fn accept(&mut self, now_ms: u64, id: RequestId, grant: &Grant) -> bool {
        let Some(sent) = self.outstanding.filter(|sent| sent.id == id) else {
            return false;
        };
        // From the moment of sending: the leader cannot have noted it earlier than that.
        let deadline_ms = grant.lease_ms.map_or(u64::MAX, |lease| sent.sent_ms + u64::from(lease));
        if now_ms.saturating_add(PARTING_MS) >= deadline_ms {
            return false;
        }
        if let RequestId::Open { .. } = id {
            self.phase = Phase::Live;
            self.lease_id = grant.lease_id;
            self.seq = 0;
        } else {
            self.budgets.grant(now_ms, &grant.budgets);
        }
        (self.cap, self.guaranteed) = (grant.share.connections, grant.guaranteed);
        self.outstanding = None;
        self.deadline_ms = Some(deadline_ms);
        self.lease_ms = grant.lease_ms;
        self.target = grant.target;
        self.follow_target();
        self.fit(0);
        true
    }

    fn refuse(&mut self, id: RequestId, reason: &Reason) -> bool {
        let is_over = matches!(
            reason,
            Reason::StaleLease { .. } | Reason::NotAMember { .. } | Reason::OtherIncarnation { .. }
        );
        match id {
            // True of the lease for ever, whichever of its renewals it responds to.
            RequestId::Renew { lease_id, .. } if is_over && lease_id == self.lease_id => {
                let was_live = self.phase == Phase::Live;
                if was_live {
                    self.end();
                }
                was_live
            }
            _ => {
                let is_latest = self.outstanding.is_some_and(|sent| sent.id == id);
                if is_latest {
                    self.outstanding = None;
                }
                is_latest
            }
        }
    }

    /// Sets or takes back the target, if it is of this lease.
    pub fn set_target(&mut self, lease_id: LeaseId, target: Option<u32>) {
        if lease_id == self.lease_id && self.phase == Phase::Live {
            self.target = target;
            self.follow_target();
        }
    }

    /// Starts or ends a drain: no clients are admitted, and closed connections are not replaced.
    pub fn set_draining(&mut self, is_draining: bool) {
        self.is_draining = is_draining;
        self.follow_target();
    }

    /// Lowers the cap to the target, or to the open connections if these are more.
    fn follow_target(&mut self) {
        if let Some(target) = self.target() {
            self.lower(target);
        }
    }

    /// Keeps nothing beyond the lease, if there is one: the member is drained, and may be removed.
    pub fn keep_nothing(&mut self) {
        if self.deadline_ms.is_some() {
            self.guaranteed = 0;
            self.budgets.keep_nothing();
        }
    }

    /// The cluster's budgets on this node.
    #[must_use]
    pub fn budgets(&self) -> &Budgets {
        &self.budgets
    }

    /// For choices: which parts to request, and when. None of them breaks a rule.
    pub fn budgets_mut(&mut self) -> &mut Budgets {
        &mut self.budgets
    }

    /// Lets a message of a budget through, or tells how long to wait, in milliseconds.
    ///
    /// # Errors
    /// The wait.
    pub fn take(&mut self, now_ms: u64, budget: &str) -> Result<(), u64> {
        let end_ms = self.deadline_ms.map_or(u64::MAX, |end_ms| end_ms.saturating_sub(PARTING_MS));
        if now_ms >= end_ms {
            self.budgets.fall(end_ms);
        }
        self.budgets.take(now_ms, budget)
    }

    /// Connections that may be open for clients that come at `now_ms`.
    fn room(&self, now_ms: u64) -> u32 {
        let is_ending = |end_ms| now_ms.saturating_add(LAST_ADMISSION_MS) >= end_ms;
        if self.deadline_ms.is_some_and(is_ending) { self.guaranteed } else { self.cap }
    }

    /// Whether a connection may be admitted now.
    #[must_use]
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.in_use() < self.room(now_ms)
    }

    /// Whether the slot of a connection that closes at `now_ms` may be reused.
    #[must_use]
    pub fn replaces(&self, now_ms: u64) -> bool {
        let room = self.room(now_ms);
        room > 0 && self.in_use() <= room && self.target().is_none_or(|target| self.in_use() <= target)
    }

    /// Admits a connection: one step, no waiting.
    pub fn admit(&mut self, now_ms: u64) -> Option<Permit> {
        if !self.is_open(now_ms) {
            return None;
        }
        self.in_use += 1;
        Some(Permit { turn: self.turn })
    }

    /// Whether the connection of `permit` may be served on. To be asked when its turn has ended, or its time:
    /// it gets a slot in this turn if there is one.
    pub fn stay(&mut self, now_ms: u64, permit: &mut Permit) -> bool {
        self.advance(now_ms);
        if permit.turn != self.turn && self.in_use < self.cap {
            self.leaving -= 1;
            self.in_use += 1;
            permit.turn = self.turn;
        }
        permit.turn == self.turn
    }

    /// Takes back the permit of a connection that has closed.
    pub fn release(&mut self, permit: Permit) {
        let of_turn = if permit.turn == self.turn { &mut self.in_use } else { &mut self.leaving };
        assert!(*of_turn > 0, "a permit of nothing");
        *of_turn -= 1;
        self.follow_target();
        self.settle();
    }

    /// Whether the connection of this permit may be served now without asking [`Lease::stay`]. Check it after
    /// every wait, before using the socket.
    #[must_use]
    pub fn serves(&self, permit: &Permit, now_ms: u64) -> bool {
        if permit.turn == self.turn {
            self.deadline_ms.is_none_or(|end_ms| now_ms < end_ms)
        } else {
            permit.turn + 1 == self.turn && now_ms < self.parting_ms
        }
    }

    /// Moment at which half of the lease has passed without a renewal; `u64::MAX` is never. 0 without a
    /// lease.
    #[must_use]
    pub fn half_ms(&self) -> u64 {
        let Some(deadline_ms) = self.deadline_ms else { return 0 };
        self.lease_ms.map_or(u64::MAX, |lease| deadline_ms.saturating_sub(u64::from(lease - lease / 2)))
    }
}
