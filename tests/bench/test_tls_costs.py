"""What TLS costs a node: for a call, for an idle connection, and for a new connection."""

import json
import statistics
import subprocess

import pytest
from node import RUN_TIMEOUT
from test_load import LOAD, serving
from test_tls import started, with_tls

PAIRS, MEASURED_S = 3, 2
IDLE, NEW = 5_000, 2_000


@pytest.fixture
def secured(new_node):
    return with_tls(new_node(), connections_accept_per_second=1_000_000)


def load(node, verb, target, pid, *words):
    command = [LOAD, verb, "--json", target, "--pid", str(pid), *map(str, words)]
    return json.loads(subprocess.check_output(command, env=node.environment(), timeout=RUN_TIMEOUT))


def test_a_call_over_tls(secured, new_node, tmp_path, measured, expect):
    (tmp_path / "plain").mkdir()
    both = [started(new_node(directory=tmp_path / "plain")), started(secured)]
    words, ratios = ["--closed", "--connections", 64, "--duration", MEASURED_S], []
    for pair in range(PAIRS):
        order = both if pair % 2 else both[::-1]
        cpu = {node: load(node, "run", node.url, node.process.pid, *words)["server_cpu_us_per_request"] for node in order}
        ratios.append(cpu[both[1]] / cpu[both[0]])
    measured["CPU time against plain HTTP"] = statistics.median(ratios)
    expect.at_most("CPU time against plain HTTP", 1.25)


def test_an_idle_tls_connection(secured, measured, expect):
    # The allocator returns free memory at once, not within a second.
    secured.extra_environment["_RJEM_MALLOC_CONF"] = "dirty_decay_ms:0"
    node = started(secured)

    def resident_kb():
        with open(f"/proc/{node.process.pid}/status") as status:
            return int(status.read().split("VmRSS:")[1].split()[0])

    before = resident_kb()
    command = [LOAD, "hold", node.url, "--connections", str(IDLE), "--connect-rate", "1000", "--duration", "600", "--interval", "3600"]
    with subprocess.Popen(command, env=node.environment(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as holder:
        try:
            # By then all connections are parked.
            next(line for line in holder.stderr if "second 3:" in line)
            measured["KB each"] = (resident_kb() - before) / IDLE
        finally:
            holder.terminate()
    expect.at_most("KB each", 12)


def test_new_tls_connections(secured, tmp_path, measured, expect):
    node, ratios = started(secured), []
    words = ["--connections", NEW, "--connect-rate", 1_000_000]
    with serving("http", "--cert-file", tmp_path / "tls/cert.pem", "--key-file", tmp_path / "tls/key.pem") as (floor, address):
        both = [(f"https://{address}", floor.pid), (node.url, node.process.pid)]
        for pair in range(PAIRS):
            order = both if pair % 2 else both[::-1]
            rate = {server: load(node, "ramp", *server, *words)["connects_per_s"] for server in order}
            ratios.append(rate[both[1]] / rate[both[0]])
    measured["rate against a bare tokio-rustls server"] = statistics.median(ratios)
    expect.at_least("rate against a bare tokio-rustls server", 0.6)
