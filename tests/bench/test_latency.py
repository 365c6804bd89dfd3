"""Latency of clients and operators while another client attacks or floods the node, and of the load generator itself."""

import hostile
import pytest
import test_hostile
import test_load
import test_operator_socket
import test_rates
from test_hostile import place  # noqa: F401
from test_load import floor  # noqa: F401
from test_operator_socket import full  # noqa: F401
from test_rates import limited  # noqa: F401

# Long enough for about 400 requests of the honest clients.
HARMLESS_S = 5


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


@pytest.mark.parametrize(("names", "ways"), test_hostile.runs([name] for name in hostile.ATTACKS if name != "harmless"))
def test_a_client_beside_an_attack(names, ways, place, measured, expect):  # noqa: F811
    """The harmless load has the ways and the rate of the attack, at the same node just before it."""
    attack, rate = hostile.ATTACKS[names[0]], test_hostile.rate_of(names[0])
    harmless = place.endure(["harmless"], ways or attack.ways, rate, turns=int(HARMLESS_S * rate))
    beside = place.endure(names, ways, rate)
    ratio = f"p99 of {beside:.1f} ms to {harmless:.1f} ms beside harmless load"
    measured[ratio] = beside / harmless
    expect.at_most(ratio, 2)
