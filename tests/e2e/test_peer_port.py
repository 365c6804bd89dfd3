"""The peer port with real nodes: crowds of silent connections, strangers, and clocks that differ."""

import json
import resource
import selectors
import socket
import ssl
import subprocess
import threading
import time
from email.utils import parsedate_to_datetime

import pytest
from node import TIMEOUT, need, request, wait_for

# More than a node keeps connections of peers.
CROWD = 4300

# A library that shifts the wall clock of a process by OFF_S seconds.
WRONG_CLOCK = r"""
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += OFF_S;
    return failed;
}
"""


class Crowd(threading.Thread):
    """Opens connections to a port, `CROWD` at first, and goes on with newcomers for those that are closed."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.port, self.opened, self.stopped = port, 0, threading.Event()

    def run(self):
        selector = selectors.DefaultSelector()
        while not self.stopped.is_set():
            if len(selector.get_map()) < CROWD:
                try:
                    stranger = socket.create_connection(("127.0.0.1", self.port), timeout=1)
                except OSError:
                    time.sleep(0.01)
                    continue
                selector.register(stranger, selectors.EVENT_READ)
                self.opened += 1
            if self.opened > CROWD:
                time.sleep(0.002)
            for key, _ in selector.select(0) if self.opened % 64 == 0 else []:
                selector.unregister(key.fileobj)
                key.fileobj.close()
        for key in list(selector.get_map().values()):
            key.fileobj.close()


def test_a_crowd_of_silent_connections_on_every_peer_port_does_not_prevent_an_election(new_cluster, measured):
    need(resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 4 * CROWD + 500, "too few open files: this needs ulimit -Hn 18000")
    cluster = new_cluster()
    cluster.script("start")
    crowds = [Crowd(cluster.base + 1121 + node - 1) for node in cluster.ids()]
    for crowd in crowds:
        crowd.start()
    try:
        wait_for("a crowd at every port", lambda: all(crowd.opened > CROWD for crowd in crowds))
        leader = wait_for("a leader", cluster.leader)
        others = [node for node in cluster.ids() if node != leader]
        cluster.kill(leader)
        with measured.timed("elected_s"):
            cluster.wait_another_leads(than=leader, among=others)
        done = cluster.cli("drain", "--id", str(others[0]), "--url", cluster.url(others[0]))
        assert done.returncode == 0, done.stderr
        turned_away = {node: cluster.status(node)["peer_port"] for node in others}
    finally:
        for crowd in crowds:
            crowd.stopped.set()
        for crowd in crowds:
            crowd.join(TIMEOUT)
    assert all(counts["unauthenticated"] > CROWD / 2 for counts in turned_away.values()), turned_away
    stranger = request(f"http://127.0.0.1:{cluster.base + 1121 + others[0] - 1}/peer/v2/hello", b"", method="POST")
    assert stranger[0] == 400, stranger
    wait_for("it is counted", lambda: cluster.status(others[0])["peer_port"]["unproven"] > 0)


def test_each_kind_of_stranger_gets_one_log_line_with_its_cause(new_node, tmp_path):
    founder = new_node(directory=tmp_path)
    founder.init()
    founder.start().wait_ready()
    port = founder.base + 1121
    cluster_id = (tmp_path / "data" / "cluster.secret").read_text()[:16]
    for attempt in range(2):
        for their_id, cause in [(cluster_id, "secret differs"), ("f" * 16, f"to cluster {cluster_id}")]:
            directory = tmp_path / f"{their_id}-{attempt}"
            directory.mkdir()
            secret = directory / "wrong.secret"
            secret.write_text(f"{their_id}:{'0' * 64}")
            secret.chmod(0o600)
            settings = {"ERLMCP_CLUSTER_SECRET_FILE": str(secret)}
            joiner = new_node(directory=directory, node=2, extra_environment=settings)
            joiner.init("--join", f"127.0.0.1:{port}")
            assert joiner.start().process.wait(TIMEOUT) == 1
            assert cause in joiner.log_text().splitlines()[-1]
        status, _, body = request(f"http://127.0.0.1:{port}/")
        assert status == 400 and b"accepts only TLS" in body
        with socket.create_connection(("127.0.0.1", port), TIMEOUT) as plain, pytest.raises(ssl.SSLError):
            ssl.create_default_context().wrap_socket(plain, server_hostname="localhost")

    def refused():
        return json.loads(request(f"{founder.url}/cluster/status")[2])["peer_port"]["unproven"]

    wait_for("all are counted", lambda: refused() >= 8)
    founder.stop()
    lines = [line for line in founder.log_text().splitlines() if "connection to the peer port" in line]
    causes = ["different cluster secret", f"another cluster ({'f' * 16})", "plain HTTP", "not a node"]
    assert len(lines) == 4 and all(cause in line for cause, line in zip(causes, lines)), lines


@pytest.mark.parametrize("off_s", [3600, -3600])
def test_a_node_whose_clock_is_an_hour_off_joins(new_node, tmp_path, off_s):
    library = tmp_path / "wrong_clock.so"
    words = ["cc", "-shared", "-fPIC", f"-DOFF_S={off_s}", "-x", "c", "-", "-o", str(library)]
    subprocess.run(words, input=WRONG_CLOCK, text=True, check=True)
    founder = new_node(directory=tmp_path)
    founder.init()
    founder.start().wait_ready()
    settings = {"LD_PRELOAD": str(library)}
    joiner = new_node(directory=tmp_path, node=2, extra_environment=settings)
    joiner.init("--join", f"127.0.0.1:{founder.base + 1121}")
    joiner.start().wait_ready()
    date = parsedate_to_datetime(request(f"{joiner.url}/readyz")[1]["Date"])
    assert abs(date.timestamp() - time.time() - off_s) < 600, "the clock of the node is not shifted"
    status = json.loads(request(f"{founder.url}/cluster/status")[2])
    assert [member["id"] for member in status["members"]] == [1, 2]
