//! The cost of a command of the ledger while others look at the state.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use erlmcp_ledger::{
    Amount, Budget, Command, Incarnation, Instance, Ledger, Limits, MEMBERS_MAX, MemberClaim, Opening,
    Renewal,
};

use crate::measurement::Measurement;

const NAMES: u32 = 100_000;
const ROUNDS: u32 = 2_000;
/// For a command that changes one member.
const COMMAND_MAX: Duration = Duration::from_micros(50);
/// For one renewal among [`MEMBERS_MAX`] members.
const RENEWAL_MAX: Duration = Duration::from_micros(20);

fn claim(node: u64) -> MemberClaim {
    MemberClaim {
        peer_address: format!("127.0.0.1:{node}"),
        http_address: String::new(),
        incarnation: Incarnation::new(node.into()),
        name: String::new(),
        reads: 1,
    }
}

fn founded() -> Ledger {
    let (cluster_id, limits, budget) = ("c".to_owned(), Limits::default(), Budget::default());
    let mut ledger = Ledger::default();
    let claim = claim(1);
    ledger.apply(1, &Command::Found { cluster_id, node: 1, claim, limits, budget });
    ledger
}

fn full() -> Ledger {
    let mut ledger = founded();
    for n in 0..NAMES {
        let budget_name = Some(format!("tenant-{n}").parse().unwrap());
        ledger.apply(2, &Command::SetLimit { budget_name, connections: Some(1) });
    }
    ledger
}

pub(crate) fn many_names() -> Vec<Measurement> {
    let mut ledger = full();
    let mut cost = |rounds: u32, command: &dyn Fn(u32) -> Command| {
        let begin = Instant::now();
        for round in 0..rounds {
            // A reader always holds the previous state.
            let seen = ledger.clone();
            ledger.apply(u64::from(round), &command(round));
            drop(seen);
        }
        begin.elapsed() / rounds
    };
    let drain = cost(ROUNDS, &|round| Command::SetDraining { node: 1, draining: round % 2 == 0 });
    let limit = cost(ROUNDS / 100, &|round| Command::SetLimit {
        budget_name: Some("tenant-7".parse().unwrap()),
        connections: Some(round + 2),
    });
    vec![
        Measurement {
            what: "ledger, 100,000 budgets: change a member",
            time: drain,
            limit: Some(COMMAND_MAX),
        },
        Measurement { what: "ledger, 100,000 budgets: change a tenant", time: limit, limit: None },
    ]
}

/// Every member has a share; those above their part find others waiting, which is the longest way.
fn shared_out() -> Ledger {
    let mut ledger = founded();
    let nodes = u64::try_from(MEMBERS_MAX).unwrap();
    for node in 2..=nodes {
        ledger.apply(node, &Command::PutMember { node, claim: claim(node), returning: false });
    }
    for node in 1..=nodes {
        let opening = Opening {
            node,
            incarnation: Incarnation::new(node.into()),
            instance: Instance::new(1),
            attempt: 1,
            previous_lease_id: None,
            guaranteed: None,
            ceiling: 25_000,
            nodes_expected: 4,
        };
        ledger.apply(1_000 + node, &Command::Open(opening));
    }
    ledger
}

fn renewal(node: u64, seq: u32) -> Renewal {
    let held = if node.is_multiple_of(2) { 1_000 } else { 1_700 };
    Renewal {
        node,
        lease_id: 1_000 + node,
        seq,
        guaranteed: None,
        held: Amount::of_connections(held),
        in_use: Amount::of_connections(held),
        want: Amount::of_connections(held + 1_000),
        budgets: BTreeMap::new(),
        ceiling: 25_000,
        lease_ms: Some(30_000),
    }
}

pub(crate) fn renewals() -> Vec<Measurement> {
    let mut ledger = shared_out();
    let nodes = u64::try_from(MEMBERS_MAX).unwrap();
    let mut seq = 0;
    let mut cost = |batch: &dyn Fn(u32) -> Vec<Vec<Renewal>>| {
        let begin = Instant::now();
        let mut renewals = 0;
        for _ in 0..ROUNDS {
            seq += 1;
            for renewals_of_one in batch(seq) {
                renewals += renewals_of_one.len();
                let seen = ledger.clone();
                ledger.apply(u64::from(seq) + 2_000, &Command::Renew { renewals: renewals_of_one });
                drop(seen);
            }
        }
        begin.elapsed() / u32::try_from(renewals).unwrap()
    };
    let alone = cost(&|seq| vec![vec![renewal(u64::from(seq) % nodes + 1, seq)]]);
    let together = cost(&|seq| vec![(1..=nodes).map(|node| renewal(node, seq)).collect()]);
    let limit = Some(RENEWAL_MAX);
    vec![
        Measurement { what: "ledger, 64 members: a renewal", time: alone, limit },
        Measurement { what: "ledger, 64 members: a renewal among 64 in one command", time: together, limit },
    ]
}
