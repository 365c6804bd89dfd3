"""Half-broken disks and links: nodes that are well keep their clients, orders work or say what is wrong, and the status names the cause.

Each case breaks something for two leases of 3 s while clients are connected to all nodes, and heals it.
`ERLMCP_HALF_BROKEN_S=60` breaks it for longer.
"""

import json
import os
import shutil
import signal
import subprocess
import time

import netns
import pytest
import slow_disk
from crowd import Crowd, Watch
from node import request, wait_for
from test_faults import disk_of, order, small_disks, status_of
from test_start_failures import fill

# Most of it is waiting, so it may run beside other files.
pytestmark = pytest.mark.skipif(not netns.can_run(), reason="network namespaces need root and iproute2")

LEASE_MS, LIMIT, CLIENTS = 3_000, 400, 80
BROKEN_S = float(os.environ.get("ERLMCP_HALF_BROKEN_S", "6"))
ORDER_S = 6


class Place(netns.Apart):
    """Four nodes, each with a network and a disk of its own that can be made slow."""

    def __init__(self, directory, library, **settings):
        super().__init__(directory, extra_environment=settings)
        self.library = library

    def environment(self, node):
        return super().environment(node) | {"LD_PRELOAD": str(self.library), "SLOW_SYNC": str(self.directory / f"slow{node}")}

    def slow(self, node, ms):
        (self.directory / f"slow{node}").write_text(str(ms))

    def voters(self):
        """The leader, and the two other nodes that vote."""
        status = status_of(self, self.well())
        voters = [member["id"] for member in status["members"] if member["role"] == "voter"]
        return status["leader"], [node for node in voters if node != status["leader"]]

    def well(self):
        return next(node for node in self.ids() if self.processes[node].poll() is None)

    def ready(self, node):
        return request(f"{self.url(node)}/readyz", timeout=2)[0] == 200


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    directory = tmp_path_factory.mktemp("half")
    settings = {"ERLMCP_CONNECTIONS_GLOBAL": str(LIMIT), "ERLMCP_QUOTA_LEASE_MS": str(LEASE_MS)}
    cluster = Place(directory, slow_disk.build(directory), **settings)
    with small_disks(cluster):
        try:
            cluster.lay()
            cluster.start()
            crowd = Crowd({node: (cluster.address(node), 8080) for node in cluster.ids()})
            crowd.start()
            crowd.want_all(CLIENTS)
            cluster.crowd = crowd
            yield cluster
            crowd.stop()
        finally:
            cluster.end()


@pytest.fixture(autouse=True)
def healthy(place):
    """Before each case the cluster is as it should be."""
    watch = Watch(place.crowd, namespace_of=place.namespace)
    is_well = lambda: all(place.ready(node) and status_of(place, node)["cluster"]["health"] == "ok" for node in place.ids())
    wait_for("all nodes are well, with their clients", lambda: watch.now() == CLIENTS * place.nodes and is_well(), 30, every=0.2)


def endure(place, what, lost=()):
    """Two leases during which no node loses a client, except those of `lost`. Returns the last status of a node that is well."""
    cut, began = place.crowd.cut, time.monotonic()
    nodes = [node for node in place.ids() if node not in lost]
    while time.monotonic() < began + BROKEN_S:
        for node in nodes:
            status, _, why = request(f"{place.url(node)}/readyz", timeout=2)
            assert status == 200 or why.startswith(b"not ready\n- "), f"node {node} is not ready and says only {why}"
        time.sleep(0.3)
    status = status_of(place, nodes[-1])
    print(f"\n{what}: {place.crowd.cut - cut} clients closed; health {status['cluster']['health']}, {status.get('problems')}")
    assert place.crowd.cut == cut, "a client was closed"
    return status


def orders(place, nodes, may_fail=False):
    """An order through each of these nodes: it works. If it `may_fail`, its refusal names the cause."""
    for node in nodes:
        began = time.monotonic()
        status, text = order(place, node, "quota", {"connections": LIMIT})
        assert time.monotonic() - began < ORDER_S, f"node {node} needed {time.monotonic() - began:.1f} s"
        assert status == 200 or may_fail and "Problems: node " in text, f"node {node}: {status} {text}"
        print(f"order through node {node}: {status} after {time.monotonic() - began:.1f} s")


@pytest.mark.parametrize("ms", [1_100, 3_000])
def test_two_slow_disks_close_no_client_and_write_no_more(place, ms):
    _, others = place.voters()
    before = status_of(place, others[0])["last_log"]
    for node in others:
        place.slow(node, ms)
    try:
        status = endure(place, f"{ms} ms for each write at two of three voters")
        assert status["last_log"] - before < 4 * BROKEN_S, "a slow disk got more to write than a fast one"
        # With 3 s for each write there are moments in which no majority has answered for a while.
        healths = ["degraded", "no quorum"] if ms == 3_000 else ["degraded"]
        assert status["cluster"]["health"] in healths and any("disk is slow" in line for line in status["problems"]), status
        # With 3 s for each write a change takes up to 6 s, and an order waits for 5 s.
        orders(place, others, may_fail=ms == 3_000)
    finally:
        for node in others:
            place.slow(node, 0)


def test_a_dead_voter_beside_a_slow_disk_closes_only_its_own_clients(place):
    _, (dead, slow) = place.voters()
    place.kill(dead)
    place.slow(slow, 1_100)
    try:
        wait_for("its clients have noticed", lambda: not any(node == dead for _, node in place.crowd.admitted()), 5)
        endure(place, "one voter dead, and 1.1 s for each write at another", lost=[dead])
        orders(place, [slow])
    finally:
        place.slow(slow, 0)
        place.launch(dead)


def test_a_leader_that_no_node_can_connect_to_hands_over(place):
    leader, others = place.voters()
    place.refuse(leader)
    try:
        status = endure(place, "the leader's peer port is blocked")
        assert status["leader"] != leader, "it still leads"
        wait_for("the link is named", lambda: f"cannot connect to node {leader} " in str(status_of(place, others[0]).get("problems")), 10)
        orders(place, others)
    finally:
        place.accept(leader)


def test_a_node_that_cannot_connect_to_the_leader_reaches_it_through_another(place):
    leader, others = place.voters()
    place.refuse(leader, only=others[0])
    try:
        status = endure(place, f"node {others[0]} cannot connect to the leader")
        assert status["leader"] == leader and status["term"] == status_of(place, leader)["term"]
        orders(place, others)
    finally:
        place.accept(leader)


def test_a_leader_with_a_full_disk_is_replaced_and_keeps_its_clients(place):
    leader, others = place.voters()
    fill(disk_of(place, leader))
    try:
        status = endure(place, "the leader's disk is full")
        assert status["leader"] != leader and f"node {leader}: disk full" in str(status["problems"]), status
        orders(place, others)
    finally:
        os.truncate(disk_of(place, leader) / "filler", 0)


def test_a_node_whose_store_is_damaged_joins_again_by_itself(place):
    _, (damaged, _) = place.voters()
    place.kill(damaged)
    file = disk_of(place, damaged) / "store" / "store" / "sled" / "db"
    content = bytearray(file.read_bytes())
    content[::97] = bytes(byte ^ 0x5A for byte in content[::97])
    file.write_bytes(content)
    began = time.monotonic()
    place.launch(damaged)
    wait_for("it serves again", lambda: place.ready(damaged), 15)
    assert "the data of this node is damaged" in place.log_text(damaged)
    print(f"\nready {time.monotonic() - began:.1f} s after its start with a damaged store")


def test_a_copy_of_a_data_directory_is_reported_by_both_sides(place, tmp_path):
    _, (node, _) = place.voters()
    copy = tmp_path / "data" / f"cluster{node}"
    # A copy that is made while the node writes can be damaged, and then joins as a new node.
    place.processes[node].send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, place.processes[node].pid, os.WSTOPPED)
    shutil.copytree(disk_of(place, node), copy, ignore=shutil.ignore_patterns("*.sock"))
    place.processes[node].send_signal(signal.SIGCONT)
    shutil.copy(place.directory / "data" / "cluster.secret", tmp_path / "data")
    moved = {
        "ERLMCP_DATA_DIR": str(tmp_path / "data"),
        "ERLMCP_PORT_BASE": "12000",
        "ERLMCP_HTTP_LISTEN": f"{place.address(node)}:8081",
        "ERLMCP_PEER_LISTEN": f"{netns.PEERS}.{node}:9201",
    }
    words = ["ip", "netns", "exec", place.namespace(node), str(netns.BINARY), "start", "--id", str(node)]
    log = open(tmp_path / "copy.log", "w")
    process = subprocess.Popen(words, env=place.environment(node) | moved, stdout=log, stderr=log)
    try:
        says = lambda of: "another process runs as this node" in str(status_of(place, of)["node"]["not_ready_because"])
        wait_for("the node says it", lambda: says(node), 15)
        assert "another process runs as this node" in place.log_text(node)
        assert "two processes run as the same node" in "".join(place.log_text(one) for one in place.ids()), "the leader said nothing"
    finally:
        process.terminate()
        process.wait(20)
        place.kill(node)
        place.launch(node)
