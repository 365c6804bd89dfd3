"""A budget of 1,000 messages a second for four nodes, each with more clients than that: what the clients count.

Each phase takes 2 s, too short for exact bars on a busy machine; `ERLMCP_BUDGET_S=30` is the long form, which has them.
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
from node import request

pytestmark = pytest.mark.alone

SECONDS = float(os.environ.get("ERLMCP_BUDGET_S", "2"))
RATE, BURST = 1_000, 100
# Parts of the budget that clients get at all nodes, and at one node alone.
AT_ALL, AT_ONE = (0.97, 0.9) if SECONDS >= 10 else (0.95, 0.8)
# A refused client waits for 100 ms, in which the whole burst comes back: few clients would leave some of it unused.
CLIENTS = 160
# Clients that have not run for this long were stopped by the machine.
STALL_S = 0.05


class Flood(threading.Thread):
    """Clients that send a call as soon as the one before is answered, and count the results by node."""

    def __init__(self, addresses):
        super().__init__(daemon=True)
        self.addresses, self.wanted, self.ends = addresses, set(), False
        self.passed = dict.fromkeys(addresses, 0)
        self.stalled_s = 0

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
            while (began := time.monotonic()) < end:
                for ready, events in waiting.select(0.01):
                    self.step(waiting, sockets, ready.fileobj, ready.data, events)
                if (took := time.monotonic() - began) >= STALL_S:
                    self.stalled_s += took

    def step(self, waiting, sockets, one, key, events):
        try:
            if events & selectors.EVENT_READ:
                answer = one.recv(65_536)
                if not answer:
                    raise ConnectionResetError
                self.passed[key[0]] += answer.startswith(b"HTTP/1.1 200")
            if not self.is_wanted(key):
                raise ConnectionResetError
            one.send(REQUEST)
            waiting.modify(one, selectors.EVENT_READ, key)
        except OSError:
            waiting.unregister(one)
            one.close()
            del sockets[key]

    def count(self, seconds):
        """Waits so long. Returns the results by node, the seconds that really passed, and those in which the clients were stopped."""
        before, stalled_before, began = dict(self.passed), self.stalled_s, time.monotonic()
        time.sleep(seconds)
        by_node = {node: passed - before[node] for node, passed in self.passed.items()}
        return by_node, time.monotonic() - began, self.stalled_s - stalled_before


@pytest.mark.skipif(not netns.can_run(), reason="network namespaces need root and iproute2")
def test_four_nodes_share_a_budget_of_messages_whatever_fails(tmp_path):
    settings = {"ERLMCP_BUDGET_MESSAGES_PER_SECOND": str(RATE), "ERLMCP_QUOTA_LEASE_MS": "3000"}
    cluster = netns.Apart(tmp_path, extra_environment=settings)
    flood = Flood({node: (cluster.address(node), 8080) for node in cluster.ids()})

    def status(node):
        return json.loads(request(f"{cluster.url(node)}/cluster/status")[2])

    def counted(what, least, seconds=SECONDS):
        by_node, took, stalled = flood.count(seconds)
        passed = sum(by_node.values())
        # Clients that send nothing cannot use the budget. At most a quarter of the time is excused.
        ran = took - min(stalled, took / 4)
        print(f"{what}: {passed / took:.0f} a second, by node {by_node}; clients ran {ran:.2f} s of {took:.2f}")
        assert least * RATE * ran <= passed <= RATE * took + BURST, what

    try:
        cluster.lay()
        cluster.start()
        flood.start()
        print()
        flood.wanted = set(cluster.ids())
        time.sleep(2)
        before = status(1)["last_log"]
        counted("clients at all nodes", AT_ALL)
        commits = (status(1)["last_log"] - before) / SECONDS
        print(f"{commits:.1f} entries of the log a second")
        assert commits < 10

        flood.wanted = {2}
        time.sleep(3)
        counted("after 3 s at node 2 alone", AT_ONE)

        flood.wanted = set(cluster.ids())
        time.sleep(2)
        leader = status(1)["leader"]
        cluster.kill(leader)
        counted("right after the leader was killed", 0.7)
        cluster.launch(leader)
        cluster.wait_ready(leader)
        time.sleep(2)
        counted("all nodes again", AT_ALL)

        other = leader % 4 + 1
        cluster.cut_off(other)
        counted("right after a node was cut off", 0.9)
        counted("while it is cut off", 0.9)
        cluster.heal(other)
        counted("right after its link is back", 0.9)
    finally:
        flood.ends = True
        cluster.end()
