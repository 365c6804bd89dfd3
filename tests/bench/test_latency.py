"""Latency of clients and operators while another client attacks or floods the node, and of the load generator itself."""

import hostile
import pytest
import test_hostile
import test_load
import test_operator_socket
import test_rates
from test_hostile import before, place  # noqa: F401
from test_load import floor  # noqa: F401
from test_operator_socket import full  # noqa: F401
from test_rates import limited  # noqa: F401

# The attacker, the upstreams and the node share the CPUs: below this, a ratio says more of the scheduler than of the node.
P99_MS_MIN = 25


def test_a_client_beside_a_flood(limited, measured, expect):  # noqa: F811
    test_rates.test_a_client_that_floods_is_limited_and_another_is_never_refused(limited, measured)
    alone = measured["alone: p99_ms"]
    expect.at_most("beside: p99_ms", max(1.2 * alone, alone + 2))
    expect.at_most("readyz_s", 0.1)


def test_an_operator_at_a_full_node(full, measured, monkeypatch, expect):  # noqa: F811
    test_operator_socket.test_probes_and_commands_are_answered_at_a_full_node_with_a_crowd_at_its_door(full, measured, monkeypatch)
    expect.at_most("/readyz: p99_s", 0.2)
    expect.at_most("status: p99_s", 0.2)


def test_the_load_generator_beside_a_pause(floor, measured, expect):  # noqa: F811
    test_load.test_a_server_that_pauses_for_a_second_is_seen_by_every_request_that_was_due(floor, measured)
    expect.at_most("p50_ms", 100)


@pytest.mark.parametrize("attack", [attack.__name__ for attack in hostile.ATTACKS])
def test_a_client_beside_an_attack(attack, place, before, measured, expect):  # noqa: F811
    rate = test_hostile.rate_of(attack)
    baseline = test_hostile.endure(["harmless"], place, before, rate)
    measured["p99_ms"] = test_hostile.endure([attack], place, before, rate)
    expect.at_most("p99_ms", max(P99_MS_MIN, 2 * baseline))
