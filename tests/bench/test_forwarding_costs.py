"""What it costs if a client is connected to another node (the entry) than that of its session (the home)."""

import json
import statistics
import subprocess
import time
from pathlib import Path

import pytest
from node import RUN_TIMEOUT, wait_for
from test_forwarding import ENTRY, HOME, STREAMS, Sessions, marks, open_streams, write_config
from test_load import LOAD
from test_load_balancer import Nginx

PAIRS, AT_ONCE, ROUNDS = 5, 20, 250
NON_READERS, UNREAD_BYTES, TIMED_CALLS = 20, 2_000_000, 2_000


@pytest.fixture
def start(new_cluster, tmp_path):
    def started(**environment):
        cluster = new_cluster(nodes=2, config=write_config(tmp_path), extra_environment=environment)
        cluster.script("start")
        return cluster, [cluster.pid(node) for node in cluster.ids()]

    return started


def cpu_ns(pids):
    # The clock of a process, as clock_getcpuclockid(3) computes it.
    return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in pids)


def resident_kb(pids):
    return sum(int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) for pid in pids)


def call_at_once(clients, tool):
    calls = {client: client.call(tool, text="hello") for client in clients}
    for client, call in calls.items():
        client.send(call)
    for client, call in calls.items():
        assert "result" in client.response(call)


@pytest.mark.parametrize("tool", ["echo", "fake__echo"], ids=["own tool", "stdio upstream"])
def test_cpu_time_of_a_forwarded_call(tool, start, measured, expect):
    cluster, pids = start()

    def cpu_us_per_call(clients):
        before = cpu_ns(pids)
        for _ in range(ROUNDS):
            call_at_once(clients, tool)
        return (cpu_ns(pids) - before) / 1_000 / ROUNDS / AT_ONCE

    with Sessions(cluster.base) as sessions:
        both = [sessions.open(AT_ONCE, entry) for entry in (HOME, ENTRY)]
        pairs = [[cpu_us_per_call(clients) for clients in both] for _ in range(PAIRS)]
    at_home, forwarded = map(statistics.median, zip(*pairs))
    ratio = f"{forwarded:.0f} µs to {at_home:.0f} µs at the home"
    measured[ratio] = forwarded / at_home
    expect.at_most(ratio, 2.2)


class SessionsAt(Nginx):
    """Opens all sessions at the home, and sends their requests to `entry`."""

    def __init__(self, cluster, entry):
        super().__init__(cluster)
        self.entry = entry

    def configuration(self):
        to = lambda name, node: f"upstream {name} {{ server 127.0.0.1:{self.cluster.base + node - 1}; keepalive 256; keepalive_requests 1000000; }}"
        chosen = f'{to("home", HOME)} {to("entry", self.entry)} map $http_mcp_session_id $to {{ "" home; default entry; }}'
        return super().configuration().replace("\n    server {", f"\n{chosen} server {{ keepalive_requests 1000000;").replace("//erlmcp;", "//$to;")


def test_cpu_time_of_a_forwarded_call_under_full_load(start, measured, expect):
    cluster, pids = start()
    words = ["--json", "--closed", "--connections", "64", "--duration", "2", "--era", "2025-11-25", "--call", "fake__echo", "--arguments", '{"text":"x"}']
    words += [word for pid in pids for word in ("--pid", str(pid))]
    cpu_us = lambda nginx: json.loads(subprocess.check_output([LOAD, "run", nginx.url, *words], timeout=RUN_TIMEOUT))["server_cpu_us_per_request"]
    with SessionsAt(cluster, HOME).started() as home, SessionsAt(cluster, ENTRY).started() as entry:
        at_home, forwarded = map(statistics.median, zip(*((cpu_us(home), cpu_us(entry)) for _ in range(3))))
    ratio = f"{forwarded:.0f} µs to {at_home:.0f} µs at the home"
    measured[ratio] = forwarded / at_home
    expect.at_most(ratio, 2.2)


def test_memory_of_an_idle_forwarded_stream(start, measured, expect):
    # The allocator returns free memory at once.
    cluster, pids = start(_RJEM_MALLOC_CONF="dirty_decay_ms:0,tcache:false")
    with Sessions(cluster.base) as sessions:
        # The first streams open the connections between the nodes.
        open_streams(sessions.open(100))
        clients = sessions.open(STREAMS)
        before = resident_kb(pids)
        open_streams(clients)
        # A connection frees its buffers when it has been idle for some time.
        time.sleep(4)
        measured["KB on both nodes"] = (resident_kb(pids) - before) / STREAMS
    expect.at_most("KB on both nodes", 10)


def test_forwarded_calls_beside_clients_that_never_read(start, measured, expect):
    # With small socket buffers, the unread responses stay in the nodes.
    cluster, _ = start(ERLMCP_CONNECTIONS_SOCKET_BUFFER_BYTES="65536")

    def p99_ms(client):
        times = []
        for _ in range(TIMED_CALLS):
            began = time.perf_counter()
            call_at_once([client], "echo")
            times.append(1_000 * (time.perf_counter() - began))
        return statistics.quantiles(times, n=100)[98]

    pairs = []
    for pair in range(PAIRS):
        with Sessions(cluster.base) as sessions:
            client, *non_readers = sessions.open(1 + NON_READERS)
            alone = p99_ms(client)
            for other in non_readers:
                other.send(other.call("busy__big", bytes=UNREAD_BYTES, by=pair + 1))
            wait_for("the responses are sent", lambda: marks(cluster, f"end {pair + 1}") == NON_READERS)
            wait_for("the responses begin", lambda: all(other.has_output() for other in non_readers))
            pairs.append((alone, p99_ms(client)))
    alone, beside = map(statistics.median, zip(*pairs))
    ratio = f"p99 of {beside:.2f} ms to {alone:.2f} ms without them"
    measured[ratio] = beside / alone
    expect.at_most(ratio, 2)
