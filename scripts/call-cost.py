#!/usr/bin/env python3
"""Measures what a call and an idle connection cost a node. Linux only; all traffic stays on loopback.

  speed   rate, CPU time and latency of 64 clients, beside the baseline server and proxy
  table   system calls, wakes, allocations, copied bytes and instructions of a call (needs valgrind, strace)
  idle    memory of idle connections of each kind, and the latency of the first call after a pause

The upstream server is a second node. Without --node the release programs are built first.

Example: scripts/call-cost.py speed --payload 100000 --node old/erlmcp-node --node target/release/erlmcp-node
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import pathlib
import re
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time

from measured_node import LEGACY, META, MODERN, RELEASE, VALGRIND, Server, build, exchange, message, node, request, running


@contextlib.contextmanager
def floor(options, *words):
    with running([options.load, "floor", *words, "--listen", "127.0.0.1:0"], stderr=subprocess.PIPE) as process:
        yield Server(process.pid, int(re.search(r":(\d+)", process.stderr.readline())[1]), "echo")


def load(options, server, *pace, connections=64, seconds=2):
    """The report of the load generator. Without `pace` the clients call as fast as they can."""
    command = [options.load, "run", f"http://127.0.0.1:{server.port}", "--json", *(pace or ["--closed"])]
    command += ["--call", server.tool, "--pid", server.pid, "--payload", options.payload, "--era", options.era]
    command += ["--connections", connections, "--duration", seconds, "--expect", "errors=0"]
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"the load generator failed:\n{done.stderr[-2000:]}")
    return json.loads(done.stdout)


def in_turns(options, servers, *pace):
    """Medians of each server. They take turns, so that a slow minute of the machine hits all of them."""
    reports = {name: [] for name in servers}
    for turn in range(options.runs):
        print(f"run {turn + 1} of {options.runs} ...", file=sys.stderr)
        for name, server in servers.items():
            reports[name].append(load(options, server, *pace))
    keys = ["rate", "server_cpu_us_per_request", "p50_ms", "p99_ms"]
    return {name: [statistics.median(run[key] for run in runs) for key in keys] for name, runs in reports.items()}


def speed(options):
    with contextlib.ExitStack() as stack:
        start = stack.enter_context
        far = start(node(options.node[0]))
        through = {program: start(node(program, far)) for program in options.node}
        servers = {"direct": far, "http": start(floor(options, "http")), **through}
        servers["proxy"] = start(floor(options, "proxy", "--to", f"127.0.0.1:{far.port}"))
        servers |= {(program, "own"): start(node(program)) for program in options.node}
        full = in_turns(options, servers)
        half_rate = int(full[options.node[0]][0] / 2)
        half = in_turns(options, through, "--rate", half_rate)
    for program in options.node:
        (rate, cpu_us, *_), own_us = full[program], full[program, "own"][1]
        yield {
            "direct: calls per second": full["direct"][0],
            "baseline proxy: part of the direct rate": full["proxy"][0] / full["direct"][0],
            "baseline proxy: µs CPU per call": full["proxy"][1],
            "through the node: calls per second": rate,
            "through the node: part of the direct rate": rate / full["direct"][0],
            "through the node: µs CPU per call": cpu_us,
            "through the node: times the baseline proxy": cpu_us / full["proxy"][1],
            "the node's own tool: µs CPU per call": own_us,
            "the node's own tool: times the baseline server": own_us / full["http"][1],
            f"through the node at {half_rate} per second: p50 in ms": half[program][2],
            f"through the node at {half_rate} per second: p99 in ms": half[program][3],
        }


def wakes(pid):
    """Times that a thread of the process went to sleep."""
    threads = pathlib.Path(f"/proc/{pid}/task").glob("*/status")
    return sum(int(re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", file.read_text())[1]) for file in threads)


def read_profile(text):
    """Instructions by module, and the number of allocations. An inlined function counts for its caller."""
    modules, allocations, lines = collections.Counter(), 0, iter(text.splitlines())
    for line in lines:
        if line.startswith("fn="):
            found = re.search(r"erlmcp::\w+|\b(hyper|http|tokio|serde|bytes|core|alloc)|_rjem|memcpy|memmove", line)
            names = {"_rjem": "allocator", "memmove": "memcpy", "alloc": "core"}
            module = names.get(found[0], found[0]) if found else "other"
        elif line.startswith("cfn="):
            is_allocation = re.fullmatch(r"cfn=_rjem_(m|c|re?)allocx?", line)
        elif line.startswith("calls="):
            allocations += int(line[6:].split()[0]) if is_allocation else 0
            # The next line has the cost of the called function.
            next(lines)
        elif cost := re.fullmatch(r"[+*-]?\d* (\d+)", line):
            modules[module] += int(cost[1])
    return modules, allocations


def table(options):
    for program in options.node:
        print(f"counting {program} ...", file=sys.stderr)
        with node(options.node[0]) as far, tempfile.TemporaryDirectory() as folder:
            out, results = pathlib.Path(folder, "out"), {}
            with node(program, far) as near:
                before = wakes(near.pid)
                calls = load(options, near)["requests"]
                results["wakes of a thread"] = (wakes(near.pid) - before) / calls
                with running(["strace", "-qfc", "-U", "calls", "-o", out, "-p", near.pid]):
                    calls = load(options, near)["requests"]
                results["system calls"] = int(re.search(r"(\d+) total", out.read_text())[1]) / calls

            def counted(*tool):
                """Calls and output of a short and of a long run. Their difference leaves out the start."""
                for seconds in (1, 4):
                    with node(program, far, [*VALGRIND, *tool]) as near:
                        calls = load(options, near, seconds=seconds)["requests"]
                    yield calls, out.read_text(errors="replace")

            (few, short), (many, long) = counted("--tool=dhat", "--mode=copy", f"--dhat-out-file={out}")
            short, long = (sum(point["tb"] for point in json.loads(text)["pps"]) for text in (short, long))
            results["bytes copied"] = (long - short) / (many - few)
            tool = ["--tool=callgrind", "--compress-strings=no", f"--callgrind-out-file={out}"]
            (few, short), (many, long) = ((calls, read_profile(text)) for calls, text in counted(*tool))
            results["allocations"] = (long[1] - short[1]) / (many - few)
            modules = long[0] - short[0]
            results["instructions"] = modules.total() / (many - few)
            yield results | {f"  in {name}": count / (many - few) for name, count in modules.most_common(14)}


CALL = message("tools/call", name="echo", arguments={"text": "hello"}, _meta=META)
CALL_BY_HTTP = request("/mcp", CALL, mcp_protocol_version=MODERN, mcp_method="tools/call", mcp_name="echo")


def open_websocket(client, *_):
    headers = {"upgrade": "websocket", "connection": "upgrade", "sec_websocket_version": 13}
    exchange(client, request("/mcp/ws", sec_websocket_key="A" * 22 + "==", **headers), "\r\n\r\n")
    exchange(client, b"\x81\xfe" + len(CALL).to_bytes(2, "big") + bytes(4) + CALL.encode(), "hello")


def open_sse(client, other, _):
    path = exchange(client, request("/mcp/sse"), r"data: (\S+)\n")[1]
    exchange(other, request(path, CALL), "202.*\r\n\r\n")
    exchange(client, b"", "hello")


def open_listener(client, *_):
    exchange(client, CALL_BY_HTTP, "hello")
    listen = message("subscriptions/listen", notifications={"toolsListChanged": True}, _meta=META)
    exchange(client, request("/mcp", listen, mcp_protocol_version=MODERN, mcp_method="subscriptions/listen"), "data")


def open_session_stream(client, _, session):
    exchange(client, CALL_BY_HTTP, "hello")
    exchange(client, request("/mcp", mcp_session_id=session), "retry")


KINDS = {
    "HTTP": lambda client, *_: exchange(client, CALL_BY_HTTP, "hello"),
    "WebSocket": open_websocket,
    "event stream of HTTP with SSE": open_sse,
    "event stream of a session, without the session": open_session_stream,
    "event stream of subscriptions/listen": open_listener,
}


def memory_kb(pid):
    return int(re.search(r"RssAnon:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1])


def idle_kind(options, program, kind):
    print(f"{kind} ...", file=sys.stderr)
    with node(program) as server, contextlib.ExitStack() as stack:
        connect = lambda: stack.enter_context(socket.create_connection(("127.0.0.1", server.port), timeout=30))
        other, sessions = connect(), [None] * options.connections
        exchange(other, CALL_BY_HTTP, "hello")
        if KINDS[kind] is open_session_stream:
            hello = request("/mcp", message("initialize", protocolVersion=LEGACY))
            sessions = [exchange(other, hello, r"mcp-session-id: (\S+)\r.*}$")[1] for _ in sessions]
        # Memory that the start has freed must not hide that of the connections.
        time.sleep(options.settle)
        before, clients = memory_kb(server.pid), []
        for session in sessions:
            clients.append(connect())
            KINDS[kind](clients[-1], other, session)
        time.sleep(options.settle)
        results = {f"{kind}: KB each": (memory_kb(server.pid) - before) / len(clients)}
        if kind == "HTTP":
            first, active = [], []
            for number, client in enumerate(clients):
                # The active one has called some milliseconds ago, so neither is in the CPU's cache.
                for times, caller in [(first, client), (active, clients[max(number - 100, 0)])]:
                    began = time.perf_counter()
                    exchange(caller, CALL_BY_HTTP, "hello")
                    times.append(1e6 * (time.perf_counter() - began))
            for name, times in [("first call after the pause", first), ("call of an active client", active)]:
                results[f"  {name}: p99 in us"] = statistics.quantiles(times, n=100)[-1]
        return results


def idle(options):
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    for program in options.node:
        with concurrent.futures.ThreadPoolExecutor(len(KINDS) if options.at_once else 1) as pool:
            kinds = list(pool.map(lambda kind: idle_kind(options, program, kind), KINDS))
        yield {name: value for results in kinds for name, value in results.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    path, add = lambda text: pathlib.Path(text).resolve(), parser.add_argument
    add("what", choices=["speed", "table", "idle"])
    add("--node", type=path, action="append", help="a program to measure, one column each; the first is the upstream too")
    add("--load", type=path, default=RELEASE / "erlmcp-load", help="the load generator")
    add("--payload", type=int, default=16, help="bytes of the text in each request and its response (16)")
    add("--era", choices=[MODERN, LEGACY], default=MODERN, help="protocol revision of the clients")
    add("--runs", type=int, default=5, help="speed: runs of 2 s, of which the median is shown (5)")
    add("--connections", type=int, default=10_000, help="idle: connections of each kind (10000)")
    add("--settle", type=float, default=13, help="idle: seconds for the allocator to return free memory (13)")
    add("--at-once", action="store_true", help="idle: all kinds at the same time, which disturbs the latencies")
    add("--json", action="store_true", help="print the metrics as JSON, one object for each program")
    options = parser.parse_args()
    if options.what == "table" and not (shutil.which("valgrind") and shutil.which("strace")):
        sys.exit("the table needs the programs valgrind and strace; install their packages")
    if not options.node:
        options.node = [build()]
    columns = list({"speed": speed, "table": table, "idle": idle}[options.what](options))
    if options.json:
        return print(json.dumps(columns))
    shown = lambda value: "" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
    for name in dict.fromkeys(name for column in columns for name in column):
        print(f"{name:56}", *(f"{shown(column.get(name)):>9}" for column in columns))


if __name__ == "__main__":
    main()
