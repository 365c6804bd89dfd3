"""Every node reports the whole cluster: the same sums everywhere, a dead node as unreachable, and the same metrics in Prometheus.

`ERLMCP_KILLS=20` kills a node twenty times, not once.
"""

import json
import os
import re
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from node import ROOT, TIMEOUT, free_port_base, prometheus, request, tool_request, wait_for

# Calls for each of four nodes.
KNOWN, UNKNOWN = 500, 500
SHIPPED = ROOT / "docs/guides/prometheus"
KILLS = int(os.environ.get("ERLMCP_KILLS", 1))


def part(cluster, node, name):
    return json.loads(request(f"{cluster.url(node)}/cluster/{name}")[2])


def send(url, count, body, headers):
    """Sends `count` requests on one connection; the statuses of the responses. Ten thousand take a few seconds."""
    host, port = url.removeprefix("http://").split(":")
    seen = set()
    with socket.create_connection((host, int(port)), timeout=TIMEOUT) as link, link.makefile("rb") as answers:
        for number in range(count):
            text = body(number).encode()
            lines = {"Host": host, "Content-Length": len(text), **headers(number)}
            head = "".join(f"{name}: {value}\r\n" for name, value in lines.items())
            link.sendall(f"POST /mcp HTTP/1.1\r\n{head}\r\n".encode() + text)
            seen.add(int(answers.readline().split()[1]))
            length = 0
            while (line := answers.readline()) != b"\r\n":
                if line.lower().startswith(b"content-length:"):
                    length = int(line.split(b":")[1])
            answers.read(length)
    return seen


def test_every_node_and_prometheus_report_the_number_that_the_client_counted(new_cluster, tmp_path, measured):
    cluster = new_cluster()
    cluster.script("start")
    nodes = list(cluster.ids())
    series = {node: len(request(f"{cluster.url(node)}/metrics")[2].splitlines()) for node in nodes}

    def call(node):
        known = lambda number: tool_request("echo", {"text": "x"})
        unknown = lambda number: tool_request(f"no_such_tool_{node}_{number}", {})
        assert send(cluster.url(node), KNOWN, lambda n: known(n)[0], lambda n: known(n)[1]) == {200}
        assert send(cluster.url(node), UNKNOWN, lambda n: unknown(n)[0], lambda n: unknown(n)[1]) == {200}
        # The reasons differ: one is no JSON, the other names a session that does not exist.
        assert send(cluster.url(node), 75, lambda n: "{", lambda n: known(n)[1]) == {400}
        old = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream", "Mcp-Session-Id": "x"}
        assert send(cluster.url(node), 50, lambda n: '{"jsonrpc":"2.0","id":1,"method":"tools/list"}', lambda n: old) == {404}

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(call, nodes))
    calls = 4 * (KNOWN + UNKNOWN)

    def sums(node):
        sums = part(cluster, node, "throughput")["cluster"]
        return sums["missing_nodes"], sums["messages_received"], sums["messages_refused"], sums["requests_failed"]

    refused = {"bad_request": 300, "not_found": 200}
    messages = calls + sum(refused.values())
    wanted = [], messages, refused, {"-32602": 4 * UNKNOWN}
    with measured.timed("reported_s"):
        for node in nodes:
            wait_for(f"node {node} reports {wanted}", lambda node=node: sums(node) == wanted)
    latency = part(cluster, 1, "latency")["cluster"]
    assert latency["methods"]["tools/call"]["start"]["count"] == calls, latency
    assert latency["latency"]["1m"]["p99_ms"] > 0 and latency["tools"]["echo"]["start"]["count"] == 4 * KNOWN

    # Clients cannot add series: all lines that are new are of known tools, methods, reasons and codes.
    grown = {node: request(f"{cluster.url(node)}/metrics")[2].decode().splitlines() for node in nodes}
    assert all("no_such_tool" not in line for lines in grown.values() for line in lines)
    assert all(len(lines) - series[node] < 60 for node, lines in grown.items())

    checked = subprocess.run([prometheus("promtool"), "check", "metrics"], input="\n".join(grown[1]) + "\n", capture_output=True, text=True)
    assert checked.returncode == 0 and not checked.stdout + checked.stderr, checked
    port = free_port_base()
    # The configuration for operators, with the ports of this test.
    text = (SHIPPED / "prometheus.yml").read_text().replace("10s", "1s").replace("alerts.yml", str(SHIPPED / "alerts.yml"))
    for node in nodes:
        assert f'"localhost:{8079 + node}"' in text, text
        text = text.replace(f'"localhost:{8079 + node}"', f'"localhost:{cluster.base + node - 1}"')
    config = tmp_path / "prometheus.yml"
    config.write_text(text)
    options = [f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/tsdb", f"--web.listen-address=127.0.0.1:{port}"]
    with open(tmp_path / "prometheus.log", "wb") as log:
        server = subprocess.Popen([prometheus("prometheus"), *options], stdout=log, stderr=log)
    try:
        def queried():
            query = "query=sum(erlmcp_messages_received_total)"
            try:
                result = json.loads(request(f"http://127.0.0.1:{port}/api/v1/query?{query}")[2])["data"]["result"]
            except (OSError, ValueError, KeyError):
                return None
            return result and float(result[0]["value"][1])

        wait_for(f"Prometheus has {messages} messages", lambda: queried() == messages)
    finally:
        server.terminate()
        server.wait(TIMEOUT)


def test_each_alert_fires_when_it_should_and_names_metrics_that_exist():
    done = subprocess.run([prometheus("promtool"), "test", "rules", SHIPPED / "alerts_test.yml"], capture_output=True, text=True)
    assert done.returncode == 0, done
    known = set(re.findall(r"^\| `(\w+)`", (ROOT / "docs/reference/metrics.md").read_text(), re.MULTILINE))
    for page in ("alerts.yml", "README.md"):
        named = re.findall(r"\b(?:erlmcp|mcp|process)_\w+", (SHIPPED / page).read_text())
        unknown = {name for name in named if re.sub("_(bucket|count|sum)$", "", name) not in known}
        assert unknown <= {"erlmcp_", "mcp_method_name"}, unknown


def test_a_killed_node_is_shown_as_gone_and_no_rate_jumps_when_it_returns(new_cluster, measured):
    cluster = new_cluster()
    cluster.script("start")
    stop = threading.Event()
    body, headers = tool_request("echo", {"text": "x"})

    def keep_calling(node):
        while not stop.is_set():
            start = time.monotonic()
            try:
                send(cluster.url(node), 20, lambda n: body, lambda n: headers)
            except (OSError, IndexError):
                # The node is away.
                pass
            stop.wait(max(0, 0.1 - (time.monotonic() - start)))

    callers = [threading.Thread(target=keep_calling, args=(node,), daemon=True) for node in cluster.ids()]
    for caller in callers:
        caller.start()
    # Each of the four callers sends at most 200 per second, and each call is two messages. A tenth is for timers.
    highest = 4 * 200 * 2 * 1.1
    try:
        for kill in range(KILLS):
            dead = 1 + kill % 4
            others = [node for node in cluster.ids() if node != dead]
            cluster.kill(dead)

            def seen(node):
                status = cluster.status(node)
                page = part(cluster, node, "connections")
                row = next(row for row in page["nodes"] if row["node"] == dead)
                state = next(member["state"] for member in status["members"] if member["id"] == dead)
                is_gone = row["state"] == state == "unreachable" and status["cluster"]["missing_nodes"] == [dead]
                assert ("connections_open" in row) != (dead in page["cluster"]["missing_nodes"]), row
                return is_gone and status["health"] == "degraded"

            with measured.timed("unreachable_s"):
                for node in others:
                    wait_for(f"node {node} shows node {dead} as unreachable", lambda node=node: seen(node))
            assert f"without {dead}" in cluster.cli("status", "--id", str(others[0])).stdout
            cluster.script("start")
            until = time.monotonic() + 3
            while time.monotonic() < until:
                rates = part(cluster, others[0], "throughput")["cluster"]["messages_per_second"]
                assert all(0 <= rate <= highest for rate in rates.values()), rates
                time.sleep(0.1)
            wait_for("all are back", lambda: part(cluster, others[0], "throughput")["cluster"]["missing_nodes"] == [])
    finally:
        stop.set()
        for caller in callers:
            caller.join(TIMEOUT)
