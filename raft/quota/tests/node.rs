//! Rules of a node by example: admission, valid responses, the end of a lease, and returning a share.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use erlmcp_ledger::{Amount, Grant, Guarantee, Incarnation, Instance, Reason, Renewal};
use erlmcp_quota::{
    Action, Agent, Event, Lease, LeaseHolder, Outlook, PARTING_MS, Permit, Phase, Readiness, Refusal,
    Request, RequestId, Settings,
};
use std::collections::BTreeMap;

const LEASE_MS: u64 = 30_000;

fn holder() -> LeaseHolder {
    let (incarnation, instance) = (Incarnation::new(1), Instance::new(1));
    LeaseHolder { node: 1, incarnation, instance, start: 3, nodes_expected: 4 }
}

fn grant(lease_id: u64, seq: u32, connections: u32) -> Grant {
    let share = Amount::of_connections(connections);
    Grant {
        lease_id,
        seq,
        share,
        guaranteed: 0,
        budgets: BTreeMap::new(),
        target: None,
        lease_ms: Some(30_000),
    }
}

/// A lease whose id 7 was opened at 0 and renewed at `now_ms` with a share of `connections`.
fn live(now_ms: u64, connections: u32) -> Lease {
    let mut lease = Lease::new(holder(), 0);
    let opening = lease.open(0, 100, true).unwrap();
    assert_eq!((opening.attempt, opening.guaranteed), (1, Some(Guarantee { start: 3, connections: 0 })));
    assert!(lease.on_response(1, RequestId::Open { attempt: 1 }, &Ok(grant(7, 0, 0))));
    renewed(&mut lease, now_ms, connections);
    lease
}

fn id(renewal: &Renewal) -> RequestId {
    RequestId::Renew { lease_id: renewal.lease_id, seq: renewal.seq }
}

fn renewed(lease: &mut Lease, now_ms: u64, connections: u32) {
    let renewal = lease.renew(now_ms, u32::MAX, connections, 100, true).unwrap();
    assert!(lease.on_response(now_ms + 5, id(&renewal), &Ok(grant(7, renewal.seq, connections))));
}

fn admit(lease: &mut Lease, now_ms: u64, count: usize) -> Vec<Permit> {
    let permits = (0..count).map(|_| lease.admit(now_ms).unwrap()).collect();
    assert_eq!(lease.admit(now_ms), None, "and no more");
    permits
}

#[test]
fn no_client_is_admitted_beyond_the_cap_or_without_a_lease() {
    let mut lease = Lease::new(holder(), 0);
    assert_eq!(lease.admit(0), None);
    let mut lease = live(10, 3);
    let mut permits = admit(&mut lease, 20, 3);
    lease.release(permits.pop().unwrap());
    drop(admit(&mut lease, 20, 1));
}

#[test]
fn the_deadline_counts_from_the_send_time_of_the_renewal_that_was_answered() {
    let mut lease = live(10, 3);
    assert_eq!(lease.deadline_ms(), Some(10 + LEASE_MS));
    let renewal = lease.renew(1_000, 3, 3, 100, true).unwrap();
    assert!(lease.on_response(9_000, id(&renewal), &Ok(grant(7, 2, 3))));
    assert_eq!(lease.deadline_ms(), Some(1_000 + LEASE_MS), "not from the response");
    let renewal = lease.renew(2_000, 3, 3, 100, true).unwrap();
    let shorter = Grant { lease_ms: Some(5_000), ..grant(7, 3, 3) };
    assert!(lease.on_response(2_001, id(&renewal), &Ok(shorter)));
    assert_eq!(lease.deadline_ms(), Some(7_000), "earlier than the one it had");
}

#[test]
fn only_the_response_to_the_latest_request_counts_once_and_in_time() {
    let mut lease = live(10, 3);
    let first = lease.renew(100, 2, 9, 100, true).unwrap();
    let second = lease.renew(1_200, 2, 9, 100, true).unwrap();
    assert_eq!((first.seq, second.seq), (2, 3), "one number is never sent twice");
    assert!(!lease.on_response(1_300, id(&first), &Ok(grant(7, 2, 9))));
    assert_eq!(lease.cap(), 2, "what it kept");
    assert!(lease.on_response(1_300, id(&second), &Ok(grant(7, 3, 4))));
    assert!(!lease.on_response(1_400, id(&second), &Ok(grant(7, 3, 4))), "doubled");
    let late = lease.renew(2_000, 4, 9, 100, true).unwrap();
    let short = Grant { lease_ms: Some(3_000), ..grant(7, 4, 9) };
    assert!(!lease.on_response(5_000, id(&late), &Ok(short)), "its lease has passed on the way");
    assert_eq!((lease.cap(), lease.deadline_ms()), (4, Some(1_200 + LEASE_MS)));
}

#[test]
fn a_renewal_never_keeps_less_than_is_open_and_lowers_the_cap_at_once() {
    let mut lease = live(10, 5);
    let permits = admit(&mut lease, 20, 5);
    assert_eq!(lease.renew(30, 0, 0, 100, true).unwrap().held.connections, 5);
    for permit in permits.into_iter().take(3) {
        lease.release(permit);
    }
    let renewal = lease.renew(2_000, 1, 5, 100, true).unwrap();
    assert_eq!((renewal.held.connections, renewal.in_use.connections, lease.cap()), (2, 2, 2));
    assert_eq!(lease.admit(2_001), None, "what it gives back is not given out again");
}

/// A lease of `connections`, of which the node keeps `guaranteed`.
fn keeping(connections: u32, guaranteed: u32) -> Lease {
    let mut lease = live(10, connections);
    let renewal = lease.renew(10, u32::MAX, connections, 100, true).unwrap();
    assert!(lease.on_response(
        11,
        id(&renewal),
        &Ok(Grant { guaranteed, ..grant(7, renewal.seq, connections) })
    ));
    lease
}

#[test]
fn at_the_end_of_the_lease_as_many_connections_stay_as_the_node_keeps() {
    let mut lease = keeping(5, 2);
    let mut permits = admit(&mut lease, 20, 5);
    let end = 10 + LEASE_MS;
    assert!(!lease.is_open(end - 1_000), "the last second admits nobody who could not stay");
    assert!(
        lease.advance(end - PARTING_MS) && lease.serves(&permits[0], end - 1),
        "calls are answered first"
    );
    assert!(!lease.serves(&permits[0], end));
    let stays: Vec<bool> = permits.iter_mut().map(|permit| lease.stay(end, permit)).collect();
    assert_eq!(stays, [true, true, false, false, false]);
    assert!(lease.serves(&permits[0], end + 1_000_000));
    assert_eq!(lease.admit(end), None, "three are still being closed");
    for permit in permits.drain(2..) {
        lease.release(permit);
    }
    lease.release(permits.remove(0));
    drop(admit(&mut lease, end + 1_000_000, 1));
    let renewal = lease.renew(end + 5_000, 2, 5, 100, true).unwrap();
    assert_eq!(
        (renewal.held.connections, renewal.guaranteed.unwrap().connections),
        (2, 2),
        "the lease goes on"
    );
}

#[test]
fn connections_within_the_guaranteed_share_do_not_notice_the_end_of_the_lease() {
    let mut lease = keeping(5, 3);
    let permit = lease.admit(20).unwrap();
    let end = 10 + LEASE_MS;
    assert!(lease.is_open(end - 1), "a kept connection is given out in the last second too");
    assert!(lease.advance(end));
    assert!(lease.serves(&permit, end + 1) && lease.turn() == permit.turn());
}

#[test]
fn a_process_begins_with_what_the_file_says_and_reports_no_less() {
    let mut lease = Lease::new(holder(), 3);
    let mut permits = admit(&mut lease, 0, 3);
    assert_eq!(lease.open(0, 100, true).unwrap().guaranteed, Some(Guarantee { start: 3, connections: 3 }));
    let grant = Grant { guaranteed: 3, ..grant(7, 0, 3) };
    assert!(lease.on_response(1, RequestId::Open { attempt: 1 }, &Ok(grant.clone())));
    lease.release(permits.pop().unwrap());
    // Less is in the file before a renewal says so.
    let renewal = lease.renew(10, 0, 0, 100, true).unwrap();
    assert_eq!((renewal.held.connections, renewal.guaranteed.unwrap().connections, lease.cap()), (3, 3, 2));
    assert_eq!((lease.save(), lease.save()), (Some(2), None), "one write at a time");
    assert_eq!(lease.renew(20, 0, 0, 100, true).unwrap().held.connections, 3);
    lease.saved();
    assert_eq!(lease.renew(30, 0, 0, 100, true).unwrap().held.connections, 2);
}

#[test]
fn a_lease_that_the_ledger_has_ended_ends_on_the_node_too() {
    let mut lease = live(10, 2);
    let permit = lease.admit(20).unwrap();
    let first = lease.renew(100, 2, 2, 100, true).unwrap();
    lease.renew(1_200, 2, 2, 100, true).unwrap();
    let stale = Err(Reason::StaleLease { node: 1, lease_id: 9 });
    let other = RequestId::Renew { lease_id: 6, seq: 2 };
    assert!(!lease.on_response(1_300, other, &stale), "another lease's end");
    assert!(lease.on_response(1_300, id(&first), &stale));
    assert_eq!(lease.phase(), Phase::Ended);
    assert_eq!(lease.open(1_300, 100, true), None, "not before its last connection is closed");
    assert!(!lease.serves(&permit, 1_300));
    lease.release(permit);
    assert_eq!(lease.phase(), Phase::Closed);
}

#[test]
fn only_the_response_to_the_latest_attempt_at_opening_counts() {
    let mut lease = Lease::new(holder(), 0);
    lease.open(0, 100, true).unwrap();
    lease.open(1_000, 100, true).unwrap();
    assert!(!lease.on_response(1_001, RequestId::Open { attempt: 1 }, &Ok(grant(7, 0, 0))));
    assert_eq!(lease.phase(), Phase::Closed);
    assert!(lease.on_response(1_002, RequestId::Open { attempt: 2 }, &Ok(grant(8, 0, 0))));
    assert_eq!((lease.lease_id(), lease.deadline_ms()), (8, Some(1_000 + LEASE_MS)));
}

#[test]
fn the_cap_follows_what_is_open_down_to_the_target() {
    let mut lease = live(10, 6);
    let mut permits = admit(&mut lease, 20, 6);
    lease.set_target(6, Some(1));
    assert_eq!(lease.target(), None, "another lease's");
    lease.set_target(7, Some(4));
    assert_eq!(lease.cap(), 6, "nobody is closed for it");
    for left in [5, 4, 4] {
        assert_eq!(lease.replaces(30), left == 4 && lease.in_use() == 4, "{}", lease.in_use());
        lease.release(permits.pop().unwrap());
        assert_eq!(lease.cap(), left);
    }
    assert_eq!(lease.in_use(), 3);
    let _permit = lease.admit(30).unwrap();
    lease.set_target(7, None);
    lease.set_draining(true);
    assert_eq!((lease.cap(), lease.admit(30)), (4, None), "a drain admits nothing");
}

/// An agent with lease 7 and a share of `connections`, renewed at `now_ms`; it can serve `ceiling`.
fn agent_of(now_ms: u64, connections: u32, ceiling: u32) -> Agent {
    let mut agent = Agent::new(Settings { holder: holder(), guaranteed: 0, ceiling });
    let outlook = Outlook { lease_id: 7, limit: 100_000, free: 0, nodes: 4, ..Outlook::default() };
    let opening = act(&mut agent, now_ms, Event::View(outlook));
    assert!(matches!(&opening[..], [Action::Send(Request::Open(opening))] if opening.attempt == 1));
    let first = sent(&act(&mut agent, now_ms, response(RequestId::Open { attempt: 1 }, 0, 0)));
    assert_eq!(act(&mut agent, now_ms + 5, response(id(&first), 1, connections)), []);
    agent
}

/// A node that cannot serve more than its share.
fn agent(now_ms: u64, connections: u32) -> Agent {
    agent_of(now_ms, connections, connections)
}

fn response(id: RequestId, seq: u32, connections: u32) -> Event {
    Event::Response(id, Ok(grant(7, seq, connections)))
}

fn act(agent: &mut Agent, now_ms: u64, event: Event) -> Vec<Action> {
    let mut actions = Vec::new();
    agent.handle(now_ms, event, &mut actions);
    actions
}

fn poll(agent: &mut Agent, now_ms: u64) -> Vec<Action> {
    let mut actions = Vec::new();
    agent.poll(now_ms, &mut actions);
    actions
}

fn sent(actions: &[Action]) -> Renewal {
    match actions {
        [Action::Send(Request::Renew(renewal))] => renewal.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_idle_node_renews_every_two_and_a_half_seconds_and_asks_for_nothing() {
    let mut agent = agent(0, 25_000);
    assert_eq!(agent.wake_ms(), 2_500);
    assert_eq!(poll(&mut agent, 2_499), []);
    let renewal = sent(&poll(&mut agent, 2_500));
    assert_eq!(
        (renewal.held.connections, renewal.want.connections),
        (25_000, 100),
        "twice the least headroom"
    );
    assert_eq!(poll(&mut agent, 9_999), [], "one request at a time, as the disk may be slow");
    assert_eq!(agent.wake_ms(), 10_000);
    let next = sent(&poll(&mut agent, 10_000));
    assert_eq!(next.seq, 3, "given up after a quarter of the lease; the next has the next number");
    assert_eq!(act(&mut agent, 10_100, Event::Lost(id(&renewal))), [], "that was given up already");
    assert_eq!(act(&mut agent, 10_200, Event::Lost(id(&next))), []);
    assert_eq!(agent.wake_ms(), 10_450);
    assert_eq!(sent(&poll(&mut agent, 10_450)).seq, 4, "the last one was lost, so it is not waited for");
}

#[test]
fn a_node_with_few_free_connections_requests_more_at_once_and_pauses_after_an_empty_response() {
    let mut agent = agent_of(0, 100, 1_000);
    let permits: Vec<_> = (0..100).map(|_| agent.admit(1_000).unwrap()).collect();
    assert_eq!(agent.admit(1_000), Err(Refusal::ShareUsedUp));
    let renewal = sent(&poll(&mut agent, 1_000));
    assert_eq!((renewal.held.connections, renewal.want.connections), (100, 302), "it saw 101 come");
    assert_eq!(act(&mut agent, 1_010, response(id(&renewal), renewal.seq, 100)), []);
    assert_eq!(agent.wake_ms(), 1_110);
    let more = Outlook { lease_id: 7, limit: 100_000, free: 60, nodes: 4, ..Outlook::default() };
    let again = sent(&act(&mut agent, 1_050, Event::View(more)));
    assert_eq!(act(&mut agent, 1_060, response(id(&again), again.seq, 402)), [], "it has enough");
    drop(permits);
}

#[test]
fn a_share_far_above_its_use_is_given_back_after_five_seconds_down_to_the_fair_share() {
    let mut agent = agent(0, 80_000);
    let mut now_ms = 2_500;
    while now_ms < 5_000 {
        let renewal = sent(&poll(&mut agent, now_ms));
        assert_eq!(renewal.held.connections, 80_000);
        act(&mut agent, now_ms + 1, response(id(&renewal), renewal.seq, 80_000));
        now_ms += 2_500;
    }
    let renewal = sent(&poll(&mut agent, 5_010));
    assert_eq!(renewal.held.connections, 25_000);
}

#[test]
fn a_node_that_gets_a_target_returns_idle_connections_at_once() {
    let mut agent = agent(0, 25_000);
    let outlook = Outlook { lease_id: 7, target: Some(50), limit: 100_000, nodes: 4, ..Outlook::default() };
    let renewal = sent(&act(&mut agent, 100, Event::View(outlook)));
    assert_eq!((renewal.held.connections, renewal.want.connections), (50, 50));
}

#[test]
fn a_node_is_unready_without_a_share_and_past_half_its_lease() {
    let mut node = Agent::new(Settings { holder: holder(), guaranteed: 0, ceiling: 10 });
    assert_eq!(node.readiness(0), Readiness::NoShare);
    assert_eq!(node.admit(0), Err(Refusal::NoShare));
    let mut node = agent(0, 2);
    assert_eq!(node.readiness(14_999), Readiness::Ready);
    assert_eq!(node.readiness(15_000), Readiness::Unrenewed);
    let permit = node.admit(15_000).unwrap();
    assert_eq!(node.admit(29_000), Err(Refusal::NoShare), "the last second");
    assert_eq!(sent(&poll(&mut node, 30_000)).seq, 2, "it goes on asking");
    assert_eq!((node.readiness(30_000), node.lease().leaving()), (Readiness::NoShare, 1));
    node.release(permit);
}

#[test]
fn without_contact_a_node_is_ready_while_a_connection_that_it_keeps_is_free() {
    let mut node = agent(0, 5);
    let renewal = sent(&poll(&mut node, 2_500));
    let guaranteed = Ok(Grant { guaranteed: 2, ..grant(7, renewal.seq, 5) });
    assert_eq!(act(&mut node, 2_501, Event::Response(id(&renewal), guaranteed)), [Action::Save(2)]);
    act(&mut node, 2_502, Event::Saved);
    let permits = [node.admit(3_000).unwrap(), node.admit(3_000).unwrap()];
    assert_eq!(node.readiness(3_000), Readiness::Ready);
    poll(&mut node, 100_000);
    assert_eq!(
        (node.readiness(100_000), node.admit(100_000)),
        (Readiness::NoShare, Err(Refusal::ShareUsedUp))
    );
    let [one, _other] = permits;
    node.release(one);
    assert_eq!(node.readiness(100_000), Readiness::Ready);
    assert!(node.admit(100_000).is_ok());
}

#[test]
fn a_process_stopped_longer_than_its_lease_serves_nothing_when_it_wakes() {
    let mut node = agent(0, 2);
    let permit = node.admit(10).unwrap();
    assert!(node.lease().serves(&permit, 29_999));
    assert!(!node.lease().serves(&permit, 500_000), "before anything else has run");
    let renewal_response = response(RequestId::Renew { lease_id: 7, seq: 1 }, 1, 2);
    act(&mut node, 500_000, renewal_response);
    assert_eq!(node.lease().cap(), 0);
}

#[test]
fn a_stop_gives_the_share_back_after_the_last_connection() {
    let mut node = agent(0, 5);
    let permit = node.admit(10).unwrap();
    let first = sent(&act(&mut node, 100, Event::Stop));
    assert_eq!(first.held.connections, 1, "one is open");
    act(&mut node, 110, response(id(&first), first.seq, 1));
    assert_eq!(node.admit(120), Err(Refusal::Draining));
    node.release(permit);
    let last = sent(&poll(&mut node, 130));
    assert_eq!(last.held.connections, 0);
    assert_eq!(act(&mut node, 140, response(id(&last), last.seq, 0)), [Action::GivenBack]);
}

#[test]
fn a_refused_opening_is_repeated_with_exponential_backoff() {
    let mut node = Agent::new(Settings { holder: holder(), guaranteed: 0, ceiling: 10 });
    let mut now_ms = 0;
    for pause in [500, 1_000, 2_000, 4_000, 5_000, 5_000] {
        let actions = poll(&mut node, now_ms);
        let [Action::Send(request)] = &actions[..] else { panic!("{actions:?}") };
        let busy = Err(Reason::Busy { node: 1, lease_id: 4 });
        assert_eq!(act(&mut node, now_ms, Event::Response(request.id(), busy)), []);
        now_ms += pause;
        assert_eq!(node.wake_ms(), now_ms);
        assert_eq!(poll(&mut node, now_ms - 1), []);
    }
}
