"""Nodes die and stop while clients are connected."""

import os
import signal

from node import is_zombie, wait_for


def test_a_dead_node_is_noticed_by_all_others(whole, row, measured):
    dead, *others = reversed(whole.ids())
    whole.kill(dead)
    with measured.timed("noticed_s"):
        for node in others:
            missing = lambda node=node: whole.status(node)["cluster"]["missing_nodes"] == [dead]
            wait_for(f"node {node} shows node {dead} as unreachable", missing)
    whole.script("start")
    row(len(others), len(others), "", f"all other nodes show it as unreachable after {measured['noticed_s']:.1f} s")


def held(whole, size, interval):
    """Load that runs until it is stopped, once all its clients are connected."""
    load = whole.load("hold", size, "--interval", interval, "--duration", 3600, "--reconnect", "--expect", "errors=0")
    load.wait_until_open(size)
    return load


def test_clients_of_a_dead_leader_come_back(whole, row, measured):
    size, why = whole.size(10_000, 800)
    load = held(whole, size, interval=5)
    leader = wait_for("a leader", whole.leader)
    whole.kill(leader)
    with measured.timed("elected_s"):
        whole.wait_another_leads(than=leader, among=[node for node in whole.ids() if node != leader])
    whole.script("start")
    report = load.stop_when_back(size)
    # There is no number if they are back within a second.
    measured["back_s"] = report.get("restored_after_s", 0)
    assert sum(report["lost"].values()) >= size // whole.nodes * 0.9, "its clients were connected to it"
    row(10_000, size, why, f"another leader after {measured['elected_s']:.2f} s, all clients after {measured['back_s']} s")


def test_a_node_stops_without_a_failed_request(whole, row):
    size, why = whole.size(10_000, 800)
    load = held(whole, size, interval=1)
    stopping = whole.pid(2)
    os.kill(stopping, signal.SIGTERM)
    # It sends its clients away at the pace of a drain.
    wait_for("the node has ended", lambda: is_zombie(stopping))
    report = load.stop_when_back(size)
    whole.script("start")
    row(10_000, size, why, f"{report['requests']} requests answered, none failed")
