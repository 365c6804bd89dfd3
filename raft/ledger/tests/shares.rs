//! Shares by example: opening, renewals, a lowered limit, and the end of a share.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::BTreeMap;

use erlmcp_ledger::{
    Amount, Budget, CHUNK_MAX, Command, Grant, Guarantee, Incarnation, Instance, Ledger, Limits, MemberClaim,
    Opening, Reason, Receipt, Renewal, Share, invariants,
};

/// A ledger with the log index of its last command.
struct Log {
    ledger: Ledger,
    index: u64,
}

fn claim(node: u64) -> MemberClaim {
    MemberClaim {
        peer_address: format!("127.0.0.1:{node}"),
        http_address: String::new(),
        incarnation: Incarnation::new(node.into()),
        name: String::new(),
        reads: erlmcp_ledger::VERSION,
    }
}

impl Log {
    fn new(nodes: u64, connections: u32) -> Self {
        let mut log = Self { ledger: Ledger::default(), index: 0 };
        let limits = Limits { connections, ..Limits::default() };
        let (cluster_id, budget) = ("c".to_owned(), Budget::default());
        log.apply(Command::Found { cluster_id, node: 1, claim: claim(1), limits, budget });
        for node in 2..=nodes {
            log.apply(Command::PutMember { node, claim: claim(node), returning: false });
        }
        log
    }

    fn apply(&mut self, command: Command) -> Receipt {
        self.index += 1;
        let before = self.ledger.clone();
        let (receipt, changes) = self.ledger.apply(self.index, &command);
        assert!(invariants::step_is_lawful(&before, &command, &receipt, &self.ledger), "{command:?}");
        assert!(invariants::changes_tell_the_step(&before, &changes, &self.ledger), "{command:?}");
        receipt
    }

    fn open(&mut self, opening: Opening) -> Result<Grant, Reason> {
        match self.apply(Command::Open(opening)) {
            Receipt::Granted(grant) => Ok(grant),
            Receipt::Refused(reason) => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    /// Keeps `held` connections, all in use, and requests `want` in total.
    fn renew(&mut self, node: u64, held: u32, want: u32) -> Result<Grant, Reason> {
        let share = self.share(node).clone();
        self.renew_as(Renewal { seq: share.seq + 1, ..renewal(node, &share, held, want) })
    }

    fn renew_as(&mut self, renewal: Renewal) -> Result<Grant, Reason> {
        match self.apply(Command::Renew { renewals: vec![renewal] }) {
            Receipt::Renewed(mut responses) => responses.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn share(&self, node: u64) -> &Share {
        &self.ledger.shares()[&node]
    }

    fn granted(&self, node: u64) -> u32 {
        self.share(node).granted.connections
    }

    fn set_limit(&mut self, connections: u32) {
        let command = Command::SetLimit { budget_name: None, connections: Some(connections) };
        assert_eq!(self.apply(command), Receipt::Done);
    }

    /// All nodes open and take their first grant.
    fn all_open(nodes: u64, connections: u32) -> Self {
        let mut log = Self::new(nodes, connections);
        for node in 1..=nodes {
            log.open(opening(node, 1, 1, None)).unwrap();
            log.renew(node, 0, 0).unwrap();
        }
        log
    }
}

fn opening(node: u64, instance: u128, attempt: u32, previous_lease_id: Option<u64>) -> Opening {
    Opening {
        node,
        incarnation: Incarnation::new(node.into()),
        instance: Instance::new(instance),
        attempt,
        previous_lease_id,
        guaranteed: None,
        ceiling: 1_000_000,
        nodes_expected: 4,
    }
}

fn renewal(node: u64, share: &Share, held: u32, want: u32) -> Renewal {
    Renewal {
        node,
        lease_id: share.lease_id,
        seq: share.seq,
        held: Amount::of_connections(held),
        guaranteed: None,
        in_use: Amount::of_connections(held),
        want: Amount::of_connections(want),
        budgets: BTreeMap::new(),
        ceiling: share.ceiling,
        lease_ms: Some(30_000),
    }
}

#[test]
fn four_nodes_start_with_a_quarter_each_and_an_opening_grants_nothing() {
    let mut log = Log::new(1, 100_000);
    let grant = log.open(opening(1, 1, 1, None)).unwrap();
    assert_eq!((grant.lease_id, grant.seq, grant.share.connections), (log.index, 0, 0));
    assert_eq!(log.renew(1, 0, 0).unwrap().share.connections, 25_000, "one of four that are expected");
    assert_eq!(Log::all_open(4, 100_000).ledger.free(), 0);
    assert_eq!(Log::all_open(5, 100_000).granted(5), 20_000);
}

#[test]
fn a_share_is_reopened_only_with_proof_that_its_process_has_ended() {
    let mut log = Log::all_open(4, 100_000);
    let lease_id = log.share(2).lease_id;
    let busy = Err(Reason::Busy { node: 2, lease_id });
    let before = log.ledger.clone();
    assert_eq!(log.open(opening(2, 9, 1, None)), busy, "another process without proof");
    assert_eq!(log.open(opening(2, 9, 1, Some(lease_id - 1))), busy, "an older lease");
    assert_eq!(log.open(opening(2, 9, 1, Some(lease_id + 1))), busy, "a newer one is no proof either");
    assert_eq!(log.open(opening(2, 1, 1, None)), busy, "the same attempt, late");
    assert_eq!(log.ledger, before, "busy changes nothing");

    let again = log.open(opening(2, 9, 1, Some(lease_id))).unwrap();
    assert_eq!((log.granted(2), log.ledger.free()), (0, 25_000), "the dead process's connections are free");
    assert_eq!(log.open(opening(2, 9, 1, Some(lease_id))).unwrap(), again, "doubled: the same lease");
    assert_eq!(log.share(2).renewed_at, again.lease_id, "and not renewed by it");
    let second = log.open(opening(2, 9, 2, None)).unwrap();
    assert!(second.lease_id > again.lease_id, "the process itself may try again");
    let late = opening(2, 9, 1, Some(lease_id));
    assert_eq!(log.open(late), Err(Reason::Busy { node: 2, lease_id: second.lease_id }), "but not go back");

    let stranger = Opening { incarnation: Incarnation::new(77), ..opening(2, 9, 3, None) };
    let known = Incarnation::new(2);
    assert_eq!(log.open(stranger), Err(Reason::OtherIncarnation { node: 2, known }));
    assert_eq!(log.open(opening(7, 1, 1, None)), Err(Reason::NotAMember { node: 7 }));
}

#[test]
fn a_renewal_counts_once_and_only_in_its_lease() {
    let mut log = Log::all_open(4, 100_000);
    let share = log.share(1).clone();
    assert_eq!(log.renew_as(renewal(1, &share, 0, 0)), Err(Reason::StaleSeq { node: 1, seq: 1 }));
    let gap = Renewal { seq: 5, ..renewal(1, &share, 20_000, 20_000) };
    assert_eq!(log.renew_as(gap.clone()).unwrap().share.connections, 20_000, "5,000 given back");
    assert_eq!(log.renew_as(gap), Err(Reason::StaleSeq { node: 1, seq: 5 }));
    let older = Renewal { seq: 4, ..renewal(1, &share, 25_000, 25_000) };
    assert_eq!(log.renew_as(older), Err(Reason::StaleSeq { node: 1, seq: 5 }));
    assert_eq!(log.granted(1), 20_000);
    let other = Renewal { lease_id: share.lease_id + 1, seq: 9, ..renewal(1, &share, 0, 0) };
    let lease_id = share.lease_id;
    assert_eq!(log.renew_as(other), Err(Reason::StaleLease { node: 1, lease_id }));
    let more = Renewal { seq: 6, ..renewal(1, &share, 90_000, 0) };
    assert_eq!(log.renew_as(more).unwrap().share.connections, 20_000, "nobody holds more than was granted");
    let many = vec![renewal(1, &share, 0, 0); 65];
    assert!(matches!(log.apply(Command::Renew { renewals: many }), Receipt::Refused(Reason::Full { .. })));
}

#[test]
fn a_grant_never_exceeds_the_free_the_wanted_or_the_servable_connections() {
    let mut log = Log::all_open(4, 100_000);
    for node in 2..=4 {
        log.renew(node, 50, 50).unwrap();
    }
    assert_eq!(log.ledger.free(), 74_850);
    assert_eq!(log.renew(1, 25_000, 26_000).unwrap().share.connections, 26_000);
    assert_eq!(log.renew(1, 26_000, 90_000).unwrap().share.connections, 26_000 + CHUNK_MAX);
    let share = log.share(1).clone();
    let small = Renewal { seq: share.seq + 1, ceiling: 31_500, ..renewal(1, &share, 31_000, 90_000) };
    assert_eq!(log.renew_as(small).unwrap().share.connections, 31_500, "its open files set a bound");
    let mut held = 31_500;
    for _ in 0..40 {
        let share = log.share(1).clone();
        let next = Renewal {
            seq: share.seq + 1,
            ceiling: 1_000_000,
            ..renewal(1, &share, held, held.saturating_add(5_000))
        };
        held = log.renew_as(next).unwrap().share.connections;
    }
    assert_eq!((held, log.ledger.free()), (99_850, 0), "one node may have all that the others do not hold");
}

#[test]
fn a_node_above_its_share_waits_for_those_below_theirs() {
    let mut log = Log::all_open(4, 1_000);
    log.renew(2, 100, 100).unwrap();
    log.renew(1, 250, 400).unwrap();
    assert_eq!((log.granted(1), log.ledger.free()), (400, 0));
    log.renew(2, 100, 250).unwrap();
    assert_eq!(log.granted(2), 100, "nothing is free yet");
    log.renew(1, 350, 500).unwrap();
    assert_eq!((log.granted(1), log.ledger.free()), (350, 50), "node 2 lacks more than is free");
    log.renew(2, 100, 250).unwrap();
    assert_eq!(log.granted(2), 150);
}

#[test]
fn an_idle_share_is_refilled_while_much_is_free_and_no_node_waits() {
    let mut log = Log::all_open(4, 1_000);
    for node in 1..=4 {
        log.renew(node, 10, 10).unwrap();
    }
    assert_eq!(log.granted(4), 10, "the fourth has just given its own back");
    log.renew(1, 10, 10).unwrap();
    assert_eq!(log.granted(1), 250);
    log.renew(2, 10, 900).unwrap();
    assert_eq!(log.granted(2), 370, "half of the 720 that are free");
    log.renew(3, 10, 10).unwrap();
    assert_eq!(log.granted(3), 10, "node 2 waits");
}

#[test]
fn a_target_ends_with_the_renewal_that_meets_it_and_gives_nothing_in_it() {
    let mut log = Log::all_open(4, 1_000);
    let targets = BTreeMap::from([(1, Some(100)), (2, Some(250)), (9, Some(1))]);
    assert_eq!(log.apply(Command::SetTargets { targets }), Receipt::Done);
    assert_eq!((log.share(1).target, log.share(2).target), (Some(100), None), "250 are not fewer than 250");
    let share = log.share(1).clone();
    assert_eq!(log.renew(1, 180, 300).unwrap().target, Some(100), "not there yet");
    assert_eq!(log.granted(1), 180);
    assert_eq!(log.renew(1, 100, 300).unwrap().target, None);
    assert_eq!((log.granted(1), log.ledger.free()), (100, 150));
    assert_eq!(log.share(1).lease_id, share.lease_id);
    log.renew(1, 100, 300).unwrap();
    assert_eq!(log.granted(1), 250, "a target that ended does not cap growth");
    log.apply(Command::SetTargets { targets: BTreeMap::from([(3, Some(7))]) });
    log.apply(Command::SetTargets { targets: BTreeMap::from([(3, None)]) });
    assert_eq!(log.share(3).target, None, "taken back");
}

#[test]
fn a_lowered_limit_takes_effect_as_nodes_release() {
    let mut log = Log::all_open(4, 1_000);
    log.set_limit(400);
    assert_eq!((log.ledger.granted(), log.ledger.free()), (1_000, 0));
    assert!((1..=4).all(|node| log.share(node).target == Some(100)), "every share has a target");
    log.apply(Command::SetTargets { targets: BTreeMap::from([(1, None)]) });
    assert_eq!(log.share(1).target, Some(100), "above the limit nobody is let off");
    assert_eq!(log.renew(1, 250, 500).unwrap().share.connections, 250, "no apply raises the sum");
    for node in 2..=4 {
        let target = log.share(node).target.unwrap();
        log.renew(node, target, 500).unwrap();
    }
    assert_eq!(log.ledger.granted(), 550);
    for _ in 0..9 {
        for node in 2..=4 {
            let target = log.share(node).target.unwrap_or(log.granted(node));
            log.renew(node, target, target).unwrap();
        }
    }
    assert!(
        log.ledger.granted() <= 400,
        "{}: the idle give connections to the one that cannot",
        log.ledger.granted()
    );
    assert!(log.ledger.shares().values().all(|share| share.target.is_none()), "and nobody is recalled more");
}

#[test]
fn a_share_expires_only_if_it_was_not_renewed_since() {
    let mut log = Log::all_open(4, 1_000);
    let share = log.share(1).clone();
    let expire = |lease_id, renewed_at| Command::Expire { node: 1, lease_id, renewed_at };
    log.renew(1, 250, 250).unwrap();
    let renewed_at = log.share(1).renewed_at;
    let raced = Reason::Renewed { node: 1, renewed_at };
    assert_eq!(log.apply(expire(share.lease_id, share.renewed_at)), Receipt::Refused(raced));
    let stale = Reason::StaleLease { node: 1, lease_id: share.lease_id };
    assert_eq!(log.apply(expire(share.lease_id + 1, renewed_at)), Receipt::Refused(stale));
    assert_eq!(log.apply(expire(share.lease_id, renewed_at)), Receipt::Done);
    assert_eq!((log.ledger.shares().get(&1), log.ledger.free()), (None, 250));
    let late = Renewal { seq: 9, ..renewal(1, &share, 250, 250) };
    assert_eq!(log.renew_as(late), Err(Reason::StaleLease { node: 1, lease_id: 0 }));
    log.open(opening(1, 8, 1, None)).unwrap();
}

#[test]
fn the_lease_of_a_share_is_the_longer_of_the_accepted_and_the_offered_one() {
    let mut log = Log::all_open(4, 1_000);
    let set = |lease_ms| Command::SetLease { lease_ms, drift_ppm: 10_000, margin_ms: 500 };
    log.apply(set(Some(5_000)));
    assert_eq!(log.share(1).lease_ms, Some(30_000), "the node has not heard of it");
    assert_eq!(log.renew(1, 250, 250).unwrap().lease_ms, Some(5_000));
    assert_eq!(log.share(1).lease_ms, Some(30_000), "it last accepted 30 s, and may never see this response");
    let share = log.share(1).clone();
    let heard = Renewal { seq: share.seq + 1, lease_ms: Some(5_000), ..renewal(1, &share, 250, 250) };
    log.renew_as(heard).unwrap();
    assert_eq!(log.share(1).lease_ms, Some(5_000));
    log.apply(set(None));
    log.renew(1, 250, 250).unwrap();
    assert_eq!(log.share(1).lease_ms, None, "never is the longest");
}

#[test]
fn the_share_of_a_removed_member_is_an_orphan_until_it_expires() {
    let mut log = Log::all_open(4, 1_000);
    let remove = |node, dead, now| Command::RemoveMember {
        node,
        incarnation: Some(Incarnation::new(u128::from(node))),
        dead,
        now,
    };
    assert_eq!(log.apply(remove(2, true, false)), Receipt::Done);
    let orphan = log.share(2).clone();
    assert!(orphan.orphan);
    let claim = MemberClaim { incarnation: Incarnation::new(22), ..claim(2) };
    log.apply(Command::PutMember { node: 2, claim, returning: false });
    let next = Opening { incarnation: Incarnation::new(22), ..opening(2, 5, 1, Some(orphan.lease_id)) };
    let busy = Reason::Busy { node: 2, lease_id: orphan.lease_id };
    assert_eq!(log.open(next), Err(busy), "the old process may still serve");
    let stale = Reason::StaleLease { node: 2, lease_id: orphan.lease_id };
    assert_eq!(log.renew(2, 250, 250), Err(stale), "which nobody renews");
    let expire = Command::Expire { node: 2, lease_id: orphan.lease_id, renewed_at: orphan.renewed_at };
    assert_eq!(log.apply(expire), Receipt::Done);
    log.open(next).unwrap();
    assert_eq!(log.renew(2, 0, 0).unwrap().share.connections, 250);
    let doubled = Reason::OtherIncarnation { node: 2, known: Incarnation::new(22) };
    assert_eq!(
        log.apply(remove(2, true, false)),
        Receipt::Refused(doubled),
        "the life that joined since stays"
    );
}

#[test]
fn a_share_without_an_end_is_freed_only_if_the_operator_confirms_that_its_node_is_not_running() {
    let mut log = Log::all_open(4, 1_000);
    log.apply(Command::SetLease { lease_ms: None, drift_ppm: 10_000, margin_ms: 500 });
    log.renew(2, 250, 250).unwrap();
    log.apply(Command::SetLease { lease_ms: Some(5_000), drift_ppm: 10_000, margin_ms: 500 });
    let remove = |dead, now| Command::RemoveMember { node: 2, incarnation: None, dead, now };
    let held = Reason::ShareHeld { node: 2, connections: 250 };
    assert_eq!(log.apply(remove(true, false)), Receipt::Refused(held.clone()));
    log.apply(Command::SetDraining { node: 2, draining: true });
    assert_eq!(log.apply(remove(false, true)), Receipt::Refused(held));
    assert_eq!(log.apply(remove(true, true)), Receipt::Done);
    assert_eq!((log.ledger.shares().get(&2), log.ledger.free()), (None, 250));
}

#[test]
fn a_draining_node_gets_nothing_and_can_be_removed_once_its_share_is_returned() {
    let mut log = Log::all_open(4, 1_000);
    log.apply(Command::SetDraining { node: 3, draining: true });
    log.renew(3, 100, 900).unwrap();
    assert_eq!(log.granted(3), 100);
    log.renew(3, 0, 900).unwrap();
    log.open(opening(3, 33, 1, None)).unwrap();
    log.renew(3, 0, 900).unwrap();
    assert_eq!(log.granted(3), 0, "the first renewal of a lease gives nothing either");
    let remove = Command::RemoveMember { node: 3, incarnation: None, dead: false, now: false };
    assert_eq!(log.apply(remove), Receipt::Done);
    assert_eq!(log.ledger.shares().get(&3), None);
}

/// Opens a lease for the process with this start, which serves `guaranteed` connections already.
fn started(node: u64, start: u64, guaranteed: u32) -> Opening {
    let guaranteed = Some(Guarantee { start, connections: guaranteed });
    Opening { guaranteed, ..opening(node, start.into(), 1, None) }
}

impl Log {
    /// All nodes have their first grant and report what they keep.
    fn all_keep(nodes: u64, connections: u32) -> Self {
        let mut log = Self::new(nodes, connections);
        for node in 1..=nodes {
            log.open(started(node, 1, 0)).unwrap();
            log.keep(node, 0, 0).unwrap();
        }
        log
    }

    /// Renews: holds `held` connections, and `guaranteed` of them without a lease.
    fn keep(&mut self, node: u64, held: u32, guaranteed: u32) -> Result<Grant, Reason> {
        let share = self.share(node).clone();
        let guaranteed = Some(Guarantee { start: share.start, connections: guaranteed });
        self.renew_as(Renewal { seq: share.seq + 1, guaranteed, ..renewal(node, &share, held, held) })
    }

    fn expire(&mut self, node: u64) {
        let Share { lease_id, renewed_at, .. } = *self.share(node);
        assert_eq!(self.apply(Command::Expire { node, lease_id, renewed_at }), Receipt::Done);
    }
}

#[test]
fn at_the_end_of_its_lease_a_node_keeps_its_guaranteed_share() {
    let mut log = Log::all_keep(4, 1_000);
    assert_eq!((log.granted(1), log.share(1).guaranteed), (250, 250), "nothing is lent, so nothing is lost");
    for node in 2..=4 {
        log.keep(node, 50, 50).unwrap();
    }
    log.renew(1, 250, 900).unwrap();
    let grown = log.granted(1);
    assert!(grown > 250 && log.share(1).guaranteed == 250, "{:?}", log.share(1));
    log.expire(1);
    assert_eq!((log.granted(1), log.share(1).away), (250, true));
    let back = log.keep(1, 250, 250).unwrap();
    assert_eq!((back.share.connections, back.guaranteed, log.share(1).away), (250, 250, false));
    log.apply(Command::SetGuaranteed { percent: 40 });
    assert_eq!(log.keep(1, 250, 250).unwrap().guaranteed, 250, "only the node itself can make it less");
    assert_eq!(log.keep(1, 250, 0).unwrap().guaranteed, 100);
}

#[test]
fn a_restarted_process_goes_on_with_what_the_one_before_kept() {
    let mut log = Log::all_keep(4, 1_000);
    let lease_id = log.share(2).lease_id;
    assert_eq!(log.open(started(2, 1, 250)), log.open(started(2, 1, 250)), "the same start is no proof");
    assert_eq!(log.share(2).lease_id, lease_id);
    let grant = log.open(started(2, 2, 200)).unwrap();
    assert_eq!((grant.share.connections, grant.guaranteed, log.ledger.free()), (200, 200, 50));
    let late = Err(Reason::Busy { node: 2, lease_id: grant.lease_id });
    assert_eq!(log.open(Opening { attempt: 9, ..started(2, 1, 0) }), late, "of the process before");
    assert_eq!(log.open(opening(2, 7, 1, Some(grant.lease_id))), late, "of an older release");
}

#[test]
fn a_guaranteed_share_is_freed_only_if_the_operator_confirms_that_its_node_does_not_run() {
    let mut log = Log::all_keep(4, 1_000);
    let remove = |node, dead, now| Command::RemoveMember { node, incarnation: None, dead, now };
    log.expire(2);
    let held = Reason::ShareHeld { node: 2, connections: 250 };
    assert_eq!(log.apply(remove(2, true, false)), Receipt::Refused(held));
    assert_eq!(log.apply(remove(2, true, true)), Receipt::Done);
    assert_eq!(log.ledger.free(), 250);
    // Drained, a node keeps nothing beyond its lease.
    log.apply(Command::SetDraining { node: 3, draining: true });
    assert_eq!(log.keep(3, 10, 0).unwrap().guaranteed, 0);
    assert_eq!(log.apply(remove(3, false, false)), Receipt::Done);
    assert!(log.share(3).orphan);
}

#[test]
fn a_lowered_limit_leaves_out_what_nodes_keep_that_are_away() {
    let mut log = Log::all_keep(4, 1_000);
    log.expire(4);
    let too_low = Command::SetLimit { budget_name: None, connections: Some(250) };
    let Receipt::Refused(reason) = log.apply(too_low) else { panic!("nothing would be left for the others") };
    assert!(reason.to_string().contains("node 4 keep"), "{reason}");
    log.set_limit(700);
    let targets: Vec<_> = (1..=4).map(|node| log.share(node).target).collect();
    assert_eq!(targets, [Some(150), Some(150), Some(150), None]);
    log.expire(3);
    assert_eq!((log.share(1).target, log.share(3).target), (Some(100), None), "another went away");
    for node in 1..=2 {
        log.keep(node, 100, 100).unwrap();
    }
    assert!(!log.ledger.is_over());
}

#[test]
fn a_node_of_an_older_release_cannot_join_once_nodes_report_what_they_keep() {
    let mut log = Log::all_keep(2, 1_000);
    let old = Command::PutMember { node: 3, claim: MemberClaim { reads: 2, ..claim(3) }, returning: false };
    let Receipt::Refused(reason) = log.apply(old) else { panic!("nobody could renew any more") };
    assert!(reason.to_string().contains("update this node first"), "{reason}");
    assert_eq!(log.ledger.reads(), erlmcp_ledger::VERSION);
}

/// The texts are those of the release before nodes reported what they keep.
#[test]
fn a_share_of_the_release_before_goes_on_and_gets_a_share_that_is_kept() {
    let row = concat!(
        r#"{"session":7,"incarnation":"00000000000000000000000000000002","#,
        r#""instance":"00000000000000000000000000000001","attempt":1,"seq":3,"granted":{"connections":250},"#,
        r#""in_use":{"connections":9},"want":{"connections":20},"ceiling":4000,"nodes_expected":4,"#,
        r#""renewed_at":9,"lease_ms":30000,"target":null,"orphan":false}"#
    );
    let limits = r#"{"connections":1000,"lease_ms":30000,"drift_ppm":10000,"margin_ms":500}"#;
    let mut log = Log::new(4, 1_000);
    log.index = 20;
    let mut entries = log.ledger.entries();
    entries.insert("share/00000000000000000002".to_owned(), row.to_owned());
    entries.insert("limits".to_owned(), limits.to_owned());
    let pairs = entries.iter().map(|(key, text)| (key.as_str(), text.as_str()));
    log.ledger = Ledger::from_entries(pairs).unwrap();
    assert_eq!(log.ledger.entries(), entries, "and is written as before");

    let of_before = concat!(
        r#"{"v":2,"do":{"renew":{"renewals":[{"node":2,"session":7,"seq":4,"held":{"connections":250},"#,
        r#""in_use":{"connections":9},"want":{"connections":20},"ceiling":4000,"lease_ms":30000}]}}}"#
    );
    let command = Command::from_json(of_before.as_bytes()).unwrap();
    assert_eq!(command.version(), 2);
    log.apply(command);
    assert_eq!(
        (log.granted(2), log.share(2).guaranteed),
        (250, 0),
        "the old process closes all at the end of its lease"
    );
    let guaranteed = Some(Guarantee { start: 1, connections: 0 });
    let share = log.share(2).clone();
    let grant = log.renew_as(Renewal { seq: 5, guaranteed, ..renewal(2, &share, 250, 250) }).unwrap();
    assert_eq!((grant.guaranteed, log.share(2).start), (250, 1));
}
