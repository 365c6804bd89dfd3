"""Tuning keys, as the kernel shows their effect on a running node."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from crowd import TCP_OFFSET
from node import ROOT, wait_for

BUFFER_BYTES_MAX = 268_435_456
FAKE = ROOT / "tests" / "upstream" / "fake_stdio.py"
CPUS = sorted(os.sched_getaffinity(0))
several_cpus = pytest.mark.skipif(len(CPUS) < 2, reason="with one CPU every thread looks pinned")


def started(new_node, environment, **words):
    node = new_node(extra_environment=environment, **words)
    node.init()
    return node.start().wait_ready()


def accepted_buffers(port):
    """Receive and send buffer at the node's end of a new connection."""
    with socket.create_connection(("127.0.0.1", port)) as client:
        command = ["ss", "-tmnH", f"sport = :{port} and dport = :{client.getsockname()[1]}"]
        found = wait_for("the socket", lambda: re.search(r"rb(\d+),t\d+,tb(\d+)", subprocess.check_output(command, text=True)))
        return int(found[1]), int(found[2])


def test_both_client_ports_use_the_socket_buffer_size(new_node):
    node = started(new_node, {"ERLMCP_CONNECTIONS_SOCKET_BUFFER_BYTES": "50000"})
    # Linux reports twice the size.
    assert accepted_buffers(node.base) == accepted_buffers(node.base + TCP_OFFSET) == (100_000, 100_000)
    assert "socket_buffer_bytes" not in node.log_text()


def test_a_capped_socket_buffer_is_logged_once_with_the_sysctls_to_raise(new_node):
    caps = {name: int(Path(f"/proc/sys/net/core/{name}").read_text()) for name in ("rmem_max", "wmem_max")}
    if max(caps.values()) >= BUFFER_BYTES_MAX:
        pytest.skip("this kernel allows every size")
    node = started(new_node, {"ERLMCP_CONNECTIONS_SOCKET_BUFFER_BYTES": str(BUFFER_BYTES_MAX)})
    (line,) = (line for line in node.log_text().splitlines() if "socket_buffer_bytes" in line)
    assert "WARN" in line and all(f"net.core.{name} from {cap} to {BUFFER_BYTES_MAX}" in line for name, cap in caps.items()), line


def allowed(task):
    """Cpus_allowed_list of a directory in /proc."""
    return re.search(r"Cpus_allowed_list:\s*(\S+)", (task / "status").read_text())[1]


def threads(node):
    """(name, allowed CPUs) of each thread."""
    return [((task / "comm").read_text().strip(), allowed(task)) for task in Path(f"/proc/{node.process.pid}/task").iterdir()]


def pinned(node):
    everywhere = allowed(Path("/proc/self"))
    return sorted((name, cpus) for name, cpus in threads(node) if cpus != everywhere)


def children(node):
    found = subprocess.run(["pgrep", "-P", str(node.process.pid)], capture_output=True, text=True)
    return [Path("/proc", pid) for pid in found.stdout.split()]


@several_cpus
def test_no_thread_is_pinned_by_default(new_node):
    node = started(new_node, {})
    assert not wait_for("the threads", lambda: [pinned(node)])[0]


@several_cpus
def test_cpu_binding_pins_the_workers_round_robin_and_nothing_that_they_start(new_node, tmp_path):
    config, workers = tmp_path / "cluster.toml", len(CPUS) + 1
    config.write_text(f"[runtime]\ncpu_binding = true\nworker_threads = {workers}\n")
    node = started(new_node, {}, config=config)
    expected = sorted(("data", str(cpu)) for cpu in [*CPUS, CPUS[0]])
    wait_for("pinned workers", lambda: pinned(node) == expected)
    # A pinned worker handles the reload. It resolves the host name on a blocking thread.
    with config.open("a") as file:
        file.write(f'[[upstream]]\nname = "child"\ncommand = "{sys.executable}"\nargs = ["{FAKE}"]\n')
        file.write('[[upstream]]\nname = "named"\nurl = "http://localhost:1/mcp"\n')
    node.process.send_signal(signal.SIGHUP)
    wait_for("the upstream and its guard", lambda: len(children(node)) == 2)
    assert [allowed(child) for child in children(node)] == [allowed(Path("/proc/self"))] * 2
    wait_for("a blocking thread that is not pinned", lambda: [name for name, _ in threads(node)].count("data") > workers and pinned(node) == expected)


@several_cpus
def test_cpu_binding_stays_within_the_cpus_of_the_process(new_node):
    os.sched_setaffinity(0, CPUS[-1:])
    try:
        node = started(new_node, {"ERLMCP_RUNTIME_CPU_BINDING": "true", "ERLMCP_RUNTIME_WORKER_THREADS": "2"})
    finally:
        os.sched_setaffinity(0, CPUS)
    assert {cpus for _, cpus in wait_for("the threads", lambda: threads(node))} == {str(CPUS[-1])}
