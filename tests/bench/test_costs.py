"""What telemetry and metrics cost a node, and what single functions cost (tests/bench/micro).

`ERLMCP_PAIRS=5` and `ERLMCP_IDLE_S=60` switch on the two measurements that take minutes; `run.sh --full` sets both.
"""

import json
import multiprocessing
import os
import statistics
import subprocess
import time

import pytest
import test_collector
from node import BINARY, need, request, wait_for
from otlp import Collector
from test_collector import Calls, started

PAIRS = int(os.environ.get("ERLMCP_PAIRS", "0"))
IDLE_S = int(os.environ.get("ERLMCP_IDLE_S", "0"))
MEASURED_S = 5


def test_single_functions():
    micro = BINARY.parent / "micro-bench"
    need(micro.exists(), f"{micro} is missing; tests/bench/run.sh builds it if ERLMCP_BIN is empty")
    assert subprocess.run([micro]).returncode == 0


def test_a_node_stops_while_its_collector_hangs(new_node, tmp_path, measured, expect):
    test_collector.test_a_collector_that_fails_and_recovers_is_logged_twice_and_takes_little_memory("hangs", new_node, tmp_path, measured)
    expect.at_most("stopped_s", 3)


def serve_apart(pipe):
    collector = Collector()
    pipe.send(collector.url)
    collector.behaviour = pipe.recv()
    pipe.recv()


@pytest.fixture
def apart():
    """A collector in a process of its own, which takes no time of the clients: its URL, and a way to break it."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=serve_apart, args=(theirs,), daemon=True)
    process.start()
    yield ours.recv(), lambda fault: process.kill() if fault == "is away" else ours.send(fault)
    process.kill()
    process.join()


@pytest.mark.skipif(not PAIRS, reason="takes minutes: run.sh --full, or ERLMCP_PAIRS=5")
@pytest.mark.parametrize("fault", ["takes", "hangs", "refuses", "is away"])
def test_calls_with_a_collector_that(fault, apart, new_node, tmp_path, measured, expect):
    url, become = apart
    plain = started(new_node, tmp_path / "plain", {"OTEL_SDK_DISABLED": "true"})
    traced = started(new_node, tmp_path / "traced", {"OTEL_EXPORTER_OTLP_ENDPOINT": url})
    wait_for("the collector is found", lambda: "sending traces" in traced.log_text())
    both = [Calls(plain), Calls(traced)]
    rate = len(both[0].run(2)) / 2 / 2
    become(fault)
    ratios = []
    for pair in range(PAIRS):
        order = both if pair % 2 else both[::-1]
        p99 = {calls: statistics.quantiles(calls.run(MEASURED_S, rate), n=100)[98] for calls in order}
        ratios.append(p99[both[1]] / p99[both[0]])
    measured["p99 against no telemetry"] = statistics.median(ratios)
    expect.at_most("p99 against no telemetry", 1.1)


@pytest.mark.skipif(not IDLE_S, reason="takes minutes: run.sh --full, or ERLMCP_IDLE_S=60")
def test_the_exchange_of_metrics_at_an_idle_node(new_cluster, tmp_path, measured, expect):
    def used(interval_ms):
        cluster = new_cluster(extra_environment={"ERLMCP_MONITOR_SYNC_INTERVAL_MS": str(interval_ms)})
        cluster.directory = tmp_path / str(interval_ms)
        cluster.directory.mkdir()
        cluster.script("start")
        time.sleep(5)
        cpu_s = lambda: sum(json.loads(request(f"{cluster.url(node)}/cluster/members")[2])["nodes"][node - 1]["process_cpu_seconds"] for node in cluster.ids())
        before = cpu_s()
        time.sleep(IDLE_S)
        per_node = (cpu_s() - before) / 4 / IDLE_S
        cluster.script("stop")
        return per_node

    measured["percent of a CPU"] = 100 * (used(1_000) - used(60_000))
    expect.at_most("percent of a CPU", 0.2)
