//! Budgets over several nodes: the real ledger and the real agents, with a short delay between them.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::BTreeMap;

use erlmcp_ledger::{
    Amount, Budget, BudgetName, Command, Grant, Incarnation, Instance, Ledger, Limits, MemberClaim, Receipt,
    VERSION, WHOLE,
};
use erlmcp_quota::{Action, Agent, Event, LeaseHolder, Outlook, Request, Settings};

/// The budget of these tests.
const NAME: &str = "upstream:slow";

/// Time from a node to the ledger and back, each, in milliseconds.
const WAY_MS: u64 = 5;

enum Mail {
    ToLedger(usize, Request),
    ToNode(usize, Event),
}

struct Node {
    agent: Agent,
    holder: LeaseHolder,
    /// Messages per second that clients send.
    demand: u64,
    /// Nothing reaches it, and nothing comes from it.
    is_cut: bool,
    /// Its bucket was empty when the last message came.
    is_empty: bool,
}

struct Group {
    ledger: Ledger,
    index: u64,
    now_ms: u64,
    nodes: Vec<Node>,
    mail: BTreeMap<(u64, u64), Mail>,
    commits: u64,
    /// Messages that may still come, in millionths: a bucket of the whole budget that was full at first.
    allowed: i64,
    /// Size of that bucket.
    full: i64,
}

fn budget_name() -> BudgetName {
    NAME.parse().unwrap()
}

impl Group {
    /// Nodes with a budget that are ready to serve.
    fn new(nodes: u64, budget: Budget) -> Self {
        let claim = |node: u64| MemberClaim {
            reads: VERSION,
            peer_address: format!("n{node}:1"),
            http_address: String::new(),
            incarnation: Incarnation::new(node.into()),
            name: String::new(),
        };
        let found = Command::Found {
            cluster_id: "c".to_owned(),
            node: 1,
            claim: claim(1),
            limits: Limits { lease_ms: Some(3_000), ..Limits::default() },
            budget: Budget::default(),
        };
        let mut group = Self {
            ledger: Ledger::default(),
            index: 0,
            now_ms: 1_000_000,
            nodes: Vec::new(),
            mail: BTreeMap::new(),
            commits: 0,
            allowed: i64::from(budget.burst) * 1_000_000,
            full: i64::from(budget.burst) * 1_000_000,
        };
        group.apply(&found);
        for node in 2..=nodes {
            group.apply(&Command::PutMember { node, claim: claim(node), returning: false });
        }
        group.apply(&Command::SetBudget { budget_name: Some(budget_name()), budget: Some(budget) });
        for node in 1..=nodes {
            let start = group.process(node, 1);
            group.nodes.push(start);
        }
        group.show_ledger();
        group
    }

    fn process(&self, node: u64, start: u64) -> Node {
        let holder = LeaseHolder {
            node,
            incarnation: Incarnation::new(node.into()),
            instance: Instance::new(u128::from(node + 100 * start)),
            start,
            nodes_expected: 1,
        };
        let agent = Agent::new(Settings { holder, guaranteed: 0, ceiling: 25_000 });
        Node { agent, holder, demand: 0, is_cut: false, is_empty: false }
    }

    fn apply(&mut self, command: &Command) -> Receipt {
        self.index += 1;
        self.ledger.apply(self.index, command).0
    }

    fn post(&mut self, mail: Mail) {
        let number = self.mail.len() as u64 + self.index * 1_000;
        self.mail.insert((self.now_ms + WAY_MS, number), mail);
    }

    fn show_ledger(&mut self) {
        for at in 0..self.nodes.len() {
            let outlook = Outlook::of(&self.ledger, &self.nodes[at].holder);
            self.post(Mail::ToNode(at, Event::View(outlook)));
        }
    }

    fn commit(&mut self, at: usize, request: Request) {
        self.commits += 1;
        let id = request.id();
        let receipt = self.apply(&match request {
            Request::Open(opening) => Command::Open(opening),
            Request::Renew(renewal) => Command::Renew { renewals: vec![renewal] },
        });
        let response = match receipt {
            Receipt::Granted(grant) => Ok(grant),
            Receipt::Renewed(mut responses) => responses.remove(0),
            Receipt::Refused(reason) => Err(reason),
            Receipt::Done => unreachable!(),
        };
        self.post(Mail::ToNode(at, Event::Response(id, response)));
        self.show_ledger();
    }

    fn act(&mut self, at: usize, act: impl FnOnce(&mut Agent, u64, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.nodes[at].agent, self.now_ms, &mut actions);
        for action in actions {
            match action {
                Action::Send(request) => self.post(Mail::ToLedger(at, request)),
                Action::Save(_) => self.post(Mail::ToNode(at, Event::Saved)),
                Action::GivenBack => {}
            }
        }
    }

    /// Messages of a node's clients in this millisecond; those that it lets through.
    fn messages(&mut self, at: usize) -> u64 {
        let node = &mut self.nodes[at];
        let due = |ms: u64| ms * node.demand / 1_000;
        let (mut passed, was_empty) = (0, node.is_empty);
        for _ in due(self.now_ms - 1)..due(self.now_ms) {
            node.is_empty = node.agent.take(self.now_ms, NAME).is_err();
            passed += u64::from(!node.is_empty);
        }
        assert!(!was_empty || passed <= 2, "{passed} at once from a bucket that was empty");
        let known = self.ledger.shares().get(&node.holder.node).and_then(|share| share.budgets.get(NAME));
        let (known, budget_share) =
            (known.copied().unwrap_or_default(), node.agent.lease().budgets().budget_share(NAME));
        let held = budget_share.unwrap_or_default().held;
        assert_eq!(held.with(known.held, u32::min), held, "more than the ledger has for the node");
        passed
    }

    /// Lets time pass; messages let through by each node.
    fn run(&mut self, ms: u64) -> Vec<u64> {
        let mut passed = vec![0; self.nodes.len()];
        for _ in 0..ms {
            self.now_ms += 1;
            while let Some(entry) = self.mail.first_entry().filter(|mail| mail.key().0 <= self.now_ms) {
                match entry.remove() {
                    Mail::ToLedger(at, _) | Mail::ToNode(at, _) if self.nodes[at].is_cut => {}
                    Mail::ToLedger(at, request) => self.commit(at, request),
                    Mail::ToNode(at, event) => {
                        self.act(at, |agent, now_ms, actions| agent.handle(now_ms, event, actions));
                    }
                }
            }
            let budget = self.ledger.named_budgets()[NAME];
            let speed = i64::from(budget.messages_per_second) * 1_000 / i64::from(budget.per_s);
            self.allowed = (self.allowed + speed).min(self.full);
            for (at, passed) in passed.iter_mut().enumerate() {
                let now = self.messages(at);
                *passed += now;
                self.allowed -= i64::try_from(now).unwrap() * 1_000_000;
                if self.now_ms >= self.nodes[at].agent.wake_ms() {
                    self.act(at, |agent, now_ms, actions| agent.poll(now_ms, actions));
                }
            }
            assert!(self.allowed >= 0, "more than the budget after {} ms", self.now_ms - 1_000_000);
        }
        passed
    }

    fn demand<const NODES: usize>(&mut self, demand: [u64; NODES]) {
        for (node, demand) in self.nodes.iter_mut().zip(demand) {
            node.demand = demand;
        }
    }
}

fn budget(count: u32, per_s: u32, burst: u32) -> Budget {
    Budget { messages_per_second: count, burst, per_s }
}

#[test]
fn a_flood_of_all_nodes_uses_the_whole_budget_and_no_more() {
    let mut group = Group::new(4, budget(1_000, 1, 100));
    group.run(1_000);
    group.demand([5_000; 4]);
    let passed: u64 = group.run(10_000).iter().sum();
    assert!((9_700..=10_100).contains(&passed), "{passed} of 10,000");
    assert!(group.commits < 100, "{} commits", group.commits);
}

#[test]
fn the_budget_follows_the_demand_within_seconds() {
    let mut group = Group::new(4, budget(1_000, 1, 100));
    // The burst is used up first, so that no message too many goes unseen.
    group.run(1_000);
    group.demand([400; 4]);
    group.run(10_000);
    for demand in [[5_000, 0, 0, 0], [0, 0, 5_000, 0]] {
        group.demand(demand);
        group.run(2_000);
        let passed: u64 = group.run(1_000).iter().sum();
        assert!(passed >= 900, "{passed} in the third second");
    }
    let before = group.commits;
    group.run(20_000);
    assert!(group.commits - before < 200, "{} commits in 20 s", group.commits - before);
}

#[test]
fn a_small_budget_is_divided_in_whole_messages() {
    for (count, per_s, burst) in [(60, 60, 1), (60, 60, 5), (5_000, 3_600, 40)] {
        let mut group = Group::new(4, budget(count, per_s, burst));
        // Each node needs one message of the burst.
        group.full = i64::from(burst.max(5)) * 1_000_000;
        group.allowed = group.full;
        group.demand([3, 3, 3, 3]);
        let passed = group.run(120_000);
        let most = 120 * u64::from(count / per_s);
        assert!(passed.iter().all(|of_node| of_node * 8 >= most), "{passed:?} of {most}, burst {burst}");
    }
}

#[test]
fn a_node_without_contact_keeps_its_even_share() {
    let mut group = Group::new(4, budget(1_000, 1, 100));
    group.run(1_000);
    group.demand([5_000, 0, 0, 0]);
    group.run(5_000);
    // A process that was stopped meanwhile has no more than it keeps either.
    let mut stopped = group.nodes[0].agent.lease().clone();
    let at_once = (0..100).filter(|_| stopped.take(group.now_ms + 60_000, NAME).is_ok()).count();
    assert_eq!(at_once, 25);
    group.nodes[0].is_cut = true;
    group.run(4_000);
    let passed = group.run(4_000)[0];
    assert!((950..=1_000).contains(&passed), "{passed} in 4 s are a quarter");
    let lease = group.nodes[0].agent.lease();
    assert!(lease.deadline_ms().is_none(), "its lease is over");
    let share = group.ledger.shares()[&1].clone();
    let expire = Command::Expire { node: 1, lease_id: share.lease_id, renewed_at: share.renewed_at };
    assert_eq!(group.apply(&expire), Receipt::Done);
    group.show_ledger();
    group.demand([5_000; 4]);
    let passed: u64 = group.run(10_000).iter().sum();
    assert!(passed >= 9_700, "{passed}: the others have the rest");
    group.nodes[0].is_cut = false;
    let passed = group.run(10_000);
    assert!(passed.iter().all(|of_node| *of_node > 2_300), "{passed:?} after it came back");
}

#[test]
fn a_process_that_starts_again_and_again_stays_within_the_budget() {
    let mut group = Group::new(1, budget(10, 1, 50));
    group.demand([1_000]);
    for start in 2..30 {
        group.run(1_000);
        group.nodes[0] = group.process(1, start);
        group.nodes[0].demand = 1_000;
        group.mail.clear();
        group.show_ledger();
    }
}

#[test]
fn before_the_ledger_is_read_nothing_passes_and_without_a_budget_everything() {
    let mut agent = Group::new(1, budget(10, 1, 5)).process(1, 1).agent;
    assert!(agent.take(0, NAME).unwrap_err() > 0);
    agent.handle(0, Event::View(Outlook::default()), &mut Vec::new());
    assert_eq!(agent.take(0, NAME), Ok(()));
}

/// A copy of the renewal that a node sends next, while its clients ask for everything.
fn copied(group: &mut Group) -> Request {
    group.demand([5_000, 0]);
    let newest = |group: &Group| {
        group.mail.values().rev().find_map(|mail| match mail {
            Mail::ToLedger(0, request) => Some(request.clone()),
            _ => None,
        })
    };
    while newest(group).is_none() {
        group.run(1);
    }
    newest(group).unwrap()
}

#[test]
fn a_renewal_that_comes_twice_changes_no_share() {
    let mut group = Group::new(2, budget(1_000, 1, 100));
    group.run(3_000);
    let renewal = copied(&mut group);
    group.run(2_000);
    group.demand([0, 5_000]);
    group.run(2_000);
    let budget_share = |group: &Group| group.ledger.shares()[&1].budgets[NAME];
    let before = budget_share(&group);
    assert!(before.held.rate < WHOLE / 10);
    group.commit(0, renewal);
    assert_eq!(budget_share(&group), before);
}

#[test]
fn a_response_that_is_late_gives_no_share() {
    let mut group = Group::new(2, budget(1_000, 1, 100));
    group.run(3_000);
    let id = copied(&mut group).id();
    group.run(10);
    let grant = Grant {
        lease_id: group.ledger.shares()[&1].lease_id,
        seq: 1,
        share: Amount::of_connections(9),
        guaranteed: 0,
        budgets: group.ledger.shares()[&1].budgets.clone(),
        target: None,
        lease_ms: Some(3_000),
    };
    group.demand([0, 5_000]);
    group.run(2_000);
    let mut lease = group.nodes[0].agent.lease().clone();
    let before = lease.budgets().budget_share(NAME).unwrap();
    assert!(before.held.rate < grant.budgets[NAME].held.rate);
    assert!(!lease.on_response(group.now_ms, id, &Ok(grant)));
    assert_eq!(lease.budgets().budget_share(NAME), Some(before));
}
