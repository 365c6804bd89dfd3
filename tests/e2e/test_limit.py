"""The connection limit with real sockets: 2,000 clients compete for 1,000 connections at four nodes.

The limit is never exceeded, and it is fully used again; tests/bench checks the times in docs/internals/quota.md. Nodes keep nothing without contact to the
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

LIMIT = 1_000
PUSHING = 2_000
LEASE_MS = int(os.environ.get("ERLMCP_LIMIT_LEASE_MS", "3000"))
# How long a silent node's share is kept: lease, drift of both clocks, margin.
GRACE_S = LEASE_MS / 1000 * 1.0203 + 0.5
# A client whose next call is late on a busy machine is not evicted as idle.
KEEP_IDLE = {"ERLMCP_CONNECTIONS_EVICT_IDLE_MS": "3600000"}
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


def wait_full(watch, measured, what, least=FULL):
    with measured.timed(what):
        wait_for(f"{what}: at least {least} admitted", lambda: watch.now() >= least, every=0.1)
    print(f"{what}: admitted by node {watch.count()}, the highest {watch.highest()}")


def never_above(watch, limit=LIMIT, since=0.0):
    highest = watch.highest(since)
    assert highest <= limit, f"{highest} admitted, the limit is {limit}"


def quota(cluster, node=1):
    return json.loads(request(f"{cluster.url(node)}/cluster/quota")[2])


def test_the_limit_is_kept_and_used_whatever_happens_to_nodes(limited, measured):
    cluster, crowd, watch = limited()
    print()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, measured, "four nodes, 2,000 clients")
    never_above(watch)

    token = (cluster.directory / "data" / "cluster1" / "admin.token").read_text().strip()
    order = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}

    with measured.timed("/readyz at the limit"):
        assert request(f"{cluster.url(1)}/readyz")[0] == 200
    with measured.timed("quota set at the limit"):
        assert request(f"{cluster.url(1)}/cluster/quota", {"connections": LIMIT}, order)[0] == 200

    for _ in range(2):
        leader = wait_for("a leader", cluster.leader)
        done = cluster.cli("transfer-leader")
        assert done.returncode == 0, done
        with measured.timed("leader transferred"):
            cluster.wait_another_leads(leader, cluster.ids())
    wait_full(watch, measured, "two leader changes")
    never_above(watch)

    for node in (1, 2):
        cluster.kill(node)
    cluster.script("start")
    wait_full(watch, measured, "two nodes killed and started again")
    never_above(watch)

    paused_at = time.monotonic()
    cluster.pause(3)
    # Its lease began with its last renewal, up to a quarter of a lease ago. Afterwards its sockets linger, and are served no more.
    watch.excluded[3] = paused_at + LEASE_MS / 1000 * 3 / 4
    asked_at = time.monotonic()
    (share,) = [share for share in quota(cluster)["nodes"] if share["node"] == 3]
    watch.excluded[3] = asked_at + (LEASE_MS - share["renewed_ago_ms"]) / 1000
    time.sleep(max(0.0, watch.excluded[3] - time.monotonic()))
    crowd.silence(3, before=paused_at)
    wait_full(watch, measured, "one node stopped for longer than its lease")
    cluster.resume()
    wait_for("the stopped node has closed its sockets", lambda: watch.older(3, paused_at) == 0)
    del watch.excluded[3]
    wait_full(watch, measured, "the stopped node goes on")
    never_above(watch)
    assert not crowd.broken_silence, crowd.broken_silence[:3]

    crowd.want_all(0)
    crowd.want(n4=PUSHING)
    wait_for("the clients of the other nodes have left", lambda: not any(count for node, count in watch.count().items() if node != 4))
    wait_full(watch, measured, "all demand on one node", LIMIT * 95 // 100)
    never_above(watch)


def put(cluster, *words, node=1):
    done = cluster.cli("quota", "set", *words, "--url", cluster.url(node))
    assert done.returncode == 0, done
    return done.stdout


def test_the_limit_is_lowered_and_raised_at_run_time(limited, measured):
    cluster, crowd, watch = limited()
    print()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, measured, "four nodes, 2,000 clients")

    half = LIMIT // 2
    cut = crowd.cut
    said = put(cluster, "--connections", str(half))
    assert "as connections end" in said, said
    assert quota(cluster)["is_over"] and watch.now() > half, "a connection was closed"
    # What ends is not replaced before the sum fits.
    crowd.want_all(half // 4 - 50)
    wait_for("the limit to be in force", lambda: not quota(cluster)["is_over"] and watch.now() <= half)
    in_force = time.monotonic()
    crowd.want_all(PUSHING // 4)
    wait_full(watch, measured, "the lowered limit", half * 95 // 100)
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
    wait_full(watch, measured, "the raised limit, one node away", more * 95 // 100)
    never_above(watch, more)


def closed_at(cluster, node, since):
    """When the node closed all of its clients since then, in Unix seconds, by its log: thousands of clients delay every look from outside."""
    lines = [line for line in cluster.log_text(node).splitlines() if "closed all client connections" in line]
    times = [datetime.fromisoformat(line.split()[0]).timestamp() for line in lines]
    return next((at for at in times if at >= since), None)


def keeps_its_part(cluster, crowd, watch, measured, node):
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
    cluster.heal(node)
    # Its clients have left; the others get what it does not need.
    wait_full(watch, measured, "healed, without clients there")
    never_above(watch)
    crowd.want_all(PUSHING // 4)


@pytest.mark.usefixtures("root")
@pytest.mark.parametrize("guaranteed", [int(percent) for percent in os.environ.get("ERLMCP_LIMIT_GUARANTEED", "100").split(",")])
def test_a_node_that_is_cut_off_serves_what_it_keeps_and_the_others_the_rest(tmp_path, guaranteed, measured):
    cluster = netns.Apart(tmp_path, extra_environment=settings(guaranteed) | KEEP_IDLE)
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
        wait_full(watch, measured, "four nodes in namespaces, 2,000 clients")
        leader = wait_for("a leader", lambda: json.loads(request(f"{cluster.url(1)}/cluster/status")[2])["leader"])
        for node in [leader, leader % 4 + 1][: 1 if LEASE_MS < 30_000 else 2]:
            cut_at = time.time()
            cluster.cut_off(node)
            if guaranteed:
                keeps_its_part(cluster, crowd, watch, measured, node)
                continue
            closed = wait_for("it closes its clients", lambda node=node, at=cut_at: closed_at(cluster, node, at))
            measured["clients closed"] = closed - cut_at
            wait_for("no client is connected there", lambda node=node: watch.count()[node] == 0)
            wait_full(watch, measured, "one node cut off")
            never_above(watch)
            assert request(f"{cluster.url(node)}/readyz")[0] == 503
            cluster.heal(node)
            ready = lambda node=node: request(f"{cluster.url(node)}/readyz")[0] == 200
            with measured.timed("the healed node is ready"):
                wait_for("the healed node is ready", ready)
            wait_full(watch, measured, "healed")
            never_above(watch)
    finally:
        for one in filter(None, (watch, crowd if crowd.is_alive() else None)):
            one.stop()
        cluster.end()
