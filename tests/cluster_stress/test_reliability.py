"""Nodes die and stop while clients are connected."""

import os
import signal
import time

from node import wait_for
from stress import FULL


def test_a_dead_node_is_noticed_within_five_seconds(whole, row):
    dead, *others = reversed(whole.ids())
    whole.kill(dead)
    began = time.monotonic()
    for node in others:
        missing = lambda node=node: whole.status(node)["cluster"]["missing_nodes"] == [dead]
        wait_for(f"node {node} shows node {dead} as gone", missing, 5)
    took = time.monotonic() - began
    whole.script("start")
    row(len(others), len(others), "", f"all other nodes show it as gone after {took:.1f} s")


def test_clients_of_a_dead_leader_are_back_within_ten_seconds(whole, row):
    size, why = whole.size(10_000, 800)
    load = whole.load("hold", size, "--interval", 5, "--duration", 12 if FULL else 7, "--reconnect", "--expect", "faults=0")
    wait_for("all clients are connected", lambda: whole.connected() >= size, 30, every=0.1)
    leader = wait_for("a leader", whole.leader)
    whole.kill(leader)
    killed = time.monotonic()
    whole.wait_another_leads(than=leader, among=[node for node in whole.ids() if node != leader], seconds=5)
    elected = time.monotonic() - killed
    whole.script("start")
    report = load.report()
    # There is no number if they are back within a second.
    back_s = report.get("restored_after_s", 0)
    assert report["open"] == size and back_s <= 10, report
    assert sum(report["lost"].values()) >= size // whole.nodes * 0.9, "its clients were connected to it"
    row(10_000, size, why, f"another leader after {elected:.2f} s, all clients after {back_s} s")


def test_a_node_stops_without_a_failed_request(whole, row):
    size, why = whole.size(10_000, 800)
    load = whole.load("hold", size, "--interval", 1, "--duration", 4, "--reconnect", "--expect", "faults=0")
    wait_for("all clients are connected", lambda: whole.connected() >= size, 30, every=0.1)
    stopping = whole.pid(2)
    os.kill(stopping, signal.SIGTERM)
    report = load.report()
    # It sends its clients away at the pace of a drain.
    wait_for("the node has ended", lambda: not os.path.exists(f"/proc/{stopping}"))
    whole.script("start")
    assert report["open"] == size, report
    row(10_000, size, why, f"{report['requests']} requests answered, none failed")
