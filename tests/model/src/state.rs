//! A state: the ledger, the processes with their leases, and all that is under way between them.
//!
//! Time is what the rules give and no more. Each process has a clock that moves a little with each request it
//! sends. When somebody proposes to expire a share, its process's clock is moved to the end of every lease
//! that was sent before the last renewal in the ledger: that is the one fact that the leader's wait
//! guarantees. It may also move to the deadline by itself at any time.

use std::collections::BTreeMap;

use erlmcp_ledger::{
    Budget, BudgetShare, Command, Grant, Guarantee, Incarnation, Instance, LeaseId, Ledger, Limits,
    MemberClaim, NodeId, Opening, Reason,
};
use erlmcp_quota::{Lease, LeaseHolder, Outlook, PARTING_MS, Permit, Request, RequestId};

use crate::forms::Form;

/// The lease that ends, in milliseconds: far longer than all steps of a run take together.
pub const LEASE_MS: u32 = 3_600_000;

/// Time between two requests of a process, in milliseconds, where nothing is near.
const STEP_MS: u64 = 4_096;

/// A member without process, so that a group of one can lose its only node.
pub const SILENT: NodeId = 9;

/// The budget of a form that has one.
pub const BUDGET: &str = "upstream:one";

/// The most connections that a node can serve: no bound here.
pub const CEILING: u32 = 1_000;

/// A process of a node.
#[derive(Debug)]
pub struct Process {
    pub holder: LeaseHolder,
    pub lease: Lease,
    pub permits: Vec<Permit>,
    pub now_ms: u64,
    /// Connections that its file tells the next process.
    pub disk: u32,
    /// Attempts at opening so far.
    pub attempt: u32,
    pub is_draining: bool,
    /// Responses on their way to it.
    pub responses: Vec<(RequestId, Result<Grant, Reason>)>,
}

impl Clone for Process {
    fn clone(&self) -> Self {
        Self {
            lease: self.lease.clone(),
            permits: self.permits.iter().map(Permit::twin).collect(),
            responses: self.responses.clone(),
            ..*self
        }
    }
}

impl Process {
    pub fn new(holder: LeaseHolder, disk: u32) -> Self {
        Self {
            holder,
            lease: Lease::new(holder, disk),
            permits: Vec::new(),
            now_ms: STEP_MS,
            disk,
            attempt: 0,
            is_draining: false,
            responses: Vec::new(),
        }
    }

    /// Writes what is kept to the file, if that changed.
    pub fn save(&mut self) {
        self.lease.save();
        self.saved();
    }

    /// The file has been written.
    pub fn saved(&mut self) {
        self.disk = self.lease.saving().unwrap_or(self.disk);
        self.lease.saved();
    }

    /// Connections that are served now.
    pub fn served(&self) -> usize {
        self.permits.iter().filter(|permit| self.lease.serves(permit, self.now_ms)).count()
    }
}

/// Something on its way to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A request of the process of this number.
    Request(Instance, u64, Request),
    /// A proposal of somebody who leads, has led, or thinks so.
    Proposal(Command),
}

/// When the last request that renewed a share was sent, on its sender's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    pub lease_id: LeaseId,
    pub ms: u64,
}

/// A state of the whole cluster.
#[derive(Debug, Clone)]
pub struct State {
    pub ledger: Ledger,
    pub index: u64,
    pub processes: Vec<Process>,
    pub net: Vec<Message>,
    pub sent: BTreeMap<NodeId, Sent>,
    pub instances: u128,
    pub incarnations: u128,
    /// Times that an id may still be removed and join anew.
    pub rejoins: u8,
}

/// Moment at which the lease of a request sent at `sent_ms` ends for its node.
pub fn end_ms(sent_ms: u64) -> u64 {
    sent_ms + u64::from(LEASE_MS) - PARTING_MS
}

/// The description of a member.
pub fn claim(node: NodeId, incarnation: u128) -> MemberClaim {
    MemberClaim {
        peer_address: format!("n{node}:1"),
        http_address: String::new(),
        incarnation: Incarnation::new(incarnation),
        name: String::new(),
        reads: erlmcp_ledger::VERSION,
    }
}

impl State {
    /// The formed cluster; no process has a share.
    pub fn first(form: &Form) -> Self {
        let mut state = Self {
            ledger: Ledger::default(),
            index: 0,
            processes: Vec::new(),
            net: Vec::new(),
            sent: BTreeMap::new(),
            instances: 0,
            incarnations: 100,
            rejoins: form.rejoins,
        };
        let limits = Limits {
            connections: form.limit,
            lease_ms: Some(LEASE_MS),
            drift_ppm: 0,
            margin_ms: 0,
            guaranteed_percent: form.guaranteed_percent,
        };
        let first = if form.nodes == 1 { SILENT } else { 1 };
        let found = Command::Found {
            cluster_id: "model".to_owned(),
            node: first,
            claim: claim(first, first.into()),
            limits,
            budget: Budget::default(),
        };
        state.apply(&found);
        if form.has_budget {
            let budget = Some(Budget { messages_per_second: 1_000, burst: 100, per_s: 1 });
            state.apply(&Command::SetBudget { budget_name: BUDGET.parse().ok(), budget });
            let opening = Opening {
                node: SILENT,
                incarnation: Incarnation::new(SILENT.into()),
                instance: Instance::new(0),
                attempt: 1,
                previous_lease_id: None,
                guaranteed: Some(Guarantee { start: 1, connections: 0 }),
                ceiling: 0,
                nodes_expected: 1,
            };
            state.apply(&Command::Open(opening));
        }
        for node in 1..=form.nodes {
            let claim = claim(node, node.into());
            state.apply(&Command::PutMember { node, claim, returning: false });
            state.start(node, Incarnation::new(node.into()), 0);
        }
        state
    }

    /// Starts a process.
    pub fn start(&mut self, node: NodeId, incarnation: Incarnation, disk: u32) {
        self.instances += 1;
        let instance = Instance::new(self.instances);
        let start = u64::try_from(self.instances).unwrap();
        let holder = LeaseHolder { node, incarnation, instance, start, nodes_expected: 1 };
        let mut process = Process::new(holder, disk);
        let budgets = Outlook::of(&self.ledger, &holder).budgets;
        process.lease.budgets_mut().follow(process.now_ms, budgets);
        self.processes.push(process);
        self.processes.sort_by_key(|process| (process.holder.node, process.holder.instance));
    }

    /// The share of the budget that the silent node has by the ledger.
    pub fn silent_budget_share(&self) -> BudgetShare {
        let share = self.ledger.shares().get(&SILENT);
        share.and_then(|share| share.budgets.get(BUDGET)).copied().unwrap_or_default()
    }

    /// Commits and applies a command; the invariants of the step are the caller's to ask.
    pub fn apply(&mut self, command: &Command) -> erlmcp_ledger::Receipt {
        self.index += 1;
        self.ledger.apply(self.index, command).0
    }

    /// Whether only one node has processes. Then nobody reads what its share wanted last: each renewal says
    /// it anew.
    pub fn is_alone(&self) -> bool {
        self.ledger.members().contains_key(&SILENT)
    }

    /// Whether the process is of the member on record.
    pub fn is_member(&self, process: &Process) -> bool {
        let member = self.ledger.members().get(&process.holder.node);
        member.is_some_and(|member| member.incarnation == process.holder.incarnation)
    }

    /// Lets a little time pass before the process `at` sends something: less than to the end of any lease
    /// that may still count, so that sending changes nothing else.
    pub fn pass(&mut self, at: usize) {
        let process = &self.processes[at];
        let now = process.now_ms;
        let ends = self.times(process).into_iter().map(end_ms);
        let next = ends.filter(|end| *end > now).min();
        let step = next.map_or(STEP_MS, |end| STEP_MS.min((end - now) / 2).max(1));
        self.processes[at].now_ms = now + step;
    }

    /// Send times of a process's requests that may still count.
    pub fn times(&self, process: &Process) -> Vec<u64> {
        let LeaseHolder { node, instance, .. } = process.holder;
        let of_net = self.net.iter().filter_map(|message| match message {
            Message::Request(from, sent_ms, _) if *from == instance => Some(*sent_ms),
            _ => None,
        });
        let share = self.ledger.shares().get(&node).filter(|share| share.instance == instance);
        let sent = self.sent.get(&node).filter(|_| share.is_some()).map(|sent| sent.ms);
        let outstanding = process.lease.outstanding().map(|sent| sent.sent_ms);
        of_net.chain(sent).chain(outstanding).collect()
    }
}
