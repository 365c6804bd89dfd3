//! Shares over whole replicas: renewals of one moment share an entry, a share that is not renewed ends, idle
//! connections are recalled for those who lack them.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::common::{Cluster, SOON};
use erlmcp_ledger::{
    Amount, Command, Grant, Instance, LEASE_MS_MIN, Ledger, NodeId, Opening, Receipt, Renewal,
};
use erlmcp_raft::Committed;

async fn formed(nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.start_all().await;
    cluster.wait_formed().await;
    cluster
}

impl Cluster {
    async fn wait_ledger(&self, node: NodeId, what: &str, is_so: impl Fn(&Ledger) -> bool) {
        let mut view = self.node(node).views();
        let arrived = view.wait_for(|view| is_so(&view.ledger));
        let arrived = tokio::time::timeout(SOON, arrived).await;
        arrived.unwrap_or_else(|_| panic!("node {node} did not see in time: {what}")).unwrap();
    }

    /// Opens a lease for `node`.
    async fn open(&self, node: NodeId) -> u64 {
        let is_member = |ledger: &Ledger| ledger.members().contains_key(&node);
        self.wait_ledger(node, "its member", is_member).await;
        let incarnation = self.node(node).view().ledger.members()[&node].incarnation;
        let opening = Opening {
            node,
            incarnation,
            instance: Instance::new(u128::from(node)),
            attempt: 1,
            previous_lease_id: None,
            guaranteed: None,
            ceiling: 1_000,
            nodes_expected: 1,
        };
        match self.node(node).propose(Command::Open(opening)).await.unwrap() {
            Receipt::Granted(grant) => grant.lease_id,
            other => panic!("not opened: {other:?}"),
        }
    }

    /// Renews with `(held, want)` connections.
    async fn renew(&self, node: NodeId, lease_id: u64, seq: u32, amount: (u32, u32)) -> (u64, Grant) {
        let renewal = Renewal {
            node,
            lease_id,
            seq,
            guaranteed: None,
            held: Amount::of_connections(amount.0),
            in_use: Amount::default(),
            want: Amount::of_connections(amount.1),
            budgets: BTreeMap::new(),
            ceiling: 1_000,
            lease_ms: self.node(node).view().ledger.limits().lease_ms,
        };
        let renew = Command::Renew { renewals: vec![renewal] };
        let Committed { index, receipt } = self.node(node).propose_within(renew, SOON).await.unwrap();
        match receipt {
            Receipt::Renewed(responses) if responses.len() == 1 => {
                (index, responses.into_iter().next().unwrap().unwrap())
            }
            other => panic!("one renewal, one response: {other:?}"),
        }
    }

    async fn put(&self, command: Command) {
        let leader = self.leader();
        assert_eq!(self.node(leader).propose(command).await.unwrap(), Receipt::Done);
    }
}

fn limit(connections: u32) -> Command {
    Command::SetLimit { budget_name: None, connections: Some(connections) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_of_one_moment_are_one_entry_of_the_log() {
    let mut cluster = formed(3).await;
    let (one, two, three) = (cluster.open(1).await, cluster.open(2).await, cluster.open(3).await);
    let mut fewest = usize::MAX;
    // On a busy machine they may not arrive in the same moment.
    for seq in 1..=200 {
        let responses = tokio::join!(
            cluster.renew(1, one, seq, (0, 10)),
            cluster.renew(2, two, seq, (0, 20)),
            cluster.renew(3, three, seq, (0, 30)),
        );
        let responses: [(u64, Grant); 3] = responses.into();
        let sessions = responses.each_ref().map(|(_, grant)| grant.lease_id);
        assert_eq!(sessions, [one, two, three], "to each its own response");
        fewest = fewest.min(responses.iter().map(|(index, _)| *index).collect::<BTreeSet<_>>().len());
        if fewest == 1 {
            break;
        }
    }
    assert_eq!(fewest, 1, "entries for three renewals at once, the fewest of all attempts");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_that_is_not_renewed_ends_after_its_lease_and_not_before() {
    let mut cluster = formed(1).await;
    cluster.put(Command::SetLease { lease_ms: Some(LEASE_MS_MIN), drift_ppm: 10_000, margin_ms: 200 }).await;
    let lease_id = cluster.open(1).await;
    let begin = Instant::now();
    let (_, grant) = cluster.renew(1, lease_id, 1, (0, 500)).await;
    assert!(grant.share.connections > 0, "{grant:?}");
    cluster.wait_ledger(1, "the share's end", |ledger| ledger.free() == ledger.limits().connections).await;
    let lease = Duration::from_millis(LEASE_MS_MIN.into());
    assert!(begin.elapsed() > lease, "{:?}, before its lease was over", begin.elapsed());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_are_recalled_when_another_node_needs_some() {
    let mut cluster = formed(3).await;
    cluster.put(limit(100)).await;
    let (one, two) = (cluster.open(1).await, cluster.open(2).await);
    let mut held = 0;
    for seq in 1..=3 {
        held = cluster.renew(1, one, seq, (held, 100)).await.1.share.connections;
    }
    assert!(held > 50, "{held}");
    // It holds more than half of them and wants none; the other lacks some.
    cluster.renew(1, one, 4, (held, 0)).await;
    cluster.renew(2, two, 1, (0, 90)).await;
    let has_target =
        |ledger: &Ledger| ledger.shares().get(&1).is_some_and(|share| share.target.is_some_and(|to| to < 50));
    cluster.wait_ledger(2, "a target for the idle node", has_target).await;
    cluster.stop_all().await;
}
