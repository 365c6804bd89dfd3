"""Seconds for which calls through HAProxy can fail after a node is lost. A lost container does not refuse: HAProxy has to find out."""

import pytest
import test_docker as tests
from test_docker import callers, cluster  # noqa: F401

FAULTS = {
    "the leader is killed": tests.test_the_leader_killed_no_call_fails_once_the_proxy_has_noticed_and_it_comes_back,
    "two voters are killed": tests.test_two_of_three_voters_killed_only_their_calls_fail,
    "a node is cut off": tests.test_a_node_that_was_cut_off_rejoins_and_the_others_serve,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_calls_stop_failing_after(fault, cluster, callers, measured, expect):  # noqa: F811
    FAULTS[fault](cluster, callers, measured)
    expect.at_most("last_failure_s", 3)
