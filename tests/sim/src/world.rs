//! The simulated cluster: processes, a network that loses, doubles, reorders and delays, and a log on which a
//! majority agrees.
//!
//! Consensus is taken as given: one sequence of commands, to which only the leader that has a majority
//! appends, and which every replica applies in order, each at its own time. What the protocol must survive is
//! around it: late and doubled messages, clocks that drift, processes that die, stop and come back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt::Write as _;
use std::sync::Arc;

use erlmcp_ledger::{Command, Grant, Ledger, Receipt, Renewal};
use erlmcp_quota::{Action, Event, Notes, Outlook, Request, RequestId, due, next_due_ms, recall};

use crate::chance::Chance;
use crate::checks::Checks;
use crate::faults::{BUDGET_NAME, Fault, Plan};
use crate::process::{Clock, Mail, Process, Start};

/// Time between two looks of a process at its clients, in microseconds.
const TICK_US: u64 = 20_000;

/// Time for which the leader collects renewals, in microseconds.
const COLLECT_US: u64 = 30_000;

/// Entries after which a replica is too far behind for the log, and gets a snapshot.
const SNAPSHOT_LAG: usize = 60;

/// Time between two looks at the use of the limit, in microseconds.
pub(crate) const SAMPLE_US: u64 = 200_000;

/// Length of the end, over which a run is judged, in microseconds.
pub(crate) const END_US: u64 = 5_000_000;

/// Something that happens at a time.
#[derive(Debug)]
pub enum Step {
    /// A process looks at its clients and at its clock.
    Tick(usize),
    /// A request reaches the leader.
    Request(usize, Request),
    /// A response reaches a process.
    Response(usize, Event),
    /// The leader writes what it collected.
    Flush,
    /// The leader looks for shares to end.
    Expiry(u64),
    /// A command is committed; the processes are those who wait for its receipt.
    Commit(Command, Vec<(usize, RequestId)>),
    /// A replica hears of new entries.
    Apply(usize),
    /// A process has written its file.
    Saved(usize, u32),
    /// A process has closed the connections that could not stay.
    Closed(usize),
    /// The next leader is elected.
    Elect(u64),
    /// A fault of the plan.
    Fault(usize),
    /// The end of a fault.
    Heal(Fault, usize),
    /// An operator's commands, one after the other, since a time.
    Operator(u64, Vec<Command>),
    /// A look at how much of the limit is used.
    Sample,
}

/// A run.
pub struct World {
    pub(crate) chance: Chance,
    pub(crate) plan: Plan,
    pub(crate) now_us: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    steps: BTreeMap<u64, Step>,
    next_step: u64,
    /// The ledger after each entry of the log.
    pub(crate) log: Vec<Arc<Ledger>>,
    pub(crate) processes: Vec<Process>,
    pub(crate) leader: Option<usize>,
    pub(crate) term: u64,
    collected: Vec<(Renewal, usize)>,
    is_collecting: bool,
    /// Log length up to which the leader has asked for targets.
    recalled: usize,
    pub(crate) checks: Checks,
    /// Until then disks are slow.
    pub(crate) slow_until_us: u64,
    /// Messages are late, lost and doubled more than usual.
    pub(crate) is_storm: bool,
    /// Everything that happened, in words, if asked for.
    pub(crate) trace: Option<String>,
    /// A hash of what happened.
    pub(crate) digest: u64,
    instances: u64,
}

impl World {
    /// The cluster of `plan`, formed, at time 0.
    pub fn new(seed: u64, plan: Plan, has_trace: bool) -> Self {
        let mut world = Self {
            chance: Chance::new(seed),
            now_us: 0,
            queue: BinaryHeap::new(),
            steps: BTreeMap::new(),
            next_step: 0,
            log: vec![Arc::default()],
            processes: Vec::new(),
            leader: None,
            term: 0,
            collected: Vec::new(),
            is_collecting: false,
            recalled: 0,
            checks: Checks::default(),
            is_storm: false,
            slow_until_us: 0,
            trace: has_trace.then(String::new),
            digest: 0xcbf2_9ce4_8422_2325,
            instances: 0,
            plan,
        };
        for command in world.plan.formation() {
            world.append(&command);
        }
        for node in 1..=world.plan.nodes {
            world.start_process(node, u128::from(node), 0);
        }
        world.leader = Some(0);
        for at in 0..world.plan.faults.len() {
            let (at_us, _) = world.plan.faults[at];
            world.after(at_us, Step::Fault(at));
        }
        world.after(SAMPLE_US, Step::Sample);
        world
    }

    /// Runs to the end of the plan, and judges it.
    pub fn run(&mut self) {
        self.run_until(self.plan.end_us);
        self.write_end();
        if self.checks.violation.is_none() {
            self.now_us = self.plan.end_us;
            self.final_checks();
        }
    }

    /// Runs until `end_us`, or to the first violation.
    pub fn run_until(&mut self, end_us: u64) {
        while let Some(Reverse((at_us, number))) = self.queue.peek().copied() {
            if at_us > end_us || self.checks.violation.is_some() {
                return;
            }
            self.queue.pop();
            self.now_us = at_us;
            let step = self.steps.remove(&number).unwrap();
            self.note(&step);
            self.step(step);
        }
    }

    /// Connections that are open now.
    pub fn open(&self) -> u64 {
        self.processes.iter().map(|process| u64::try_from(process.permits.len()).unwrap()).sum()
    }

    /// Notes how every process and every share stands.
    fn write_end(&mut self) {
        let mut lines = format!("leader {:?}, limit {:?}\n", self.leader, self.truth().limits());
        for (at, process) in self.processes.iter().enumerate() {
            let lease = process.agent.lease();
            let _ = writeln!(
                lines,
                "process {at} node {} up {} paused {} cut {} stopping {}: {:?} lease {} cap {} in use {}, \
                 wanted {}, target {:?}, {:?}",
                process.node,
                process.is_up,
                process.is_paused,
                process.is_cut,
                process.is_stopping,
                lease.phase(),
                lease.lease_id(),
                lease.cap(),
                lease.in_use(),
                process.demand,
                lease.target(),
                process.agent.readiness(process.ms(self.now_us)),
            );
        }
        for (node, share) in self.truth().shares() {
            let _ = writeln!(lines, "node {node}: {share:?}");
        }
        self.write_note(&lines);
    }

    fn note(&mut self, step: &Step) {
        if matches!(step, Step::Tick(_) | Step::Sample) && self.trace.is_none() {
            return;
        }
        let line = format!("{:>11} {step:?}\n", self.now_us);
        self.write_note(&line);
    }

    /// Adds to the trace.
    pub(crate) fn write_note(&mut self, line: &str) {
        for byte in line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if let Some(trace) = &mut self.trace {
            let _ = trace.write_str(line);
        }
    }

    /// Lets `step` happen in `us` microseconds.
    pub(crate) fn after(&mut self, us: u64, step: Step) {
        self.next_step += 1;
        self.queue.push(Reverse((self.now_us + us, self.next_step)));
        self.steps.insert(self.next_step, step);
    }

    /// The newest ledger.
    pub(crate) fn truth(&self) -> &Arc<Ledger> {
        self.log.last().unwrap()
    }

    pub(crate) fn start_process(&mut self, node: u64, incarnation: u128, disk: u32) -> usize {
        self.instances += 1;
        let clock = Clock::new(&mut self.chance, self.plan.drift_ppm);
        let start = Start {
            node,
            incarnation: erlmcp_ledger::Incarnation::new(incarnation),
            instance: self.instances,
            disk,
            ceiling: self.plan.ceiling,
            nodes_expected: self.plan.nodes_expected,
        };
        let applied = self.log.len() - 1;
        let mut process = Process::start(&start, clock, self.now_us, applied, self.truth());
        (process.demand, process.churn) = self.plan.first_demand(node, &mut self.chance);
        self.processes.push(process);
        let at = self.processes.len() - 1;
        self.after(1, Step::Apply(at));
        let first_us = self.chance.range(0, TICK_US);
        self.after(first_us, Step::Tick(at));
        at
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Tick(at) => self.tick(at),
            Step::Request(from, request) => self.request(from, request),
            Step::Response(at, _) if self.processes[at].is_deaf => {}
            Step::Response(at, event) => self.mail(at, Mail::Agent(event)),
            Step::Flush => self.flush(),
            Step::Expiry(term) => self.expiry(term),
            Step::Commit(command, waiting) => self.commit(&command, &waiting),
            Step::Apply(at) => {
                let newest = self.log.len() - 1;
                if self.processes[at].is_up && !self.processes[at].is_cut {
                    self.mail(at, Mail::Applied(newest));
                }
            }
            Step::Saved(at, guaranteed) => {
                if self.processes[at].is_up {
                    self.processes[at].disk = guaranteed;
                    self.mail(at, Mail::Agent(Event::Saved));
                }
            }
            Step::Closed(at) => self.closed(at),
            Step::Elect(term) => self.elect(term),
            Step::Fault(at) => self.fault(at),
            Step::Heal(fault, at) => self.heal(fault, at),
            Step::Operator(born_us, commands) => self.operator(born_us, commands),
            Step::Sample => self.sample(),
        }
        self.check_sums();
    }

    /// Gives mail to a process, or keeps it for a stopped one.
    pub(crate) fn mail(&mut self, at: usize, mail: Mail) {
        let process = &mut self.processes[at];
        if !process.is_up {
            return;
        }
        if process.is_paused {
            process.mail.push(mail);
            return;
        }
        let mut actions = Vec::new();
        let now_ms = process.ms(self.now_us);
        match mail {
            Mail::Agent(event) => process.agent.handle(now_ms, event, &mut actions),
            Mail::Applied(index) if index >= process.applied => {
                let ledger = &self.log[index];
                if index > process.applied + SNAPSHOT_LAG {
                    self.checks.situations.snapshot += 1;
                    process.notes = Notes::at_start(ledger, now_ms);
                } else {
                    // Each entry by itself: a note is of the moment at which its entry was applied.
                    process.notes.follow(ledger, now_ms);
                }
                process.applied = index;
                let outlook = Outlook::of(ledger, &process.holder);
                process.agent.handle(now_ms, Event::View(outlook), &mut actions);
            }
            Mail::Applied(_) => {}
        }
        self.act(at, actions);
        if self.leader == Some(at) {
            self.lead(at);
        }
    }

    /// After the end of a lease, connections ask whether they may stay; the others are closed.
    fn follow_turn(&mut self, at: usize) {
        let process = &mut self.processes[at];
        let has_lease = process.agent.lease().deadline_ms().is_some();
        if std::mem::replace(&mut process.has_lease, has_lease) && !has_lease && process.is_cut {
            self.checks.situations.lease_ran_out_in_a_partition += 1;
            self.checks.situations.served_without_the_group +=
                u64::from(process.agent.lease().guaranteed() > 0);
        }
        let turn = process.agent.lease().turn();
        if std::mem::replace(&mut process.turn, turn) == turn {
            return;
        }
        let now_ms = process.ms(self.now_us);
        for mut permit in std::mem::take(&mut process.permits) {
            let stays = process.agent.stay(now_ms, &mut permit);
            if stays { &mut process.permits } else { &mut process.closing }.push(permit);
        }
        // However long it takes to close them; not long once all is well.
        let us = self.chance.pick(&[2_000, 30_000, 300_000, 2_000_000]);
        let us = if self.now_us < self.healed_us() { us } else { 2_000 };
        self.after(us, Step::Closed(at));
    }

    fn act(&mut self, at: usize, actions: Vec<Action>) {
        self.follow_turn(at);
        for action in actions {
            match action {
                Action::Send(request) => self.send(at, request),
                Action::Save(guaranteed) => {
                    let is_slow = !self.plan.is_calm && self.chance.is(50);
                    let us = if is_slow { self.chance.range(20_000, 3_000_000) } else { 500 };
                    let us = us + self.chance.range(0, 20_000);
                    self.after(us, Step::Saved(at, guaranteed));
                }
                Action::GivenBack => {
                    if self.processes[at].is_stopping {
                        self.kill(at);
                    }
                }
            }
        }
    }

    fn closed(&mut self, at: usize) {
        let process = &mut self.processes[at];
        if process.is_up && !process.closing.is_empty() {
            let closing = std::mem::take(&mut process.closing);
            closing.into_iter().for_each(|permit| process.agent.release(permit));
        }
    }

    fn send(&mut self, at: usize, request: Request) {
        self.checks.send(&self.processes[at], &request);
        if self.processes[at].is_cut {
            self.renew_alone(at, &request);
            return;
        }
        let mut deliveries = self.deliveries();
        // An opening that comes when another process or a later attempt has a lease, or none has.
        let is_faulty = !self.plan.is_calm && self.now_us < self.healed_us();
        if is_faulty && matches!(request, Request::Open(_)) && self.chance.is(300) {
            deliveries.push(self.chance.range(1_000_000, 30_000_000));
        }
        for us in deliveries {
            self.after(us, Step::Request(at, request.clone()));
        }
    }

    /// Grants its node what it holds, as a leader that does not know yet that it leads no more, if the plan
    /// is of such.
    fn renew_alone(&mut self, at: usize, request: &Request) {
        let (Request::Renew(renewal), true, true) =
            (request, self.plan.has_local_renewals, self.processes[at].leads_alone)
        else {
            return;
        };
        let Renewal { lease_id, seq, held: share, guaranteed, lease_ms, .. } = *renewal;
        let guaranteed = guaranteed.map_or(0, |guaranteed| guaranteed.connections);
        let response = Ok(Grant {
            lease_id,
            seq,
            share,
            guaranteed,
            budgets: renewal.budgets.clone(),
            target: None,
            lease_ms,
        });
        self.after(1_000, Step::Response(at, Event::Response(request.id(), response)));
    }

    /// Delays of the copies of a message that arrive.
    fn deliveries(&mut self) -> Vec<u64> {
        // Three losses in a row end a short lease: what the end is judged by is not to be luck.
        if self.plan.is_calm || self.now_us + 2 * END_US > self.plan.end_us {
            return vec![self.chance.range(200, 4_000)];
        }
        let (lost, doubled) = if self.is_storm { (150, 150) } else { (5, 10) };
        let copies = if self.chance.is(lost) { 0 } else { 1 + u64::from(self.chance.is(doubled)) };
        (0..copies)
            .map(|_| match (self.is_storm, self.chance.range(0, 100)) {
                (true, 0..10) | (false, 0) => self.chance.range(1_000, 20_000_000),
                (true, 10..50) => self.chance.range(1_000, 1_500_000),
                _ => self.chance.range(200, 4_000),
            })
            .collect()
    }

    fn request(&mut self, from: usize, request: Request) {
        let Some(leader) = self.leader.filter(|_| !self.processes[from].is_cut) else {
            return;
        };
        if !self.has_majority(leader) {
            return;
        }
        match request {
            Request::Open(opening) => {
                let id = Request::Open(opening).id();
                self.propose(Command::Open(opening), vec![(from, id)]);
            }
            Request::Renew(renewal) => {
                self.collected.push((renewal, from));
                if !self.is_collecting {
                    self.is_collecting = true;
                    self.after(COLLECT_US, Step::Flush);
                }
            }
        }
    }

    /// Writes the renewals collected, one of each node; the others wait for the next.
    fn flush(&mut self) {
        self.is_collecting = false;
        let mut renewals: Vec<Renewal> = Vec::new();
        let mut waiting = Vec::new();
        let mut rest = Vec::new();
        for (renewal, from) in std::mem::take(&mut self.collected) {
            if renewals.iter().any(|other| other.node == renewal.node) {
                rest.push((renewal, from));
                continue;
            }
            let id = RequestId::Renew { lease_id: renewal.lease_id, seq: renewal.seq };
            renewals.push(renewal);
            waiting.push((from, id));
        }
        self.collected = rest;
        if !self.collected.is_empty() {
            self.is_collecting = true;
            self.after(COLLECT_US, Step::Flush);
        }
        if !renewals.is_empty() {
            self.propose(Command::Renew { renewals }, waiting);
        }
    }

    /// Whether this process, if it leads, is heard by a majority.
    pub(crate) fn has_majority(&self, leader: usize) -> bool {
        let is_here = |process: &Process| process.is_running() && !process.is_cut;
        let members = self.truth().members();
        let is_member = |process: &&Process| {
            members.get(&process.node).is_some_and(|member| member.incarnation == process.incarnation)
        };
        let here = self.processes.iter().filter(is_member).filter(|process| is_here(process)).count();
        is_here(&self.processes[leader]) && 2 * here > members.len()
    }

    /// The leader writes a command; it is committed if a majority hears it.
    pub(crate) fn propose(&mut self, command: Command, waiting: Vec<(usize, RequestId)>) {
        let Some(leader) = self.leader else { return };
        if self.has_majority(leader) {
            // Now and then a disk is slow.
            let permille = if self.is_storm { 400 } else { 30 * u64::from(!self.plan.is_calm) };
            let is_slow = self.now_us < self.slow_until_us || self.chance.is(permille);
            let us = if is_slow { self.chance.range(5_000, 900_000) } else { self.chance.range(800, 6_000) };
            self.after(us, Step::Commit(command, waiting));
        }
    }

    pub(crate) fn commit(&mut self, command: &Command, waiting: &[(usize, RequestId)]) {
        let before = Arc::clone(self.truth());
        let receipt = self.append(command);
        self.checks.count(self.now_us);
        self.checks.observe(&before, command, &receipt, self.log.last().unwrap());
        let line = format!("            -> {receipt:?}\n");
        self.write_note(&line);
        for at in 0..self.processes.len() {
            if self.processes[at].is_up && !self.processes[at].is_cut {
                let us = if self.leader == Some(at) { 10 } else { self.chance.range(300, 8_000) };
                self.after(us, Step::Apply(at));
            }
        }
        let responses: Vec<_> = match receipt {
            Receipt::Renewed(responses) => responses,
            Receipt::Granted(grant) => vec![Ok(grant)],
            Receipt::Refused(reason) => vec![Err(reason)],
            Receipt::Done => Vec::new(),
        };
        for (response, (to, id)) in responses.into_iter().zip(waiting) {
            if !self.processes[*to].is_cut {
                for us in self.deliveries() {
                    self.after(us, Step::Response(*to, Event::Response(*id, response.clone())));
                }
            }
        }
    }

    fn append(&mut self, command: &Command) -> Receipt {
        let index = u64::try_from(self.log.len()).unwrap();
        let before = Arc::clone(self.truth());
        let mut ledger = Ledger::clone(&before);
        let (receipt, changes) = ledger.apply(index, command);
        self.checks.step(&before, command, &receipt, &changes, &ledger, self.plan.is_thorough);
        self.log.push(Arc::new(ledger));
        receipt
    }

    /// The leader's own work after it has applied something.
    fn lead(&mut self, at: usize) {
        let applied = self.processes[at].applied;
        if applied <= self.recalled {
            return;
        }
        let ledger = Arc::clone(&self.log[applied]);
        if let Some(command) = recall(&ledger) {
            // What is under way is waited for.
            self.recalled = self.log.len();
            self.propose(command, Vec::new());
        }
        self.plan_expiry(at, &ledger);
    }

    fn plan_expiry(&mut self, at: usize, ledger: &Ledger) {
        let process = &self.processes[at];
        if let Some(due_ms) = next_due_ms(ledger, &process.notes) {
            let due_us = process.clock.true_us(due_ms).max(self.now_us + 1);
            let term = self.term;
            self.after(due_us - self.now_us, Step::Expiry(term));
        }
    }

    fn expiry(&mut self, term: u64) {
        let Some(leader) = self.leader.filter(|_| term == self.term) else { return };
        let process = &self.processes[leader];
        if !process.is_running() {
            return;
        }
        let ledger = Arc::clone(&self.log[process.applied]);
        let commands = due(&ledger, &process.notes, process.ms(self.now_us));
        if !commands.is_empty() {
            self.after(100_000, Step::Expiry(term));
        }
        for command in commands {
            self.propose(command, Vec::new());
        }
    }

    /// Takes the leadership away; another is elected later.
    pub(crate) fn depose(&mut self) {
        if self.truth().shares().values().any(|share| share.target.is_some()) {
            self.checks.situations.leader_change_with_a_target += 1;
        }
        if let Some(at) = self.leader.take() {
            self.processes[at].leads_alone = self.processes[at].is_cut;
        }
        self.term += 1;
        self.collected.clear();
        let us = self.chance.range(500_000, 3_000_000);
        let term = self.term;
        self.after(us, Step::Elect(term));
    }

    fn elect(&mut self, term: u64) {
        if term != self.term || self.leader.is_some() {
            return;
        }
        let members = self.truth().members();
        let can = |at: &usize| {
            let process = &self.processes[*at];
            let member = members.get(&process.node);
            member.is_some_and(|member| member.incarnation == process.incarnation) && self.has_majority(*at)
        };
        let able: Vec<usize> = (0..self.processes.len()).filter(can).collect();
        if able.is_empty() {
            self.after(500_000, Step::Elect(term));
            return;
        }
        let at = self.chance.pick(&able);
        self.leader = Some(at);
        self.term += 1;
        self.recalled = 0;
        // A new leader has applied all that was committed before it acts.
        let newest = self.log.len() - 1;
        self.mail(at, Mail::Applied(newest));
        let ledger = Arc::clone(self.truth());
        self.plan_expiry(at, &ledger);
    }

    fn tick(&mut self, at: usize) {
        if !self.processes[at].is_up {
            return;
        }
        let us = self.chance.range(TICK_US - 2_000, TICK_US + 2_000);
        self.after(us, Step::Tick(at));
        if self.processes[at].is_paused {
            return;
        }
        self.clients(at);
        self.messages(at);
        let process = &mut self.processes[at];
        let now_ms = process.ms(self.now_us);
        if process.agent.is_hungry() || now_ms >= process.agent.wake_ms() {
            let mut actions = Vec::new();
            process.agent.poll(now_ms, &mut actions);
            self.act(at, actions);
        }
    }

    /// Clients of one process: they come up to its demand, and leave.
    fn clients(&mut self, at: usize) {
        let speed = self.plan.connects_per_tick;
        let process = &mut self.processes[at];
        let now_ms = process.ms(self.now_us);
        let demand = usize::try_from(process.demand).unwrap();
        let open = process.permits.len();
        let churned = u64::try_from(open).unwrap() * process.churn * TICK_US;
        let mut leave = usize::try_from(churned / 1_000_000_000).unwrap();
        if self.chance.range(0, 1_000_000_000) < churned % 1_000_000_000 {
            leave += 1;
        }
        leave = leave.max(open.saturating_sub(demand).min(speed));
        for _ in 0..leave {
            let left = self.chance.index(process.permits.len());
            let permit = process.permits.swap_remove(left);
            process.agent.release(permit);
        }
        let mut refused = 0;
        process.missing = 0;
        for _ in 0..demand.saturating_sub(process.permits.len()).min(speed) {
            match process.agent.admit(now_ms) {
                Ok(permit) => process.permits.push(permit),
                Err(_) => refused += 1,
            }
            if refused == speed.min(4) {
                let open = u32::try_from(process.permits.len()).unwrap();
                process.missing = process.demand.min(self.plan.ceiling).saturating_sub(open);
                break;
            }
        }
    }

    /// Messages of the clients of one process: two per second for each connection that is wanted there.
    fn messages(&mut self, at: usize) {
        if !self.plan.has_budget || self.processes[at].is_stopping {
            return;
        }
        let process = &mut self.processes[at];
        let (now_ms, asked) = (process.ms(self.now_us), u64::from(process.demand * 2).min(600));
        let due = |us: u64| us * asked / 1_000_000;
        for _ in due(self.now_us.saturating_sub(TICK_US))..due(self.now_us) {
            if process.agent.take(now_ms, BUDGET_NAME).is_ok() {
                self.checks.pass(self.now_us, self.plan.drift_ppm);
            }
        }
    }

    fn operator(&mut self, born_us: u64, mut commands: Vec<Command>) {
        // Once all is well nobody repeats what could not be done before.
        let is_past = born_us < self.healed_us() && self.now_us > self.healed_us();
        if commands.is_empty() || is_past {
            return;
        }
        if self.leader.is_some_and(|leader| self.has_majority(leader)) {
            self.propose(commands.remove(0), Vec::new());
        }
        self.after(400_000, Step::Operator(born_us, commands));
    }
}
