"""How fast the connection limit is fully used again (docs/internals/quota.md), and how much of a budget the clients get."""

import pytest
import test_budget
import test_cluster_budget
import test_limit
from test_limit import GRACE_S, LEASE_MS, limited  # noqa: F401

# An election, in which nothing is granted.
ELECTION_S = 3
# Refused clients come back after one to four seconds.
CLIENTS_S = 5
SECONDS = {
    "four nodes, 2,000 clients": CLIENTS_S,
    "/readyz at the limit": 0.1,
    "quota set at the limit": 0.1,
    "leader transferred": ELECTION_S,
    "two leader changes": CLIENTS_S,
    "two nodes killed and started again": ELECTION_S + CLIENTS_S,
    "one node stopped for longer than its lease": GRACE_S - LEASE_MS / 1000 + ELECTION_S + CLIENTS_S,
    "the stopped node goes on": GRACE_S + CLIENTS_S,
    "all demand on one node": 2 * CLIENTS_S,
    "the lowered limit": 2 * CLIENTS_S,
    "the raised limit, one node away": GRACE_S + ELECTION_S + 2 * CLIENTS_S,
    "four nodes in namespaces, 2,000 clients": 2 * CLIENTS_S,
    "healed, without clients there": GRACE_S + ELECTION_S + CLIENTS_S,
    "clients closed": LEASE_MS / 1000 + 1,
    "one node cut off": GRACE_S + ELECTION_S + CLIENTS_S,
    "the healed node is ready": GRACE_S + ELECTION_S + CLIENTS_S,
    "healed": 2 * CLIENTS_S,
}


def in_time(measured, expect):
    for what in measured:
        expect.at_most(what, SECONDS[what])


def test_the_limit_while_nodes_fail(limited, measured, expect):  # noqa: F811
    test_limit.test_the_limit_is_kept_and_used_whatever_happens_to_nodes(limited, measured)
    in_time(measured, expect)


def test_the_limit_while_it_changes(limited, measured, expect):  # noqa: F811
    test_limit.test_the_limit_is_lowered_and_raised_at_run_time(limited, measured)
    in_time(measured, expect)


@pytest.mark.parametrize("guaranteed", [0, 100])
def test_the_limit_while_a_node_is_cut_off(root, tmp_path, guaranteed, measured, expect):
    test_limit.test_a_node_that_is_cut_off_serves_what_it_keeps_and_the_others_the_rest(tmp_path, guaranteed, measured)
    in_time(measured, expect)


def test_the_budget_of_an_upstream(new_cluster, tmp_path, measured, expect):
    test_budget.test_all_nodes_together_stay_within_a_budget_also_after_a_restart(new_cluster, tmp_path, measured)
    expect.at_least("used", 0.7)
    expect.at_least("used after a restart", 0.7)
    expect.at_least("used by one node", 0.85)


def test_the_budget_of_the_cluster(root, tmp_path, measured, expect):
    test_cluster_budget.test_four_nodes_never_exceed_a_budget_of_messages_whatever_fails(tmp_path, measured)
    # Short phases are less exact.
    at_all, at_one = (0.97, 0.9) if test_cluster_budget.SECONDS >= 10 else (0.95, 0.8)
    expect.at_least("clients at all nodes", at_all)
    expect.at_least("after 3 s at node 2 alone", at_one)
    expect.at_least("right after the leader was killed", 0.7)
    expect.at_least("all nodes again", at_all)
    for what in ("right after a node was cut off", "while it is cut off", "right after its link is back"):
        expect.at_least(what, 0.9)
