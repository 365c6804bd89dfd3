"""The connection limit in theory: every state of the protocol, and random runs of simulated clusters.

The full forms: `cargo run -p erlmcp-model -- --nodes 2`, `cargo run -p erlmcp-sim -- --seeds 0..10000`.
"""

import subprocess

import pytest

from node import program


def run(name, *words):
    done = subprocess.run([program(name), *words], capture_output=True, text=True)
    print(done.stdout, done.stderr)
    return done.returncode


def test_no_state_of_one_node_breaks_the_limit_whatever_goes_wrong():
    assert run("quota-model", "--minutes", "60") == 0


def test_simulated_clusters_keep_the_limit_and_use_it():
    assert run("quota-sim", "--seeds", "0..200") == 0, "a violation, or a situation that was never reached"
    assert run("quota-sim", "--seeds", "0..40", "--twice") == 0, "one seed gives two traces"
    assert run("quota-sim", "--use") == 0


@pytest.mark.parametrize("broken", [["--drift-ppm", "40000"], ["--local-renewals"]])
def test_the_simulation_finds_clocks_that_drift_too_much_and_leaders_that_renew_their_own_share(broken):
    assert run("quota-sim", "--seeds", "0..200", "--invariants-only", *broken) == 1, "it finds nothing"
