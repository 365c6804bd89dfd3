"""Thousands of silent connections to every peer port: the cluster elects a leader and writes as usual."""

import resource
import selectors
import socket
import threading
import time

from node import TIMEOUT, need, request, wait_for

# More than a node keeps connections of peers.
CROWD = 4300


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
    assert stranger[0] == 401, stranger
    wait_for("it is counted", lambda: cluster.status(others[0])["peer_port"]["unproven"] > 0)
