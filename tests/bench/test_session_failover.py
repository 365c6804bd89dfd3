"""What it costs that sessions survive their node: the pause after a kill, and the memory, CPU time and commits of idle sessions.

`ERLMCP_BASELINE_BIN` names an older node, to whose memory and CPU time the bounds are relative.
"""

import contextlib
import os
import statistics
import time
from pathlib import Path

import pytest
from raw_clients import connect
from test_failover import Site, clients_of, freeze_the_home, kill_between_calls, wait_copied
from test_forwarding import metric
from test_forwarding_costs import cpu_ns, resident_kb

KILLS = int(os.environ.get("ERLMCP_SESSION_KILLS", "50"))
SESSIONS = int(os.environ.get("ERLMCP_IDLE_SESSIONS", "50000"))
IDLE_S = float(os.environ.get("ERLMCP_IDLE_S", "30"))
BASELINE = os.environ.get("ERLMCP_BASELINE_BIN")
FROZEN_S, HOME, WARM_UP = 30, 1, 500


@pytest.fixture
def site(tmp_path):
    with Site.started(tmp_path, {}) as started:
        yield started


def test_the_pause_after_the_home_is_killed(site, measured, expect):
    with clients_of(site) as clients:
        rounds = kill_between_calls(site, clients, KILLS)
    for name, did_lead in (("the leader", True), ("another node", False)):
        pauses = sorted(pause for led, pause in rounds if led == did_lead)
        print(f"\npauses in seconds if the home is {name}:", *(f"{pause:.2f}" for pause in pauses))
        longest = f"longest of {len(pauses)} pauses if it is {name} (shortest {pauses[0]:.2f} s, median {statistics.median(pauses):.2f} s)"
        measured[longest] = pauses[-1]
        expect.at_most(longest, 5)


def test_changes_hold_when_a_home_returns_after_half_a_minute(site):
    with clients_of(site):
        freeze_the_home(site, FROZEN_S)


def start(new_cluster, directory, **environment):
    """A cluster in `directory`, and its processes. Their allocator returns free memory at once."""
    directory.mkdir()
    places = {"ERLMCP_DATA_DIR": str(directory / "data"), "ERLMCP_LOG_DIR": str(directory / "logs")}
    cluster = new_cluster(extra_environment={"_RJEM_MALLOC_CONF": "dirty_decay_ms:0,tcache:false"} | places | environment)
    cluster.script("start")
    open_sessions(cluster, WARM_UP)
    return cluster, [cluster.pid(node) for node in cluster.ids()]


def open_sessions(cluster, count):
    with contextlib.closing(connect("http-legacy", cluster.base + HOME - 1)) as client:
        for _ in range(count):
            client.session = {}
            client.begin()
    wait_copied(cluster)


def bytes_per_session(cluster, pids):
    """Opens the sessions. Returns the growth of their home, and that of all other nodes together."""
    before = [resident_kb([pid]) for pid in pids]
    open_sessions(cluster, SESSIONS)
    assert metric(cluster.url(HOME), "sessions_open") == WARM_UP + SESSIONS
    home, *others = ((resident_kb([pid]) - earlier) * 1024 / SESSIONS for pid, earlier in zip(pids, before))
    return home, sum(others)


def idle(cluster, pids):
    """(percent of a core for all nodes together, commits per minute) while no client does anything."""
    commits, cpu = metric(cluster.url(HOME), "raft_committed"), cpu_ns(pids)
    time.sleep(IDLE_S)
    return (cpu_ns(pids) - cpu) / 1e7 / IDLE_S, (metric(cluster.url(HOME), "raft_committed") - commits) * 60 / IDLE_S


def test_idle_sessions(new_cluster, tmp_path, measured, expect):
    def at_most(what, value, bound):
        measured[what] = value
        expect.at_most(what, bound)

    def measure(name, **environment):
        cluster, pids = start(new_cluster, tmp_path / name, **environment)
        without, grown, with_them = idle(cluster, pids), bytes_per_session(cluster, pids), idle(cluster, pids)
        cluster.script("stop")
        print(f"\n{name}: {grown[0]:.0f} B for a session at its home, {grown[1]:.0f} B at the others; {without[0]:.2f} % of a core, {with_them[0]:.2f} % with sessions")
        return *grown, with_them[0] - without[0], without[1], with_them[1]

    home_bytes, other_bytes, more_cpu, *_ = measure("baseline", ERLMCP_BIN=str(Path(BASELINE).resolve())) if BASELINE else (float("inf"), 0, 0)
    at_home, at_others, cpu, commits_without, commits_with = measure("measured")
    # Two runs of one program differ by 2 %.
    at_most("bytes for a session at its home", at_home, 1.02 * home_bytes)
    # Young nodes also grow without sessions. A copy would need more than this for its id alone.
    at_most("bytes for a session at the other nodes", at_others, other_bytes + 48)
    at_most("more percent of a core than without them", cpu, max(more_cpu, 0) + 1)
    # Each node renews its leases, and one more renewal of each may fall into the time.
    at_most(f"commits per minute ({commits_without:.0f} without them)", commits_with, commits_without + 4 * 60 / IDLE_S)
