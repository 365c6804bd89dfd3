#!/usr/bin/env python3
"""Counts the instructions that a node runs for one call, exact to about 1 %, by valgrind's callgrind.

One client calls the release program again and again. The count leaves out the client, the upstream servers, the
kernel, and the threads of Raft and the store. Needs valgrind; takes about a minute, and the build.

Example: scripts/instructions.py --node old/erlmcp-node --json >old.json; scripts/instructions.py --against old.json
"""

import argparse
import http.client
import http.server
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import threading

from measured_node import LEGACY, META, MODERN, ROOT, VALGRIND, build, message, node, request

# As many as there are spans in one batch for the collector.
CALLS = 512
UPSTREAMS = """
[[upstream]]
name = "legacy"
url = "{url}/{LEGACY}"
[[upstream]]
name = "modern"
url = "{url}/{MODERN}"
[[upstream]]
name = "stdio"
command = "{script}"
args = ["--serve"]
"""
# Every limit on a rate is on, and none is reached.
LIMITS = """
[limits]
exempt = []
messages_per_second = 1000000
tool_calls_per_second = 1000000
tools = ["echo=1000000"]
"""
TRACES = '[telemetry]\notlp_endpoint = "{url}"\nspans_per_second_max = 1000000\ntrace_sample_ratio = '
# By the configuration of the node: the revision of the client, and its tool. Without one it lists 1,000 tools.
CASES = {
    "": {"native_legacy": (LEGACY, "echo"), "native_modern": (MODERN, "echo")},
    LIMITS: {"native_legacy_limited": (LEGACY, "echo")},
    TRACES + "0.1": {"native_legacy_every_tenth_traced": (LEGACY, "echo")},
    TRACES + "1.0": {"native_legacy_all_traced": (LEGACY, "echo")},
    UPSTREAMS: {
        "list_legacy": (LEGACY, None),
        "list_modern": (MODERN, None),
        "http_legacy": (LEGACY, "legacy__echo"),
        "http_modern": (MODERN, "modern__echo"),
        "http_bridged_to_legacy": (MODERN, "legacy__echo"),
        "http_bridged_to_modern": (LEGACY, "modern__echo"),
        "stdio_legacy": (LEGACY, "stdio__echo"),
    },
}


def calls_of(case):
    return 10 * CALLS if "every_tenth" in case else CALLS


def answer(text, revision, more_tools=0):
    """The response of an upstream server that speaks only `revision`; empty for a notification."""
    asked = json.loads(text)
    method, offer = asked["method"], {"capabilities": {"tools": {}}}
    if method == "tools/call":
        outcome = {"result": {"content": [{"type": "text", **asked["params"]["arguments"]}]}}
    elif method == "tools/list":
        names = ["echo", *(f"tool{number}" for number in range(more_tools))]
        tools = [{"name": name, "description": "x" * 170, "inputSchema": {"type": "object"}} for name in names]
        outcome = {"result": {"tools": tools}}
    elif (method, revision) == ("initialize", LEGACY):
        outcome = {"result": offer | {"protocolVersion": LEGACY, "serverInfo": {"name": "s", "version": "1"}}}
    elif (method, revision) == ("server/discover", MODERN):
        outcome = {"result": offer | {"supportedVersions": [MODERN]}}
    else:
        outcome = {"error": {"code": -32601, "message": "no such method"}}
    return json.dumps({"jsonrpc": "2.0", "id": asked["id"], **outcome}) if "id" in asked else ""


class Upstream(http.server.BaseHTTPRequestHandler):
    """An upstream server of the revision in the path. At other paths it is a collector of traces."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body, revision = self.rfile.read(int(self.headers.get("content-length", 0))), self.path[1:]
        text = answer(body, revision) if revision in (LEGACY, MODERN) else ""
        head = f"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {len(text)}\r\n"
        self.wfile.write(f"{head}\r\n{text}".encode())

    def do_GET(self):
        self.send_error(405)

    def log_message(self, *_):
        pass


def caller(port, revision, tool):
    """A function that makes one call."""
    connection = socket.create_connection(("127.0.0.1", port), timeout=60)
    headers = {"accept": "application/json, text/event-stream"}
    method, params = ("tools/call", {"name": tool, "arguments": {"text": "hello"}}) if tool else ("tools/list", {})

    def post(body, expected):
        connection.sendall(request("/mcp", body, **headers))
        response = http.client.HTTPResponse(connection)
        response.begin()
        text = response.read().decode()
        assert expected in text, text[:1000]
        return response

    if revision == LEGACY:
        headers["mcp-session-id"] = post(message("initialize", protocolVersion=LEGACY), "result").headers["mcp-session-id"]
    else:
        headers |= {"mcp-method": method} | ({"mcp-name": tool} if tool else {})
        params["_meta"] = META
    headers["mcp-protocol-version"] = revision
    return lambda: post(message(method, **params), "hello" if tool else "tool996")


def profiles(program, all_cases):
    """Each case with the profiles of the threads that served its calls."""
    upstream = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Upstream)
    threading.Thread(target=upstream.serve_forever, daemon=True).start()
    names = {"url": f"http://127.0.0.1:{upstream.server_port}", "script": os.path.abspath(__file__)}
    for config, cases in all_cases.items():
        config = "[runtime]\nworker_threads = 1\n" + config.format(LEGACY=LEGACY, MODERN=MODERN, **names)
        with tempfile.TemporaryDirectory() as folder:
            under = [*VALGRIND, "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={folder}/out"]
            with node(program, under=[*under, "--compress-strings=no"], config=config) as server:
                for dump, (case, call) in enumerate(cases.items(), 1):
                    print(f"counting {case} ...", file=sys.stderr)
                    call = caller(server.port, *call)
                    for calls, order in [(CALLS // 5, "--zero"), (calls_of(case), "--dump")]:
                        for _ in range(calls):
                            call()
                        subprocess.run(["callgrind_control", order, str(server.pid)], check=True, capture_output=True)
                    threads = (file.read_text(errors="replace") for file in pathlib.Path(folder).glob(f"out.{dump}-*"))
                    yield case, [text for text in threads if re.search(r"fn=.*(erlmcp::pipeline|opentelemetry_sdk)", text)]


def print_files(program):
    """Our source files with instructions in each call to an upstream by URL, those of inlined functions too."""
    ((_, threads),) = profiles(program, {UPSTREAMS: {"http_legacy": CASES[UPSTREAMS]["http_legacy"]}})
    costs, lines = {}, iter("".join(threads).splitlines())
    for line in lines:
        if re.match("f[lie]=", line):
            file = os.path.relpath(ROOT / line[3:], ROOT)
        elif line.startswith("calls="):
            # The next line has the cost of the called function.
            next(lines)
        elif cost := re.fullmatch(r"[+*-]?\d* (\d+)", line):
            costs[file] = costs.get(file, 0) + int(cost[1])
    files = sorted(file for file, cost in costs.items() if cost >= CALLS and re.match("(src|raft|storage)/.*rs$", file))
    print(*files, f"{len(files)} files", sep="\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", type=os.path.abspath, help="the program to count, in place of a new release build")
    parser.add_argument("--json", action="store_true", help="print the metrics as one JSON object")
    parser.add_argument("--against", type=pathlib.Path, metavar="FILE", help="metrics of another commit")
    parser.add_argument("--files", action="store_true", help="print the source files that a call runs through")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        for line in sys.stdin:
            print(answer(line, LEGACY, more_tools=997) + "\n", end="", flush=True)
        return
    before = json.loads(options.against.read_text()) if options.against else {}
    program = options.node or build()
    if options.files:
        return print_files(program)
    total = lambda threads: sum(int(re.search(r"^totals: (\d+)", text, re.MULTILINE)[1]) for text in threads)
    results = {case: total(threads) // calls_of(case) for case, threads in profiles(program, CASES)}
    if options.json:
        return print(json.dumps(results))
    for case, instructions in results.items():
        change = f"  {100 * (instructions / before[case] - 1):+.1f} %" if case in before else ""
        print(f"{case:33} {instructions:>9,} instructions a call{change}")


if __name__ == "__main__":
    main()
