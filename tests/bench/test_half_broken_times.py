"""Seconds of an admin request while disks and links are half broken, and of a start with a damaged store."""

import pytest
import test_half_broken as tests
from test_half_broken import healthy, place  # noqa: F401

ORDER_S = 6


@pytest.mark.parametrize("ms", [1_100, 3_000])
def test_an_admin_request_with_two_slow_disks(place, ms, measured, expect):  # noqa: F811
    tests.test_two_slow_disks_close_no_client_and_write_no_more(place, ms, measured)
    expect.at_most("order_s", ORDER_S)


FAULTS = {
    "a dead voter": tests.test_a_dead_voter_beside_a_slow_disk_closes_only_its_own_clients,
    "a blocked leader": tests.test_a_leader_that_no_node_can_connect_to_hands_over,
    "a blocked link": tests.test_a_node_that_cannot_connect_to_the_leader_reaches_it_through_another,
    "a full disk": tests.test_a_leader_with_a_full_disk_is_replaced_and_keeps_its_clients,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_an_admin_request_with(place, fault, measured, expect):  # noqa: F811
    FAULTS[fault](place, measured)
    expect.at_most("order_s", ORDER_S)


def test_a_node_with_a_damaged_store_is_ready(place, measured, expect):  # noqa: F811
    tests.test_a_node_whose_store_is_damaged_joins_again_by_itself(place, measured)
    expect.at_most("ready_s", 15)
