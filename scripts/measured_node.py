"""A node to measure, and a client without a library, for call-cost.py and instructions.py."""

import collections
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent
RELEASE = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / os.environ.get("ERLMCP_PROFILE", "release")
MODERN, LEGACY = "2026-07-28", "2025-11-25"
META = {"io.modelcontextprotocol/protocolVersion": MODERN, "io.modelcontextprotocol/clientCapabilities": {}}
VALGRIND = ["valgrind", "--fair-sched=yes"]

sys.path.append(str(ROOT / "tests" / "e2e"))
from node import free_port_base

Server = collections.namedtuple("Server", "pid port tool")


@contextlib.contextmanager
def running(command, **pipes):
    process = subprocess.Popen(list(map(str, command)), text=True, **pipes)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait()


@contextlib.contextmanager
def node(program, upstream=None, under=(), config=""):
    """A cluster of one node, with `upstream` behind it. `under` is a command that runs it."""
    port = free_port_base()
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w+") as log:
        config += f"\n[cluster]\nport_base = {port}\n[drain]\nnotice_ms = 0\n"
        if upstream:
            config += f'[[upstream]]\nname = "far"\nprefix = "far"\nurl = "http://127.0.0.1:{upstream.port}/mcp"\n'
        pathlib.Path(folder, "own.toml").write_text(config)
        command = [*under, program, "start", "--init", "--id", 1, "--data-dir", "data"]
        command += ["--config", ROOT / "config/bench.toml", "--config", "own.toml"]
        with running(command, cwd=folder, stdout=log, stderr=log) as process:
            for attempt in range(1200):
                with contextlib.suppress(OSError):
                    urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz").close()
                    break
                if process.poll() is not None or attempt == 1199:
                    sys.exit(f"{program} did not start:\n{pathlib.Path(log.name).read_text()[-2000:]}")
                time.sleep(0.05)
            yield Server(process.pid, port, "far__echo" if upstream else "echo")


def build():
    """Builds the programs with the profile ERLMCP_PROFILE, and returns the path of the node."""
    if subprocess.run([ROOT / "scripts/build.sh", "erlmcp-node", "erlmcp-load"], stdout=subprocess.DEVNULL).returncode:
        sys.exit(1)
    return RELEASE / "erlmcp-node"


def message(method, **params):
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})


def request(path, body="", **headers):
    headers |= {"host": "localhost", "content_type": "application/json", "content_length": len(body)}
    head = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    return f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\n{head}\r\n{body}".encode()


def exchange(client, sent, until):
    """Sends bytes, and reads until a pattern matches."""
    client.sendall(sent)
    read = ""
    while not (found := re.search(until, read, re.DOTALL)):
        part = client.recv(65536)
        assert part, f"the node closed the connection: {read}"
        read += part.decode(errors="replace")
    return found
