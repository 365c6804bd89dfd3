"""A budget of 1,000 messages per second for four nodes, each with more clients than that: what the clients count.

Each phase takes 2 s; `ERLMCP_BUDGET_S=30` is the long form. How much of the budget the clients get is checked in tests/bench.
"""

import json
import os
import selectors
import socket
import threading
import time

import pytest

import netns
from crowd import REQUEST
from node import request, wait_for

SECONDS = float(os.environ.get("ERLMCP_BUDGET_S", "2"))
RATE, BURST = 1_000, 100
# A refused client waits for 100 ms, in which the whole burst comes back: few clients would leave some of it unused.
CLIENTS = 160


class Flood(threading.Thread):
    """Clients that send a call as soon as the one before is answered, and count the results."""

    def __init__(self, addresses):
        super().__init__(daemon=True)
        self.addresses, self.wanted, self.ends = addresses, set(), False
        # When each client sent its last call, and when each call that had a result was sent.
        self.sent, self.passed = {}, []

    def is_wanted(self, key):
        node, number = key
        return node in self.wanted and number < CLIENTS // len(self.wanted)

    def run(self):
        waiting, sockets = selectors.DefaultSelector(), {}
        while not self.ends:
            for node in self.addresses:
                for number in range(CLIENTS):
                    key = (node, number)
                    if self.is_wanted(key) and key not in sockets:
                        one = sockets[key] = socket.socket()
                        one.setblocking(False)
                        one.connect_ex(self.addresses[node])
                        waiting.register(one, selectors.EVENT_WRITE, key)
            end = time.monotonic() + 0.1
            while time.monotonic() < end:
                for ready, events in waiting.select(0.01):
                    self.step(waiting, sockets, ready.fileobj, ready.data, events)

    def step(self, waiting, sockets, one, key, events):
        try:
            if events & selectors.EVENT_READ:
                answer = one.recv(65_536)
                if not answer:
                    raise ConnectionResetError
                if answer.startswith(b"HTTP/1.1 200"):
                    self.passed.append(self.sent[key])
            if not self.is_wanted(key):
                raise ConnectionResetError
            self.sent[key] = time.monotonic()
            one.send(REQUEST)
            waiting.modify(one, selectors.EVENT_READ, key)
        except OSError:
            waiting.unregister(one)
            one.close()
            del sockets[key]

    def count(self):
        """Waits for a phase. Returns its seconds, its results, and how many of them belong to calls that were also sent in it."""
        before, began = len(self.passed), time.monotonic()
        time.sleep(SECONDS)
        wait_for("a result", lambda: self.passed and self.passed[-1] >= began)
        results = self.passed[before:]
        return time.monotonic() - began, len(results), sum(sent >= began for sent in results)


@pytest.mark.usefixtures("root")
def test_four_nodes_never_exceed_a_budget_of_messages_whatever_fails(tmp_path, measured):
    settings = {"ERLMCP_BUDGET_MESSAGES_PER_SECOND": str(RATE), "ERLMCP_QUOTA_LEASE_MS": "3000"}
    cluster = netns.Apart(tmp_path, extra_environment=settings)
    flood = Flood({node: (cluster.address(node), 8080) for node in cluster.ids()})

    def status(node):
        return json.loads(request(f"{cluster.url(node)}/cluster/status")[2])

    def counted(what):
        took, results, admitted = flood.count()
        measured[what] = results / took / RATE
        assert admitted <= RATE * took + BURST, f"{what}: {admitted} calls in {took:.2f} s"

    try:
        cluster.lay()
        cluster.start()
        flood.start()
        flood.wanted = set(cluster.ids())
        time.sleep(2)
        began, before = time.monotonic(), status(1)["last_log"]
        counted("clients at all nodes")
        commits = (status(1)["last_log"] - before) / (time.monotonic() - began)
        assert commits < 10, "log entries per second"

        flood.wanted = {2}
        time.sleep(3)
        counted("after 3 s at node 2 alone")

        flood.wanted = set(cluster.ids())
        time.sleep(2)
        leader = wait_for("a leader", lambda: status(1)["leader"])
        cluster.kill(leader)
        counted("right after the leader was killed")
        cluster.launch(leader)
        cluster.wait_ready(leader)
        time.sleep(2)
        counted("all nodes again")

        other = leader % 4 + 1
        cluster.cut_off(other)
        counted("right after a node was cut off")
        counted("while it is cut off")
        cluster.heal(other)
        counted("right after its link is back")
    finally:
        flood.ends = True
        cluster.end()
