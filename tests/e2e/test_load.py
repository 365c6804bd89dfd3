"""erlmcp-load tells the truth: about a server that pauses, one that responds wrongly, and itself."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time

import pytest
from crowd import TCP_OFFSET
from node import BINARY, ROOT, RUN_TIMEOUT, TIMEOUT, clean_environment, free_port_base, wait_for

LOAD = BINARY.parent / "erlmcp-load"
SCRIPT = ROOT / "scripts" / "hold-100k.sh"
BENCHMARK = ROOT / "scripts" / "run-cluster-benchmark.sh"


def run(*words, verb="run"):
    done = subprocess.run([LOAD, verb, "--json", *map(str, words)], capture_output=True, text=True, timeout=RUN_TIMEOUT)
    return done.returncode, json.loads(done.stdout) if done.stdout else done.stderr


@contextlib.contextmanager
def serving(*words):
    server = subprocess.Popen([LOAD, "floor", *words, "--listen", "127.0.0.1:0"], stderr=subprocess.PIPE, text=True)
    try:
        yield server, re.search(r"127\.0\.0\.1:\d+", server.stderr.readline())[0]
    finally:
        server.kill()
        server.wait()


@pytest.fixture(params=["tcp", "http"])
def floor(request):
    with serving(request.param) as (server, address):
        yield server, f"{request.param}://{address}"


def test_a_server_that_pauses_for_a_second_is_seen_by_every_request_that_was_due(floor, measured):
    server, address = floor
    words = ["--connections", 50, "--rate", 500, "--duration", 5, "--pid", server.pid, "--expect", "lost=0", "--expect", "p99<100ms"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([LOAD, "run", "--json", address, *map(str, words)], **pipes) as load:
        next(line for line in load.stderr if "second 0:" in line)
        server.send_signal(signal.SIGSTOP)
        time.sleep(1)
        server.send_signal(signal.SIGCONT)
        report = json.loads(load.communicate(timeout=TIMEOUT)[0])
    assert load.returncode == 1 and report["lost"] == {}, report
    assert report["p99_ms"] > 500 and report["max_ms"] > 900, report
    measured["p50_ms"] = report["p50_ms"]
    assert report["requests"] == 2_500 and report["server_cpu_us_per_request"] > 0, report


def test_the_least_proxy_returns_each_response_and_names_a_server_that_is_missing():
    with serving("http") as (server, address):
        with serving("proxy", "--to", address) as (_, proxy):
            code, report = run(f"http://{proxy}", "--connections", 20, "--rate", 500, "--duration", 1, "--expect", "errors=0")
            assert code == 0 and report["requests"] == 500, report
        server.kill()
        server.wait()
        refused = subprocess.run([LOAD, "floor", "proxy", "--to", address], capture_output=True, text=True, timeout=TIMEOUT)
        assert refused.returncode and f"cannot connect to {address}" in refused.stderr, refused


def test_responses_that_belong_to_another_request_are_found():
    def serve(listener):
        with listener, listener.accept()[0] as client, contextlib.suppress(ConnectionError):
            for number, line in enumerate(client.makefile()):
                call = json.loads(line)
                wrong = 1 if number % 2 else 0
                content = [{"type": "text", "text": call["params"]["arguments"]["text"]}]
                answer = {"jsonrpc": "2.0", "id": call["id"] + wrong, "result": {"content": content}}
                client.sendall(json.dumps(answer).encode() + b"\n")

    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve, args=(listener,), daemon=True).start()
    address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
    code, report = run(address, "--connections", 1, "--rate", 100, "--duration", 1, "--expect", "errors=0")
    assert code == 1 and 45 <= report["errors"]["wrong response"] <= 55, report


def targets(base, node=1):
    """The addresses of a node for all transports."""
    http = f"127.0.0.1:{base + node - 1}"
    return [f"http://{http}", f"ws://{http}", f"sse://{http}", f"tcp://127.0.0.1:{base + TCP_OFFSET + node - 1}"]


@pytest.mark.parametrize("era", ["2025-11-25", "2026-07-28"])
def test_a_node_responds_to_every_request_over_all_transports(new_node, era):
    node = new_node()
    node.init()
    node.start().wait_ready()
    words = ["--era", era, "--connections", 400, "--weights", "1,1,1,5", "--duration", 2]
    code, report = run(*targets(node.base), *words, "--expect", "lost=0", "--expect", "errors=0")
    assert code == 0 and report["requests"] == 2_000, report
    held = {name: transport["connections"] for name, transport in report["transports"].items()}
    assert held == {"HTTP": 50, "HTTP with SSE": 50, "TCP": 250, "WebSocket": 50}
    code, said = run(targets(node.base)[3], "--era", era, "--call", "nothing")
    assert code == 3 and "error -32602" in said, "an error that does not go away is reported at once"
    for method in ["list"] + ["ping"] * (era == "2025-11-25"):
        code, report = run(*targets(node.base), "--era", era, "--method", method, "--duration", 1, "--expect", "errors=0")
        assert code == 0 and report["requests"] == 1_000, report


def test_a_ramp_ends_at_the_first_refusal_or_counts_them(new_node):
    node = new_node(extra_environment={"ERLMCP_CONNECTIONS_PER_NODE": "60"})
    node.init()
    node.start().wait_ready()
    target = targets(node.base)[3]
    code, report = run(target, "--connections", 2_000, verb="ramp")
    assert code == 0 and report["open"] == 60 and set(report["refused"]) == {"error 50301"}, report
    wait_for("the slots are free", lambda: run(target, "--connections", 60, "--duration", 1)[0] == 0)
    code, report = run(target, "--connections", 100, "--all", "--expect", "refused=40", verb="ramp")
    assert code == 0 and report["open"] == 60 and report["refused"] == {"error 50301": 40}, report


def script_environment():
    """The node refuses variables that it does not know, so it must know that of the build."""
    return clean_environment() | {"ERLMCP_BIN": str(BINARY), "ERLMCP_PORT_BASE": str(free_port_base(4)), "ERLMCP_PROFILE": "dist"}


def test_four_nodes_hold_two_thousand_clients_by_the_script_for_a_hundred_thousand():
    words = ["--mix", "--connections", "2000", "--duration", "8", "--rate", "400", "--more", "200"]
    done = subprocess.run([SCRIPT, *words], env=script_environment(), capture_output=True, text=True, timeout=RUN_TIMEOUT)
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"the kernel has 20\d\d established connections", done.stdout), done.stdout
    assert "requests 3200 completed" in done.stdout and "lost     0" in done.stdout, done.stdout
    assert re.search(r"  1400 by TCP, [\d.]+ KB of the server's memory for each", done.stdout), done.stdout
    assert "connections.evict_idle_ms = 3600000" in done.stdout and re.search(r"with \d+ entries in the Raft log", done.stdout)


def benchmark(*words, interrupt_at=None):
    """(exit code, output, errors) of the script. It is interrupted when it says that it begins with `interrupt_at`."""
    # A group of its own, as a shell in a terminal makes one.
    run = subprocess.Popen([BENCHMARK, *words], env=script_environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True)
    if interrupt_at:
        while not run.stdout.readline().startswith(interrupt_at):
            assert run.poll() is None, run.stderr.read()
        # Ctrl-C does the same, but it is ignored below a shell that runs in the background.
        os.killpg(run.pid, signal.SIGTERM)
    said, complained = run.communicate(timeout=RUN_TIMEOUT)
    return run.returncode, said, complained


def test_the_benchmark_writes_a_page_that_compares_the_cluster_with_the_baseline_server(tmp_path):
    # An interrupted run writes what it has.
    code, said, complained = benchmark("--quick", "--only", "latency,scaling", "--out", tmp_path, interrupt_at="scaling")
    assert code == 130 and "latency, 1000 clients: median" in said, said + complained
    (results,), (page,), (table,) = (list(tmp_path.glob(f"*.{kind}")) for kind in ("json", "html", "csv"))
    measurements = {(one["benchmark"], one["name"]): one for one in json.loads(results.read_text())["measurements"]}
    assert measurements["latency", "failed requests"]["value"] == 0 and measurements["latency", "median"]["floor"] > 0
    assert table.read_text().count("\n") == 1 + len(measurements)
    # The page needs nothing else, not even JavaScript.
    text = page.read_text()
    assert not re.search(r"(src|href)=|@import|url\(", text)
    assert re.findall(r"<script[^>]*>", text) == ['<script type="application/json" id="results">']
    assert "<svg " in text and all(f"<td>{benchmark}: {name}</td>" in text for benchmark, name in measurements)
    # The same measurements again: each metric stands beside that of the earlier run, and none has changed.
    runs = tmp_path / "runs"
    runs.write_text("\n".join(json.dumps(one) for one in json.loads(results.read_text())["runs"]))
    compared = subprocess.run([LOAD, "report", runs, "--out", tmp_path / "again", "--compare", results], capture_output=True, text=True)
    assert compared.stdout.count(" before ") == len(measurements) and "CHANGED" not in compared.stdout, compared


def test_the_benchmark_names_what_is_wrong(tmp_path):
    for words, expected in ((["--only", "speed"], "there is no benchmark speed"), (["--fast"], "unknown option --fast")):
        code, _, complained = benchmark(*words)
        assert code == 2 and expected in complained
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    code, said, complained = benchmark("--quick", "--only", "latency", "--target", f"127.0.0.1:{port}", "--out", tmp_path)
    assert code == 3 and f"cannot connect to 127.0.0.1:{port}" in complained, said + complained


def test_other_machines_and_missing_servers_are_refused_by_name():
    code, said = run("http://192.0.2.1:80")
    assert code == 3 and "--allow-remote" in said
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    code, said = run(f"127.0.0.1:{port}")
    assert code == 3 and f"cannot connect to 127.0.0.1:{port}" in said
