"""Latency and recovery times of the stress suite."""

import test_performance
import test_reliability
from stress import cluster, row, whole  # noqa: F401


def test_latency_at_a_steady_rate(whole, row, measured, expect):  # noqa: F811
    test_performance.test_each_request_is_answered_at_a_steady_rate(whole, row, measured)
    expect.at_most("p50_ms", 5)
    expect.at_most("p99_ms", 100)


def test_a_dead_node_is_noticed(whole, row, measured, expect):  # noqa: F811
    test_reliability.test_a_dead_node_is_noticed_by_all_others(whole, row, measured)
    expect.at_most("noticed_s", 5)


def test_clients_of_a_dead_leader_are_back(whole, row, measured, expect):  # noqa: F811
    test_reliability.test_clients_of_a_dead_leader_come_back(whole, row, measured)
    expect.at_most("elected_s", 5)
    expect.at_most("back_s", 10)
