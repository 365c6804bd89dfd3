"""The collector gets the right numbers. If it hangs, refuses or is away, calls go on and the log names the problem once."""

import select
import socket
import time
from pathlib import Path

import pytest

from crowd import REQUEST
from node import request, wait_for
from otlp import Collector

TRACED = {"OTEL_TRACES_SAMPLER": "always_on", "OTEL_BSP_SCHEDULE_DELAY": "100", "ERLMCP_TELEMETRY_SPANS_PER_SECOND_MAX": "1000000"}


class Calls:
    """Calls over 16 connections."""

    def __init__(self, node):
        self.sockets = [socket.create_connection(("127.0.0.1", node.base)) for _ in range(16)]
        for one in self.sockets:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def run(self, seconds, rate=None):
        """As many as possible, or `rate` per second: the seconds of each, from the time at which it was due."""
        start, free, due, took = time.perf_counter(), list(self.sockets), {}, []
        poll = select.epoll()
        by_fd = {one.fileno(): one for one in self.sockets}
        for fd in by_fd:
            poll.register(fd, select.EPOLLIN)
        count = 0
        while (now := time.perf_counter()) < start + seconds or due:
            while free and now < start + seconds and (rate is None or start + count / rate <= now):
                one = free.pop(0)
                due[one.fileno()] = now if rate is None else start + count / rate
                one.sendall(REQUEST)
                count += 1
            for fd, _ in poll.poll(0.0005):
                answer = by_fd[fd].recv(65536)
                assert answer.startswith(b"HTTP/1.1 200"), f"a call failed: {answer}"
                took.append(time.perf_counter() - due.pop(fd))
                free.append(by_fd[fd])
        poll.close()
        return took


def started(new_node, directory, environment):
    directory.mkdir()
    node = new_node(directory=directory, extra_environment=environment)
    node.init()
    return node.start().wait_ready()


def memory(node):
    return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * 4096


def told(node):
    """What the log has said of the collector, without its first line."""
    return [line for line in node.log_text().splitlines() if "collector" in line][1:]


def dropped(node):
    lines = request(f"{node.url}/metrics")[2].decode().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith("erlmcp_telemetry_dropped_total{"))


def test_collector_prometheus_and_clients_count_the_same_calls(new_node, tmp_path):
    collector = Collector()
    node = started(new_node, tmp_path / "counted", {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url})
    calls, count = Calls(node), 0
    while count < 10_000:
        count += len(calls.run(0.5))
    lines = request(f"{node.url}/metrics")[2].decode().splitlines()
    counted = next(line for line in lines if line.startswith('mcp_server_operation_duration_seconds_count{mcp_method_name="tools/call"}'))
    # The last metrics are sent when a node stops.
    assert node.stop() == 0
    assert collector.metrics["mcp.server.operation.duration"]["tools/call",].count == int(counted.split()[-1]) == count
    collector.stop()


@pytest.mark.parametrize("fault", ["hangs", "refuses", "is away"])
def test_a_collector_that_fails_and_recovers_is_logged_twice_and_takes_little_memory(fault, new_node, tmp_path, measured):
    collector = Collector()
    environment = TRACED | {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_EXPORTER_OTLP_TIMEOUT": "3000"}
    node = started(new_node, tmp_path / "traced", environment)
    wait_for("the collector is found", lambda: "sending traces" in node.log_text())
    calls = Calls(node)
    calls.run(0.5)
    wait_for("spans arrive", lambda: collector.spans)
    before = memory(node)
    if fault == "is away":
        collector.stop()
    else:
        collector.behaviour = fault

    def until(what, claim):
        wait_for(what, lambda: calls.run(0.1) and claim())

    until("the log says that it is lost", lambda: len(told(node)) == 1)
    calls.run(1)
    grown = memory(node) - before
    assert "does not accept traces" in told(node)[0] and dropped(node) > 0
    if fault == "is away":
        collector = Collector(collector.port)
    else:
        collector.behaviour = "takes"
    until("the log says that it is back", lambda: len(told(node)) == 2)
    assert "accepts traces again" in told(node)[1] and "dropped=" in told(node)[1]
    collector.behaviour = "hangs"
    until("spans wait", lambda: dropped(node) > 0)
    with measured.timed("stopped_s"):
        assert node.stop() == 0
    assert grown < 8e6
    collector.stop()
