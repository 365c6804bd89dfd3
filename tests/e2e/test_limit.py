"""The connection limit with real sockets: 2,000 clients compete for 1,000 connections at four nodes.

The limit is never exceeded, and it is fully used again within the times in docs/quota.md. Nodes keep nothing without contact to the
cluster, except where a test says so: then the capacity of lost nodes comes back by itself. `ERLMCP_LIMIT_LEASE_MS=30000` runs it with
the default lease, `ERLMCP_LIMIT_GUARANTEED=0,100` also cuts off a node that keeps nothing.
"""

import json
import os
import time
from datetime import datetime

import pytest

import netns
from crowd import REQUESTS, TCP_OFFSET, Crowd, Watch
from node import request, wait_for

pytestmark = pytest.mark.alone

LIMIT = 1_000
PUSHING = 2_000
LEASE_MS = int(os.environ.get("ERLMCP_LIMIT_LEASE_MS", "3000"))
# How long a silent node's share is kept: lease, drift of both clocks, margin.
GRACE_S = LEASE_MS / 1000 * 1.0203 + 0.5
# An election, in which nothing is granted.
ELECTION_S = 3.0
# A clients' second: refused ones come back after one to four, a machine with two cores serves them all.
CLIENTS_S = 5.0
FULL = LIMIT * 975 // 1000


def settings(guaranteed):
    return {
        "ERLMCP_CONNECTIONS_GLOBAL": str(LIMIT),
        "ERLMCP_QUOTA_LEASE_MS": str(LEASE_MS),
        "ERLMCP_QUOTA_GUARANTEED_PERCENT": str(guaranteed),
    }


@pytest.fixture
def limited(new_cluster):
    """A cluster with the limit, its clients, and the count from outside."""
    began = []

    def make(nodes=4):
        cluster = new_cluster(
            nodes=nodes,
            extra_environment=settings(guaranteed=0),
        )
        cluster.script("start")
        ports = {node: cluster.base + node - 1 for node in cluster.ids()}
        crowd = Crowd({node: ("127.0.0.1", port) for node, port in ports.items()}, transports=tuple(REQUESTS))
        watch = Watch(crowd, {port + offset: node for node, port in ports.items() for offset in (0, TCP_OFFSET)})
        began.extend([watch, crowd])
        crowd.start()
        watch.start()
        return cluster, crowd, watch

    yield make
    for one in began:
        one.stop()


def wait_full(watch, what, seconds, least=FULL):
    began = time.monotonic()
    wait_for(f"{what}: at least {least} admitted", lambda: watch.now() >= least, seconds, every=0.1)
    took = time.monotonic() - began
    print(f"{what}: {watch.now()} admitted after {took:.1f} s, by node {watch.count()}, the highest {watch.highest()}")
    return took


def never_above(watch, limit=LIMIT, since=0.0):
    highest = watch.highest(since)
    assert highest <= limit, f"{highest} admitted, the limit is {limit}"


def quota(cluster, node=1):
    return json.loads(request(f"{cluster.url(node)}/cluster/quota")[2])


def test_the_limit_is_kept_and_used_whatever_happens_to_nodes(limited):
    cluster, crowd, watch = limited()
    print()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, "four nodes, 2,000 clients", CLIENTS_S)
    never_above(watch)

    token = (cluster.directory / "data" / "cluster1" / "admin.token").read_text().strip()
    order = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}

    def quickest(work):
        took = []
        for _ in range(5):
            start = time.monotonic()
            assert work()[0] == 200
            took.append(time.monotonic() - start)
        return min(took) * 1000

    readyz = quickest(lambda: request(f"{cluster.url(1)}/readyz"))
    put = quickest(lambda: request(f"{cluster.url(1)}/cluster/quota", {"connections": LIMIT}, order))
    print(f"at the limit: /readyz {readyz:.1f} ms, quota set {put:.1f} ms")
    assert readyz < 100 and put < 100

    for _ in range(2):
        leader = wait_for("a leader", cluster.leader)
        done = cluster.cli("transfer-leader")
        assert done.returncode == 0, done
        cluster.wait_another_leads(leader, cluster.ids(), ELECTION_S)
    wait_full(watch, "two leader changes", CLIENTS_S)
    never_above(watch)

    for node in (1, 2):
        cluster.kill(node)
    cluster.script("start")
    wait_full(watch, "two nodes killed and started again", ELECTION_S + CLIENTS_S)
    never_above(watch)

    paused_at = time.monotonic()
    cluster.pause(3)
    # Its lease began with its last renewal, up to a quarter of a lease ago. Afterwards its sockets linger, and are served no more.
    (share,) = [share for share in quota(cluster)["nodes"] if share["node"] == 3]
    assert share["renewed_ago_ms"] < LEASE_MS, f"the lease of node 3 had ended before it was stopped: {share}"
    time.sleep((LEASE_MS - share["renewed_ago_ms"]) / 1000)
    watch.excluded.add(3)
    crowd.silence(3, before=paused_at)
    wait_full(watch, "one node stopped for longer than its lease", GRACE_S - LEASE_MS / 1000 + ELECTION_S + CLIENTS_S)
    cluster.resume()
    wait_for("the stopped node has closed its sockets", lambda: watch.older(3, paused_at) == 0)
    watch.excluded.discard(3)
    wait_full(watch, "the stopped node goes on", GRACE_S + CLIENTS_S)
    never_above(watch)
    assert not crowd.broken_silence, crowd.broken_silence[:3]

    crowd.want_all(0)
    crowd.want(n4=PUSHING)
    wait_full(watch, "all demand on one node", 2 * CLIENTS_S, LIMIT * 95 // 100)
    never_above(watch)


def put(cluster, *words, node=1):
    done = cluster.cli("quota", "set", *words, "--url", cluster.url(node))
    assert done.returncode == 0, done
    return done.stdout


def test_the_limit_is_lowered_and_raised_at_run_time(limited):
    cluster, crowd, watch = limited()
    print()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, "four nodes, 2,000 clients", CLIENTS_S)

    half = LIMIT // 2
    cut = crowd.cut
    said = put(cluster, "--connections", str(half))
    assert "as connections end" in said, said
    assert quota(cluster)["is_over"] and watch.now() > half, "a connection was closed"
    # What ends is not replaced before the sum fits.
    crowd.want_all(half // 4 - 50)
    wait_for("the limit to be in force", lambda: not quota(cluster)["is_over"] and watch.now() <= half, 2 * CLIENTS_S)
    in_force = time.monotonic()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, "the lowered limit", 2 * CLIENTS_S, half * 95 // 100)
    never_above(watch, half, since=in_force)
    print(f"connections closed by nodes meanwhile: {crowd.cut - cut}")

    # Raised while the leadership moves and with one node away.
    more = LIMIT * 5 // 4
    leader = wait_for("a leader", cluster.leader)
    away = next(node for node in cluster.ids() if node != leader)
    asked = next(node for node in cluster.ids() if node not in (leader, away))
    cluster.kill(away)
    assert cluster.cli("transfer-leader", "--url", cluster.url(asked)).returncode == 0
    put(cluster, "--connections", str(more), node=asked)
    wait_full(watch, "the raised limit, one node away", GRACE_S + ELECTION_S + 2 * CLIENTS_S, more * 95 // 100)
    never_above(watch, more)


def closed_at(cluster, node, since):
    """When the node closed all of its clients since then, in Unix seconds, by its log: thousands of clients delay every look from outside."""
    lines = [line for line in cluster.log_text(node).splitlines() if "closed all client connections" in line]
    times = [datetime.fromisoformat(line.split()[0]).timestamp() for line in lines]
    return next((at for at in times if at >= since), None)


def keeps_its_part(cluster, crowd, watch, node):
    """The node is cut off while clients push at all nodes, then it is healed."""
    held = watch.count()[node]
    time.sleep(GRACE_S + 1)
    kept = watch.count()[node]
    print(f"node {node} cut off: {held} clients, {kept} after its lease, by node {watch.count()}")
    # Clients arrive at random, so it may have lent some of its part to a node whose clients came first.
    assert held >= LIMIT // 8, "it had too few clients to show anything"
    assert kept >= min(held, LIMIT // 4 * 975 // 1000), "it closed clients that it may keep"
    never_above(watch)
    crowd.want(**{f"n{node}": 0})
    healed = time.monotonic()
    cluster.heal(node)
    # Its clients have left; the others get what it does not need.
    wait_full(watch, "healed, without clients there", GRACE_S + ELECTION_S + CLIENTS_S)
    print(f"the whole limit is used {time.monotonic() - healed:.1f} s after the link is back")
    never_above(watch)
    crowd.want_all(PUSHING // 4)


@pytest.mark.skipif(not netns.can_run(), reason="network namespaces need root and iproute2")
@pytest.mark.parametrize("guaranteed", [int(percent) for percent in os.environ.get("ERLMCP_LIMIT_GUARANTEED", "100").split(",")])
def test_a_node_that_is_cut_off_serves_what_it_keeps_and_the_others_the_rest(tmp_path, guaranteed):
    cluster = netns.Apart(tmp_path, extra_environment=settings(guaranteed))
    crowd = Crowd({node: (cluster.address(node), 8080) for node in cluster.ids()})
    watch = None
    try:
        cluster.lay()
        cluster.start()
        watch = Watch(crowd, namespace_of=cluster.namespace)
        crowd.start()
        watch.start()
        print()
        crowd.want_all(PUSHING // 4)
        wait_full(watch, "four nodes in namespaces, 2,000 clients", 2 * CLIENTS_S)
        leader = json.loads(request(f"{cluster.url(1)}/cluster/status")[2])["leader"]
        for node, whom in [(leader, "the leader"), (leader % 4 + 1, "another")][: 1 if LEASE_MS < 30_000 else 2]:
            cut_at = time.time()
            cluster.cut_off(node)
            if guaranteed:
                keeps_its_part(cluster, crowd, watch, node)
                continue
            closed = wait_for("it closes its clients", lambda node=node, at=cut_at: closed_at(cluster, node, at), GRACE_S + CLIENTS_S)
            shed = closed - cut_at
            assert shed <= LEASE_MS / 1000 + 1, f"closed its clients after {shed:.1f} s"
            wait_for("no client is connected there", lambda node=node: watch.count()[node] == 0, 2 * CLIENTS_S)
            wait_full(watch, f"{whom} cut off, shed after {shed:.1f} s, three", GRACE_S + ELECTION_S + CLIENTS_S)
            never_above(watch)
            assert request(f"{cluster.url(node)}/readyz")[0] == 503
            cluster.heal(node)
            ready = lambda node=node: request(f"{cluster.url(node)}/readyz", timeout=2)[0] == 200
            wait_for("the healed node is ready", ready, GRACE_S + ELECTION_S + CLIENTS_S)
            wait_full(watch, "healed", 2 * CLIENTS_S)
            never_above(watch)
    finally:
        for one in filter(None, (watch, crowd if crowd.is_alive() else None)):
            one.stop()
        cluster.end()
