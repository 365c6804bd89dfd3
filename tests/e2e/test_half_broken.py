"""Half-broken disks and links: nodes that are well keep their clients, admin requests work or say what is wrong, and the status names the cause.

Each case breaks something for two leases of 3 s while clients are connected to all nodes, and heals it.
`ERLMCP_HALF_BROKEN_S=60` breaks it for longer.
"""

import os
import shutil
import signal
import subprocess
import time

import netns
import pytest
import slow_disk
from crowd import Crowd, Watch
from node import TIMEOUT, request, wait_for
from test_faults import disk_of, order, small_disks, status_of
from test_start_failures import fill

LEASE_MS, LIMIT, CLIENTS = 3_000, 400, 80
BROKEN_S = float(os.environ.get("ERLMCP_HALF_BROKEN_S", "6"))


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
        status = wait_for("a leader", lambda: (seen := status_of(self, self.well()))["leader"] and seen)
        voters = [member["id"] for member in status["members"] if member["role"] == "voter"]
        return status["leader"], [node for node in voters if node != status["leader"]]

    def well(self):
        return next(node for node in self.ids() if self.processes[node].poll() is None)

    def ready(self, node):
        return request(f"{self.url(node)}/readyz")[0] == 200


@pytest.fixture(scope="module")
def place(root, tmp_path_factory):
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
    is_well = lambda: all(place.ready(node) and status_of(place, node)["health"] == "ok" for node in place.ids())
    wait_for("all nodes are well, with their clients", lambda: watch.now() == CLIENTS * place.nodes and is_well(), every=0.2)


def endure(place, until=None, lost=()):
    """No node loses a client, except those of `lost`: for two leases, and then `until` the status of a node is as expected."""
    cut, began = place.crowd.cut, time.monotonic()
    nodes = [node for node in place.ids() if node not in lost]
    while time.monotonic() < began + BROKEN_S:
        for node in nodes:
            status, _, why = request(f"{place.url(node)}/readyz")
            assert status == 200 or why.startswith(b"not ready\n- "), f"node {node} is not ready and says only {why}"
        time.sleep(0.3)
    if until:
        wait_for("the status names the fault", lambda: until(status_of(place, nodes[-1])))
    assert place.crowd.cut == cut, "a client was closed"


def orders(place, nodes, measured, may_fail=False):
    """An admin request through each of these nodes: it works. If it `may_fail`, its refusal names the cause."""
    for node in nodes:
        with measured.timed("order_s"):
            status, text = order(place, node, "quota", {"connections": LIMIT})
        assert status == 200 or may_fail and "Problems: node " in text, f"node {node}: {status} {text}"


@pytest.mark.parametrize("ms", [1_100, 3_000])
def test_two_slow_disks_close_no_client_and_write_no_more(place, ms, measured):
    _, others = place.voters()
    began, before = time.monotonic(), status_of(place, others[0])["last_log"]
    for node in others:
        place.slow(node, ms)
    try:
        # With 3 s for each write there are moments in which no majority has responded for a while.
        healths = ["degraded", "no quorum"] if ms == 3_000 else ["degraded"]
        endure(place, until=lambda status: status["health"] in healths and "disk is slow" in str(status["problems"]))
        written = status_of(place, 4)["last_log"] - before
        assert written < 4 * (time.monotonic() - began), "a slow disk got more to write than a fast one"
        # With 3 s for each write a change takes up to 6 s, and an admin request waits for 5 s.
        orders(place, others, measured, may_fail=ms == 3_000)
    finally:
        for node in others:
            place.slow(node, 0)


def test_a_dead_voter_beside_a_slow_disk_closes_only_its_own_clients(place, measured):
    _, (dead, slow) = place.voters()
    place.kill(dead)
    place.slow(slow, 1_100)
    try:
        wait_for("its clients have noticed", lambda: not any(node == dead for _, node in place.crowd.admitted()))
        endure(place, lost=[dead])
        orders(place, [slow], measured)
    finally:
        place.slow(slow, 0)
        place.launch(dead)


def test_a_leader_that_no_node_can_connect_to_hands_over(place, measured):
    leader, others = place.voters()
    place.refuse(leader)
    try:
        endure(place, until=lambda status: status["leader"] not in (leader, None))
        wait_for("the link is named", lambda: f"cannot connect to node {leader} " in str(status_of(place, others[0]).get("problems")))
        orders(place, others, measured)
    finally:
        place.accept(leader)


def test_a_node_that_cannot_connect_to_the_leader_reaches_it_through_another(place, measured):
    leader, others = place.voters()
    place.refuse(leader, only=others[0])
    try:
        endure(place)
        status = status_of(place, 4)
        assert status["leader"] == leader and status["term"] == status_of(place, leader)["term"]
        orders(place, others, measured)
    finally:
        place.accept(leader)


def test_a_leader_with_a_full_disk_is_replaced_and_keeps_its_clients(place, measured):
    leader, others = place.voters()
    fill(disk_of(place, leader))
    try:
        endure(place, until=lambda status: status["leader"] not in (leader, None) and f"node {leader}: disk full" in str(status["problems"]))
        orders(place, others, measured)
    finally:
        os.truncate(disk_of(place, leader) / "filler", 0)


def test_a_node_whose_store_is_damaged_joins_again_by_itself(place, measured):
    _, (damaged, _) = place.voters()
    place.kill(damaged)
    file = disk_of(place, damaged) / "store" / "store" / "sled" / "db"
    content = bytearray(file.read_bytes())
    content[::97] = bytes(byte ^ 0x5A for byte in content[::97])
    file.write_bytes(content)
    place.launch(damaged)
    with measured.timed("ready_s"):
        wait_for("it serves again", lambda: place.ready(damaged))
    assert "the data of this node is damaged" in place.log_text(damaged)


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
        wait_for("the node says it", lambda: says(node))
        wait_for("its log says it", lambda: "another process runs as this node" in place.log_text(node))
        wait_for("the leader says it", lambda: "two processes run as the same node" in "".join(map(place.log_text, place.ids())))
    finally:
        process.terminate()
        process.wait(TIMEOUT)
        place.kill(node)
        place.launch(node)
