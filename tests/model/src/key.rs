//! One key for all states that go on alike.
//!
//! Indexes of the log, leases, numbers of renewals, attempts and times only ever grow, and only their order
//! and equality count, so that each stands in the key as its rank among those in the state that it may be
//! compared with. Nodes that change places make no other state.

use std::hash::{DefaultHasher, Hash, Hasher};

use erlmcp_ledger::{BudgetShare, Command, Incarnation, Instance, LeaseId, NodeId, Reason, Share};
use erlmcp_quota::{LeaseHolder, PARTING_MS, Permit, Request, RequestId};

use crate::forms::Form;
use crate::state::{BUDGET, Message, Process, State, end_ms};

/// Ranks among the values of one node, one lease or one process: nothing compares them with others. The
/// default of a value stands for none and has rank 0.
struct Within<K, T>(Vec<(K, T)>);

impl<K, T> Default for Within<K, T> {
    fn default() -> Self {
        Self(Vec::with_capacity(16))
    }
}

impl<K: Ord + Copy, T: Ord + Copy + Default> Within<K, T> {
    fn add(&mut self, of: K, value: T) {
        if value != T::default() {
            self.0.push((of, value));
        }
    }

    fn close(&mut self) {
        self.0.sort_unstable();
        self.0.dedup();
    }

    fn of(&self, of: K, value: T) -> u8 {
        let Ok(at) = self.0.binary_search(&(of, value)) else { return 0 };
        let before = self.0[..at].iter().rev().take_while(|(other, _)| *other == of).count();
        u8::try_from(before + 1).unwrap()
    }
}

#[derive(Default)]
struct Names {
    sessions: Within<NodeId, LeaseId>,
    renewed: Within<NodeId, u64>,
    instances: Within<NodeId, Instance>,
    incarnations: Within<NodeId, Incarnation>,
    seqs: Within<LeaseId, u32>,
    attempts: Within<Instance, u32>,
}

impl Names {
    fn of(state: &State) -> Self {
        let mut names = Self::default();
        for (node, member) in state.ledger.members() {
            names.incarnations.add(*node, member.incarnation);
        }
        for (node, share) in state.ledger.shares() {
            names.sessions.add(*node, share.lease_id);
            names.renewed.add(*node, share.renewed_at);
            names.instances.add(*node, share.instance);
            names.incarnations.add(*node, share.incarnation);
            names.seqs.add(share.lease_id, share.seq);
            names.attempts.add(share.instance, share.attempt);
        }
        for process in &state.processes {
            names.process(process);
        }
        for message in &state.net {
            names.message(message);
        }
        names.sessions.close();
        names.renewed.close();
        names.instances.close();
        names.incarnations.close();
        names.seqs.close();
        names.attempts.close();
        names
    }

    fn id(&mut self, node: NodeId, instance: Instance, id: RequestId) {
        match id {
            RequestId::Open { attempt } => self.attempts.add(instance, attempt),
            RequestId::Renew { lease_id, seq } => {
                self.sessions.add(node, lease_id);
                self.seqs.add(lease_id, seq);
            }
        }
    }

    fn process(&mut self, process: &Process) {
        let LeaseHolder { node, incarnation, instance, .. } = process.holder;
        let lease = &process.lease;
        self.instances.add(node, instance);
        self.incarnations.add(node, incarnation);
        self.sessions.add(node, lease.lease_id());
        self.seqs.add(lease.lease_id(), lease.seq());
        self.attempts.add(instance, process.attempt);
        for (id, response) in &process.responses {
            self.id(node, instance, *id);
            self.sessions.add(node, response.as_ref().map_or(0, |grant| grant.lease_id));
        }
        if let Some(sent) = lease.outstanding() {
            self.id(node, instance, sent.id);
        }
    }

    fn message(&mut self, message: &Message) {
        match message {
            Message::Request(instance, _, request) => {
                let node = node_of(request);
                self.instances.add(node, *instance);
                self.id(node, *instance, request.id());
                if let Request::Open(opening) = request {
                    self.incarnations.add(node, opening.incarnation);
                }
            }
            Message::Proposal(Command::Expire { node, lease_id, renewed_at }) => {
                self.sessions.add(*node, *lease_id);
                self.renewed.add(*node, *renewed_at);
            }
            Message::Proposal(Command::RemoveMember { node, incarnation: Some(incarnation), .. }) => {
                self.incarnations.add(*node, *incarnation);
            }
            Message::Proposal(_) => {}
        }
    }
}

/// Ranks of a process's times: where each request and the end of its lease stand among each other.
struct Times {
    now: u64,
    ranks: Within<(), u64>,
}

impl Times {
    fn of(state: &State, process: &Process) -> Self {
        let mut ranks = Within::default();
        let now = process.now_ms;
        ranks.add((), now);
        for sent in state.times(process) {
            if end_ms(sent) > now {
                ranks.add((), sent);
                ranks.add((), end_ms(sent));
            }
        }
        if let Some(deadline) = process.lease.deadline_ms().filter(|end_ms| *end_ms != u64::MAX) {
            ranks.add((), now.max(deadline - PARTING_MS));
        }
        ranks.add((), now.max(process.lease.parting_ms()));
        ranks.close();
        Self { now, ranks }
    }

    /// A send time; one whose lease would be over is like any other such.
    fn sent(&self, ms: u64) -> [u8; 2] {
        if end_ms(ms) <= self.now {
            return [0, 0];
        }
        [self.ranks.of((), ms), self.ranks.of((), end_ms(ms))]
    }

    fn deadline(&self, ms: Option<u64>) -> u8 {
        match ms {
            None => 254,
            Some(u64::MAX) => 255,
            Some(ms) => self.ranks.of((), self.now.max(ms - PARTING_MS)),
        }
    }
}

type Bytes = Vec<u8>;

fn small(number: u32) -> u8 {
    u8::try_from(number).unwrap_or(254)
}

fn option(number: Option<u32>) -> u8 {
    number.map_or(255, small)
}

fn lease(ms: Option<u32>) -> u8 {
    u8::from(ms.is_some())
}

/// The share of the budget, if there is one: what is held and kept.
fn write_budget_share(budget_share: Option<&BudgetShare>, out: &mut Bytes) {
    if let Some(BudgetShare { held, guaranteed, .. }) = budget_share {
        let numbers = [held.rate, held.burst, guaranteed.rate, guaranteed.burst];
        out.extend(numbers.into_iter().flat_map(u32::to_le_bytes));
    }
}

fn write_id(names: &Names, node: NodeId, instance: Instance, id: RequestId, out: &mut Bytes) {
    match id {
        RequestId::Open { attempt } => out.extend([1, names.attempts.of(instance, attempt)]),
        RequestId::Renew { lease_id, seq } => {
            out.extend([2, names.sessions.of(node, lease_id), names.seqs.of(lease_id, seq)]);
        }
    }
}

fn write_process(state: &State, names: &Names, process: &Process, out: &mut Bytes) {
    let (it, times) = (&process.lease, Times::of(state, process));
    let LeaseHolder { node, incarnation, instance, .. } = process.holder;
    out.extend([
        names.instances.of(node, instance),
        names.incarnations.of(node, incarnation),
        it.phase() as u8,
        names.sessions.of(node, it.lease_id()),
        names.seqs.of(it.lease_id(), it.seq()),
        small(it.cap()),
        small(it.guaranteed()),
        small(it.on_disk()),
        option(it.saving()),
        small(it.in_use()),
        small(it.leaving()),
        if it.leaving() > 0 { times.ranks.of((), times.now.max(it.parting_ms())) } else { 0 },
        times.deadline(it.deadline_ms()),
        times.ranks.of((), times.now),
        lease(it.lease_ms()),
        option(it.target()),
        u8::from(process.is_draining),
        small(process.disk),
        names.attempts.of(instance, process.attempt),
    ]);
    if let Some(sent) = it.outstanding() {
        write_id(names, node, instance, sent.id, out);
        out.extend(times.sent(sent.sent_ms));
    }
    write_budget_share(it.budgets().budget_share(BUDGET).as_ref(), out);
    out.push(250);
    // The last two turns are served differently, all before them alike.
    let age = |permit: &Permit| u8::try_from((it.turn() - permit.turn()).min(2)).unwrap();
    let mut permits: Bytes = process.permits.iter().map(age).collect();
    permits.sort_unstable();
    out.append(&mut permits);
    out.push(251);
    let responses = process.responses.iter().map(|(id, response)| {
        let mut out = Bytes::with_capacity(32);
        write_id(names, node, instance, *id, &mut out);
        match response {
            Ok(grant) => {
                out.extend([
                    names.sessions.of(node, grant.lease_id),
                    small(grant.share.connections),
                    small(grant.guaranteed),
                    option(grant.target),
                    lease(grant.lease_ms),
                ]);
                write_budget_share(grant.budgets.get(BUDGET), &mut out);
            }
            Err(Reason::StaleLease { .. }) => out.push(200),
            Err(Reason::NotAMember { .. } | Reason::OtherIncarnation { .. }) => out.push(201),
            Err(_) => out.push(202),
        }
        out
    });
    write_sorted(responses.collect(), out);
}

fn write_sorted(mut budget_shares: Vec<Bytes>, out: &mut Bytes) {
    budget_shares.sort_unstable();
    for budget_share in &budget_shares {
        out.push(small(u32::try_from(budget_share.len()).unwrap()));
        out.extend(budget_share);
    }
    out.push(252);
}

fn node_of(request: &Request) -> NodeId {
    match request {
        Request::Open(opening) => opening.node,
        Request::Renew(renewal) => renewal.node,
    }
}

/// A message, if it is about `node`.
fn write_message(state: &State, names: &Names, node: NodeId, message: &Message) -> Option<Bytes> {
    let mut out = Bytes::with_capacity(32);
    match message {
        Message::Request(instance, sent_ms, request) if node_of(request) == node => {
            let sender = state.processes.iter().find(|process| process.holder.instance == *instance);
            out.push(names.instances.of(node, *instance));
            out.extend(sender.map_or([254, 254], |it| Times::of(state, it).sent(*sent_ms)));
            write_id(names, node, *instance, request.id(), &mut out);
            match request {
                Request::Open(opening) => out.extend([
                    small(opening.guaranteed.map_or(0, |guaranteed| guaranteed.connections)),
                    names.incarnations.of(node, opening.incarnation),
                ]),
                Request::Renew(renewal) => {
                    out.extend([
                        small(renewal.held.connections),
                        small(renewal.guaranteed.map_or(0, |guaranteed| guaranteed.connections)),
                        small(renewal.want.connections),
                        lease(renewal.lease_ms),
                    ]);
                    write_budget_share(renewal.budgets.get(BUDGET), &mut out);
                }
            }
        }
        Message::Proposal(Command::Expire { node: of, lease_id, renewed_at }) if *of == node => {
            out.extend([210, names.sessions.of(node, *lease_id), names.renewed.of(node, *renewed_at)]);
        }
        Message::Proposal(Command::RemoveMember { node: of, incarnation, now, .. }) if *of == node => {
            let incarnation = incarnation.map_or(0, |it| names.incarnations.of(node, it));
            out.extend([211, incarnation, u8::from(*now)]);
        }
        _ => return None,
    }
    Some(out)
}

fn write_share(state: &State, names: &Names, node: NodeId, share: &Share, out: &mut Bytes) {
    out.extend([
        names.sessions.of(node, share.lease_id),
        names.incarnations.of(node, share.incarnation),
        names.instances.of(node, share.instance),
        names.attempts.of(share.instance, share.attempt),
        names.seqs.of(share.lease_id, share.seq),
        small(share.granted.connections),
        small(share.guaranteed),
        u8::from(share.away),
        if state.is_alone() { 0 } else { small(share.want.connections) },
        names.renewed.of(node, share.renewed_at),
        lease(share.lease_ms),
        option(share.target),
        u8::from(share.orphan),
    ]);
    write_budget_share(share.budgets.get(BUDGET), out);
    // The share of the silent node depends on what this node asks for.
    out.extend(share.budgets.get(BUDGET).map(|budget_share| u8::from(budget_share.want > 0)));
    let process = state.processes.iter().find(|process| process.holder.instance == share.instance);
    if let (Some(process), Some(sent)) = (process, state.sent.get(&node)) {
        out.extend(Times::of(state, process).sent(sent.ms));
    }
}

/// All that concerns one node. Its number does not: nodes are alike.
fn write_node(state: &State, names: &Names, node: NodeId) -> Bytes {
    let mut out = Bytes::with_capacity(256);
    if let Some(member) = state.ledger.members().get(&node) {
        out.extend([names.incarnations.of(node, member.incarnation), u8::from(member.draining)]);
    }
    out.push(253);
    if let Some(share) = state.ledger.shares().get(&node) {
        write_share(state, names, node, share, &mut out);
    }
    out.push(254);
    for process in state.processes.iter().filter(|process| process.holder.node == node) {
        write_process(state, names, process, &mut out);
    }
    let messages = state.net.iter().filter_map(|message| write_message(state, names, node, message));
    write_sorted(messages.collect(), &mut out);
    out
}

/// The key of a state.
pub fn key(state: &State, form: &Form) -> u128 {
    let names = Names::of(state);
    let limits = state.ledger.limits();
    let mut out = Bytes::with_capacity(512);
    out.extend([small(limits.connections), lease(limits.lease_ms), state.rejoins]);
    let silent = state.silent_budget_share();
    write_budget_share(Some(&silent), &mut out);
    out.push(u8::from(silent.want > 0));
    write_sorted((1..=form.nodes).map(|node| write_node(state, &names, node)).collect(), &mut out);
    let half = |seed: u8| {
        let mut hasher = DefaultHasher::new();
        seed.hash(&mut hasher);
        out.hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(1) << 64 | half(2)
}
