//! Everything that may happen in a state, and what becomes of it.

use std::collections::{BTreeMap, BTreeSet};

use erlmcp_ledger::{
    Amount, BudgetName, BudgetShare, Command, Fraction, Guarantee, NodeId, Receipt, Renewal, WHOLE,
    invariants,
};
use erlmcp_quota::{Notes, PARTING_MS, Permit, Phase, Request, due};

use crate::forms::Form;
use crate::state::{BUDGET, CEILING, LEASE_MS, Message, SILENT, Sent, State, claim};

/// One thing that may happen; processes, messages and responses by their indexes in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A process sends an opening, in place of another message of its node if that is lost.
    Open { at: usize, over: Option<usize> },
    /// It begins to write what it keeps to its file.
    Save(usize),
    /// The file is written.
    Saved(usize),
    /// It sends a renewal that keeps and wants so many, in place of another message if that is lost.
    Renew { at: usize, keep: u32, want: u32, over: Option<usize> },
    /// It admits a connection.
    Admit(usize),
    /// One of its connections of this turn closes.
    Release(usize, u64),
    /// One of that earlier turn asks whether it may stay.
    Stay(usize, u64),
    /// It sees the ledger.
    View(usize),
    /// Time passes to the end of its lease.
    Deadline(usize),
    /// Time passes until connections of the turn before are served no more.
    Parted(usize),
    /// It is killed, and starts again with this number in its file.
    Crash { at: usize, disk: u32 },
    /// It ends and does not start again.
    End(usize),
    /// A message is committed, and may arrive again; its response is under way, in place of another if that
    /// is lost, or lost itself if there is no room.
    Commit { at: usize, over: Option<usize> },
    /// A response arrives, and may arrive again.
    Response(usize, usize),
    /// Somebody's timer for the share of this node ends.
    Propose { node: NodeId, over: Option<usize> },
    /// The operator sets the limit.
    Limit(u32),
    /// The operator sets the lease.
    Lease(Option<u32>),
    /// The leader recalls a node, or lets it off.
    Target(NodeId, Option<u32>),
    /// The operator drains a member, or takes that back.
    Drain(NodeId, bool),
    /// The operator removes a member.
    Remove { node: NodeId, over: Option<usize> },
    /// A removed id joins with a new directory.
    Join(NodeId),
    /// Clients of the silent node ask for this share of the budget, and it renews.
    Silent(u32),
}

/// All that may happen in `state`.
///
/// Nothing is lost but for what takes its place: what a state with fewer messages allows, one with more
/// allows too.
pub fn steps(state: &State, form: &Form) -> Vec<Step> {
    let mut steps = Vec::with_capacity(32);
    for at in 0..state.processes.len() {
        of_process(state, form, at, &mut steps);
    }
    for (at, message) in state.net.iter().enumerate() {
        steps.push(Step::Commit { at, over: None });
        if let Message::Request(instance, ..) = message {
            let process = state.processes.iter().find(|it| it.holder.instance == *instance);
            let responses = process.map_or(0, |process| process.responses.len());
            if responses == form.responses {
                steps.extend((0..responses).map(|over| Step::Commit { at, over: Some(over) }));
            }
        }
    }
    for node in expiring(state) {
        for over in places(state, None, form.proposals) {
            steps.push(Step::Propose { node, over });
        }
    }
    of_operator(state, form, &mut steps);
    steps
}

/// Slots for another request of `node`, or for a proposal: a new one if there is room, else those of others.
fn places(state: &State, node: Option<NodeId>, most: usize) -> Vec<Option<usize>> {
    let node_of = |message: &Message| match message {
        Message::Request(_, _, Request::Open(opening)) => Some(opening.node),
        Message::Request(_, _, Request::Renew(renewal)) => Some(renewal.node),
        Message::Proposal(_) => None,
    };
    let taken = (0..state.net.len()).filter(|at| node_of(&state.net[*at]) == node);
    let taken: Vec<_> = taken.map(Some).collect();
    if taken.len() < most { vec![None] } else { taken }
}

fn of_process(state: &State, form: &Form, at: usize, steps: &mut Vec<Step>) {
    let process = &state.processes[at];
    let (lease, now_ms) = (&process.lease, process.now_ms);
    let places = places(state, Some(process.holder.node), form.requests);
    match lease.phase() {
        Phase::Closed => steps.extend(places.into_iter().map(|over| Step::Open { at, over })),
        Phase::Live => {
            for over in places {
                steps.push(Step::Renew { at, keep: lease.cap(), want: form.limit, over });
                // Asks to keep nothing: what is open is kept all the same.
                steps.push(Step::Renew { at, keep: 0, want: 0, over });
            }
        }
        Phase::Ended => {}
    }
    match lease.saving() {
        Some(_) => steps.push(Step::Saved(at)),
        None if lease.on_disk() != lease.guaranteed() => steps.push(Step::Save(at)),
        None => {}
    }
    if lease.is_open(now_ms) {
        steps.push(Step::Admit(at));
    }
    let mut turns: Vec<_> = process.permits.iter().map(Permit::turn).collect();
    turns.sort_unstable();
    turns.dedup();
    steps.extend(turns.iter().map(|turn| Step::Release(at, *turn)));
    steps.extend(turns.iter().filter(|turn| **turn != lease.turn()).map(|turn| Step::Stay(at, *turn)));
    if form.has_targets || form.has_drains || !form.limits.is_empty() {
        steps.push(Step::View(at));
    }
    if lease.deadline_ms().is_some_and(|end_ms| end_ms != u64::MAX) {
        steps.push(Step::Deadline(at));
    }
    if lease.leaving() > 0 && now_ms < lease.parting_ms() {
        steps.push(Step::Parted(at));
    }
    for number in 0..process.responses.len() {
        steps.push(Step::Response(at, number));
    }
    if form.has_crashes && state.is_member(process) {
        let lost = Some(0).filter(|_| form.has_wipes);
        // What is being written may be there already.
        let disks: BTreeSet<u32> = [Some(process.disk), lease.saving(), lost].into_iter().flatten().collect();
        steps.extend(disks.into_iter().map(|disk| Step::Crash { at, disk }));
    }
    if form.rejoins > 0 {
        steps.push(Step::End(at));
    }
}

fn of_operator(state: &State, form: &Form, steps: &mut Vec<Step>) {
    let limits = state.ledger.limits();
    let others = form.limits.iter().filter(|limit| **limit != limits.connections);
    steps.extend(others.map(|limit| Step::Limit(*limit)));
    if form.has_never {
        let other = if limits.lease_ms.is_some() { None } else { Some(LEASE_MS) };
        steps.push(Step::Lease(other));
    }
    if form.has_budget {
        steps.extend([0, WHOLE].map(Step::Silent));
    }
    for (node, share) in state.ledger.shares().iter().filter(|_| form.has_targets) {
        steps.extend(share.target.map(|_| Step::Target(*node, None)));
        steps.extend((0..share.granted.connections).map(|target| Step::Target(*node, Some(target))));
    }
    for node in 1..=form.nodes {
        match state.ledger.members().get(&node) {
            Some(member) => {
                if form.has_drains {
                    steps.push(Step::Drain(node, !member.draining));
                }
                for over in places(state, None, form.proposals).into_iter().filter(|_| state.rejoins > 0) {
                    steps.push(Step::Remove { node, over });
                }
            }
            None if state.rejoins > 0 => steps.push(Step::Join(node)),
            None => {}
        }
    }
}

/// Shares whose timers may end: those that end at all.
fn expiring(state: &State) -> impl Iterator<Item = NodeId> {
    proposed(state, u64::MAX).into_keys()
}

/// Proposals of a leader that noted every renewal at 0 and whose clock shows `now_ms`.
fn proposed(state: &State, now_ms: u64) -> BTreeMap<NodeId, Command> {
    let commands = due(&state.ledger, &Notes::at_start(&state.ledger, 0), now_ms);
    let by_node = commands.into_iter().filter_map(|command| match command {
        Command::Expire { node, .. } if node != SILENT => Some((node, command)),
        _ => None,
    });
    by_node.collect()
}

/// Adds `one` to what is under way, or puts it in the place of another that is lost.
fn put<T>(all: &mut Vec<T>, one: T, over: Option<usize>) {
    match over {
        Some(at) => all[at] = one,
        None => all.push(one),
    }
}

impl State {
    /// Does `step`; an error is an invariant that it broke.
    pub fn step(&mut self, step: Step, form: &Form) -> Result<(), String> {
        match step {
            Step::Commit { at, over } => return self.commit(at, over, form),
            Step::Limit(limit) => {
                return self.write(&Command::SetLimit { budget_name: None, connections: Some(limit) });
            }
            Step::Lease(lease_ms) => {
                return self.write(&Command::SetLease { lease_ms, drift_ppm: 0, margin_ms: 0 });
            }
            Step::Target(node, target) => {
                return self.write(&Command::SetTargets { targets: BTreeMap::from([(node, target)]) });
            }
            Step::Drain(node, draining) => return self.write(&Command::SetDraining { node, draining }),
            Step::Join(node) => {
                self.incarnations += 1;
                self.rejoins -= 1;
                let claim = claim(node, self.incarnations);
                self.start(node, claim.incarnation, 0);
                return self.write(&Command::PutMember { node, claim, returning: false });
            }
            Step::Silent(want) => return self.renew_silent(want),
            Step::Propose { node, over } => self.propose(node, over),
            Step::Remove { node, over } => {
                let incarnation = self.ledger.members().get(&node).map(|member| member.incarnation);
                let now = !self.processes.iter().any(|process| process.holder.node == node);
                self.put(
                    Message::Proposal(Command::RemoveMember { node, incarnation, dead: true, now }),
                    over,
                );
            }
            _ => self.step_of_process(step),
        }
        Ok(())
    }

    fn step_of_process(&mut self, step: Step) {
        match step {
            Step::Open { at, over } => {
                self.pass(at);
                let process = &mut self.processes[at];
                if let Some(opening) = process.lease.open(process.now_ms, CEILING, true) {
                    process.attempt = opening.attempt;
                    self.send(at, Request::Open(opening), over);
                }
            }
            Step::Renew { at, keep, want, over } => {
                self.pass(at);
                let process = &mut self.processes[at];
                let budget_share = if keep == 0 { 0 } else { WHOLE };
                process.lease.budgets_mut().set_wish(BUDGET, Fraction::of(budget_share), budget_share);
                if let Some(renewal) = process.lease.renew(process.now_ms, keep, want, CEILING, true) {
                    self.send(at, Request::Renew(renewal), over);
                }
            }
            Step::Save(at) => drop(self.processes[at].lease.save()),
            Step::Saved(at) => self.processes[at].saved(),
            Step::Admit(at) => {
                let process = &mut self.processes[at];
                process.permits.extend(process.lease.admit(process.now_ms));
            }
            Step::Release(at, turn) => {
                let process = &mut self.processes[at];
                let place = process.permits.iter().position(|permit| permit.turn() == turn);
                let permit = process.permits.swap_remove(place.unwrap());
                process.lease.release(permit);
            }
            Step::Stay(at, turn) => {
                let process = &mut self.processes[at];
                let permit = process.permits.iter_mut().find(|permit| permit.turn() == turn);
                process.lease.stay(process.now_ms, permit.unwrap());
            }
            Step::View(at) => self.view(at),
            Step::Deadline(at) => {
                let process = &mut self.processes[at];
                let end_ms = process.lease.deadline_ms().unwrap() - PARTING_MS;
                process.now_ms = process.now_ms.max(end_ms);
                process.lease.advance(process.now_ms);
            }
            Step::Parted(at) => {
                let process = &mut self.processes[at];
                process.now_ms = process.lease.parting_ms();
            }
            Step::Response(at, number) => {
                let process = &mut self.processes[at];
                let (id, response) = process.responses[number].clone();
                process.lease.on_response(process.now_ms, id, &response);
            }
            Step::Crash { at, disk } => {
                let holder = self.processes.remove(at).holder;
                self.start(holder.node, holder.incarnation, disk);
            }
            Step::End(at) => drop(self.processes.remove(at)),
            _ => unreachable!("{step:?} is not of a process"),
        }
    }

    fn renew_silent(&mut self, want: u32) -> Result<(), String> {
        let name: BudgetName = BUDGET.parse().unwrap();
        let division = self.ledger.division(&name, SILENT).unwrap();
        let held = self.silent_budget_share().held.with(division.budget_share(want), u32::min);
        let share = &self.ledger.shares()[&SILENT];
        let none = Amount::default();
        let renewal = Renewal {
            node: SILENT,
            lease_id: share.lease_id,
            seq: share.seq + 1,
            held: none,
            guaranteed: Some(Guarantee { start: 1, connections: 0 }),
            in_use: none,
            want: none,
            budgets: BTreeMap::from([(name, BudgetShare { held, want, ..BudgetShare::default() })]),
            ceiling: 0,
            lease_ms: None,
        };
        self.write(&Command::Renew { renewals: vec![renewal] })
    }

    pub fn view(&mut self, at: usize) {
        let process = &self.processes[at];
        let member = self.ledger.members().get(&process.holder.node);
        let member = member.filter(|member| member.incarnation == process.holder.incarnation);
        let share = self.ledger.shares().get(&process.holder.node);
        let share = share.filter(|share| member.is_some() && !share.orphan);
        let target = share.map(|share| (share.lease_id, share.target));
        let draining = member.is_some_and(|member| member.draining);
        let process = &mut self.processes[at];
        if let Some((lease_id, target)) = target {
            process.lease.set_target(lease_id, target);
        }
        process.is_draining = draining;
        process.lease.set_draining(draining);
        if draining {
            process.lease.keep_nothing();
        }
    }

    fn send(&mut self, at: usize, request: Request, over: Option<usize>) {
        let process = &self.processes[at];
        self.put(Message::Request(process.holder.instance, process.now_ms, request), over);
    }

    fn put(&mut self, message: Message, over: Option<usize>) {
        if !self.net.contains(&message) {
            put(&mut self.net, message, over);
        }
    }

    /// A timer ends: so much time has passed since the last renewal was applied, and more since it was sent.
    pub fn propose(&mut self, node: NodeId, over: Option<usize>) {
        let lease_ms = u64::from(LEASE_MS);
        let waits = [lease_ms / 2, lease_ms * 3 / 4, lease_ms, lease_ms + 1, u64::MAX];
        let found = waits.into_iter().find_map(|ms| Some((ms, proposed(self, ms).remove(&node)?)));
        let Some((wait_ms, command)) = found else { return };
        let share = &self.ledger.shares()[&node];
        let (lease_id, instance) = (share.lease_id, share.instance);
        let sent = self.sent.get(&node).filter(|sent| sent.lease_id == lease_id).map_or(0, |sent| sent.ms);
        let process = self.processes.iter_mut().find(|process| process.holder.instance == instance);
        if let Some(process) = process {
            process.now_ms = process.now_ms.max(sent.saturating_add(wait_ms));
        }
        self.put(Message::Proposal(command), over);
    }

    /// Commits what the operator or the leader says, at once.
    pub fn write(&mut self, command: &Command) -> Result<(), String> {
        self.applied(command).map(drop)
    }

    fn applied(&mut self, command: &Command) -> Result<Receipt, String> {
        let before = self.ledger.clone();
        let receipt = self.apply(command);
        if let Some(invariant) = invariants::broken(&self.ledger) {
            return Err(format!("I1: {invariant}"));
        }
        if !invariants::step_is_lawful(&before, command, &receipt, &self.ledger) {
            return Err(format!("I1, I5: unlawful step by {command:?}: {receipt:?}"));
        }
        Ok(receipt)
    }

    fn commit(&mut self, at: usize, over: Option<usize>, form: &Form) -> Result<(), String> {
        match self.net[at].clone() {
            Message::Proposal(command) => self.write(&command),
            Message::Request(instance, sent_ms, request) => {
                let response = self.commit_request(sent_ms, &request)?;
                let place = self.processes.iter().position(|it| it.holder.instance == instance);
                let Some(process) = place.map(|place| &mut self.processes[place]) else { return Ok(()) };
                let response = (request.id(), response);
                let has_room = over.is_some() || process.responses.len() < form.responses;
                if has_room && !process.responses.contains(&response) {
                    put(&mut process.responses, response, over);
                }
                Ok(())
            }
        }
    }

    /// Commits a request; the response to it.
    pub fn commit_request(
        &mut self,
        sent_ms: u64,
        request: &Request,
    ) -> Result<Result<erlmcp_ledger::Grant, erlmcp_ledger::Reason>, String> {
        let (node, command) = match request {
            Request::Open(opening) => (opening.node, Command::Open(*opening)),
            Request::Renew(renewal) => (renewal.node, Command::Renew { renewals: vec![renewal.clone()] }),
        };
        let receipt = self.applied(&command)?;
        let share = self.ledger.shares().get(&node).filter(|share| share.renewed_at == self.index);
        if let Some(share) = share {
            let before = self.sent.get(&node).filter(|sent| sent.lease_id == share.lease_id);
            let ms = before.map_or(sent_ms, |sent| sent.ms.max(sent_ms));
            self.sent.insert(node, Sent { lease_id: share.lease_id, ms });
        }
        Ok(match receipt {
            Receipt::Granted(grant) => Ok(grant),
            Receipt::Renewed(mut responses) => responses.remove(0),
            Receipt::Refused(reason) => Err(reason),
            Receipt::Done => unreachable!("a request is answered"),
        })
    }

    /// The first invariant that is broken in this state.
    pub fn broken(&self) -> Option<String> {
        let mut served = 0;
        for process in &self.processes {
            let lease = &process.lease;
            let open = process.served();
            served += open as u64;
            let node = process.holder.node;
            if lease.target().is_some_and(|target| lease.cap() > target.max(lease.in_use())) {
                return Some(format!("node {node} may admit beyond its target {:?}", lease.target()));
            }
            let share = self.ledger.shares().get(&node);
            let share = share.filter(|share| share.incarnation == process.holder.incarnation);
            let guaranteed = share.map_or(0, |share| share.guaranteed);
            if lease.guaranteed().max(lease.on_disk()).max(process.disk) > guaranteed {
                return Some(format!(
                    "I2: node {node} keeps more than the {guaranteed} in the ledger: {lease:?}"
                ));
            }
            let has_lease = lease.deadline_ms().is_some_and(|end_ms| process.now_ms < end_ms);
            let known = share.and_then(|share| share.budgets.get(BUDGET)).copied().unwrap_or_default();
            let budget_share = lease.budgets().budget_share(BUDGET).unwrap_or_default();
            let is_within = |own: Fraction, known: Fraction| own.with(known, u32::min) == own;
            if !is_within(budget_share.guaranteed, known.guaranteed)
                || has_lease && !is_within(budget_share.held, known.held)
            {
                return Some(format!(
                    "I9: node {node} has {budget_share:?} of the budget, and by the ledger {known:?}"
                ));
            }
            let share = share.filter(|share| has_lease && share.lease_id == lease.lease_id());
            let granted = share.map_or(guaranteed, |share| share.granted.connections);
            if has_lease && lease.cap() > granted || open as u64 > u64::from(granted) && lease.leaving() == 0
            {
                let cap = lease.cap();
                return Some(format!("I2, I4: node {node} has {open} of {cap}, and was granted {granted}"));
            }
        }
        let limit = u64::from(self.ledger.limits().connections).max(self.ledger.granted());
        (served > limit).then(|| format!("I3: {served} connections are served, {limit} are allowed"))
    }
}
