"""Nodes and clusters as users start them: real processes, the shipped script, free ports, separate directories.

Tests assert outcomes: `wait_for` checks a condition until it holds, and every wait has the same generous timeout.
"""

import contextlib
import http.client
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEBUG = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug"
BINARY = Path(os.environ.get("ERLMCP_BIN") or DEBUG / "erlmcp-node").resolve()
SCRIPT = ROOT / "scripts" / "start-cluster.sh"
# Seconds for anything that a test waits for. Only a failing test gets there. It is below the node's own time limits for calls.
TIMEOUT = 60
# Seconds for a program that waits for many things, one after another.
RUN_TIMEOUT = 10 * TIMEOUT
SETTINGS = {
    # No load balancer has to notice that a node stops.
    "ERLMCP_DRAIN_NOTICE_MS": "0",
    # Tests call the tools of the node beside those of upstreams.
    "ERLMCP_ADMIN_TOOLS": "true",
    # A node is ready once its upstreams have started, however slow the machine is.
    "ERLMCP_GATEWAY_START_WAIT_MS": "600000",
}


def clean_environment():
    """The variables of this process, without those that a node would read."""
    return {key: value for key, value in os.environ.items() if not key.startswith("ERLMCP_")}


def need(is_there, reason):
    """Skips the test unless `is_there`. In CI the test fails instead."""
    if not is_there:
        import pytest

        (pytest.fail if os.environ.get("CI") else pytest.skip)(reason)


def program(name):
    """Path of another program of the workspace: beside the node, or else that of the debug build."""
    found = next((folder / name for folder in (BINARY.parent, DEBUG) if (folder / name).exists()), None)
    assert found, f"{name} is missing; build it: cargo build --workspace"
    return found


def wait_for(what, claim, every=None):
    """Returns what `claim` returns once it is truthy; an exception of its own counts as "not yet".

    `every` is the pause between two checks in seconds. By default it grows from 0.02 to 0.1, which saves CPU time.
    """
    begun = time.monotonic()
    end = begun + TIMEOUT
    last = None
    while time.monotonic() < end:
        try:
            last = claim()
            if last:
                return last
        except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
            last = error
        time.sleep(every or min(0.1, 0.02 + (time.monotonic() - begun) / 20))
    raise AssertionError(f"{what}: not within {TIMEOUT} s; last seen: {last!r}")


# Bases of this process. A node that was just started may not have its ports yet.
GIVEN = set()


def free_port_base(nodes=6):
    """A base B so that HTTP (B..), TCP (B+1021..), peers (B+1121..) and operators (B+1221..) of `nodes` nodes are free.

    Test processes that run side by side search in ranges of their own.
    """
    first = 10_000 + 5_000 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
    for _ in range(200):
        base = random.randrange(first, first + 3_700, 16)
        ports = [base + offset + n for offset in (0, 1021, 1121, 1221) for n in range(nodes)]
        if base not in GIVEN and all(is_free(port) for port in ports):
            GIVEN.add(base)
            return base
    raise AssertionError("no free ports")


def is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
            return True
        except OSError:
            return False


def request(url, body=None, headers=None, method=None, timeout=TIMEOUT):
    """(status, headers, body) of one HTTP exchange, error statuses included."""
    data = json.dumps(body).encode() if isinstance(body, (dict, list)) else body
    call = urllib.request.Request(url, data=data, headers=headers or {}, method=method)
    try:
        with urllib.request.urlopen(call, timeout=timeout) as answer:
            return answer.status, answer.headers, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read()


def prometheus(name):
    """Path of a program of Prometheus, installed or fetched by run.sh."""
    found = shutil.which(name) or shutil.which(name, path=ROOT / "target" / "prometheus" / "usr" / "bin")
    need(found, "no Prometheus: install it, or fetch it with tests/e2e/run.sh --install")
    return found


MODERN_META = {
    "io.modelcontextprotocol/protocolVersion": "2026-07-28",
    "io.modelcontextprotocol/clientCapabilities": {},
}


def tool_request(name, arguments):
    """Body and headers of a modern tools/call."""
    body = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "tools/call",
        "params": {"name": name, "arguments": arguments, "_meta": MODERN_META},
    }
    headers = {
        "Content-Type": "application/json",
        "Accept": "application/json, text/event-stream",
        "MCP-Protocol-Version": "2026-07-28",
        "Mcp-Method": "tools/call",
        "Mcp-Name": name,
    }
    return json.dumps(body), headers


def call_tool(base_url, name, arguments, timeout=TIMEOUT):
    """One modern tools/call; returns its `result`."""
    body, headers = tool_request(name, arguments)
    status, _, text = request(f"{base_url}/mcp", body.encode(), headers, timeout=timeout)
    answer = json.loads(text)
    assert status == 200 and "result" in answer, f"{status}: {text!r}"
    return answer["result"]


class Node:
    """One node, started by hand."""

    def __init__(self, directory, node=1, base=None, config=None, extra_environment=None):
        self.directory = Path(directory)
        self.node = node
        self.base = base or free_port_base()
        self.config = config
        self.extra_environment = extra_environment or {}
        self.process = None
        self.url = f"http://localhost:{self.base + node - 1}"

    def environment(self):
        own = {
            "ERLMCP_PORT_BASE": str(self.base),
            "ERLMCP_DATA_DIR": str(self.directory / "data"),
            **SETTINGS,
        }
        return clean_environment() | own | self.extra_environment

    def command(self, *words):
        config = ["--config", str(self.config)] if self.config else []
        return [str(BINARY), *words, *config]

    def run(self, *words):
        return subprocess.run(
            self.command(*words), env=self.environment(), cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT
        )

    def init(self, *words):
        done = self.run("init", "--id", str(self.node), *words)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}"
        return done

    def start(self, *words):
        self.log = open(self.directory / f"node{self.node}.log", "ab")
        self.process = subprocess.Popen(
            self.command("start", "--id", str(self.node), *words),
            env=self.environment(),
            cwd=self.directory,
            stdout=self.log,
            stderr=self.log,
        )
        return self

    def wait_ready(self):
        def ready():
            assert self.process.poll() is None, f"the node ended: {self.log_text()}"
            return request(f"{self.url}/readyz")[0] == 200

        wait_for(f"node {self.node} ready", ready)
        return self

    def log_text(self):
        return (self.directory / f"node{self.node}.log").read_text(errors="replace")

    def stop(self):
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(TIMEOUT)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
                raise AssertionError(f"did not stop within {TIMEOUT} s: {self.log_text()}") from None
        return self.process.returncode if self.process else None


class Cluster:
    """Nodes started by scripts/start-cluster.sh."""

    def __init__(self, directory, nodes=4, config=None, extra_environment=None):
        self.directory = Path(directory)
        self.nodes = nodes
        self.base = free_port_base(nodes)
        self.config = config
        self.paused = []
        self.extra_environment = extra_environment or {}

    def environment(self):
        own = {
            "ERLMCP_BIN": str(BINARY),
            "ERLMCP_NODES": str(self.nodes),
            "ERLMCP_PORT_BASE": str(self.base),
            "ERLMCP_DATA_DIR": str(self.directory / "data"),
            "ERLMCP_LOG_DIR": str(self.directory / "logs"),
            # Not config/cluster.toml, which users edit.
            "ERLMCP_CONFIG": str(self.config or os.devnull),
            **SETTINGS,
        }
        return clean_environment() | own | self.extra_environment

    def script(self, verb):
        done = subprocess.run(
            [str(SCRIPT), verb], env=self.environment(), cwd=self.directory, capture_output=True, text=True, timeout=RUN_TIMEOUT
        )
        assert done.returncode == 0, f"{verb}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def ids(self):
        return range(1, self.nodes + 1)

    def url(self, node):
        return f"http://localhost:{self.base + node - 1}"

    def status(self, node):
        return json.loads(request(f"{self.url(node)}/cluster/status")[2])

    def pid(self, node):
        """The process that listens on the node's HTTP port, asked from outside."""
        port = self.base + node - 1
        lines = subprocess.run(["ss", "-ltnpH", f"sport = :{port}"], capture_output=True, text=True).stdout
        assert lines, f"nobody listens on {port}"
        if "pid=" not in lines:
            # Only root sees the sockets of a node that has started a program.
            return int((self.directory / "logs" / f"node{node}.pid").read_text().split()[0])
        return int(lines.split("pid=")[1].split(",")[0])

    def kill(self, node):
        pid = self.pid(node)
        os.kill(pid, signal.SIGKILL)
        wait_for(f"process {pid} gone", lambda: not Path(f"/proc/{pid}").exists() or is_zombie(pid))

    def pause(self, *nodes):
        """Stops the processes as they are: their ports take connections, and nobody responds."""
        pids = [self.pid(node) for node in nodes]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            self.paused.append(pid)
        return pids

    def resume(self):
        while self.paused:
            os.kill(self.paused.pop(), signal.SIGCONT)

    def leader(self, among=None):
        """The leader on which all of `among` agree, or None."""
        views = {self.status(node)["leader"] for node in among or self.ids()}
        return views.pop() if len(views) == 1 else None

    def wait_another_leads(self, than, among):
        """The node on which all of `among` agree once it is not `than`."""

        def another():
            now = self.leader(among=among)
            return now if now not in (None, than) else None

        return wait_for(f"another leader than node {than}", another, every=0.02)

    def cli(self, *words):
        return subprocess.run(
            [str(BINARY), *words], env=self.environment(), cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT
        )

    def log_text(self, node):
        return (self.directory / "logs" / f"node{node}.log").read_text(errors="replace")


@contextlib.contextmanager
def running(cluster):
    """Stops the cluster's nodes at the end, also when the test fails."""
    try:
        yield cluster
    finally:
        cluster.resume()
        subprocess.run([str(SCRIPT), "stop"], env=cluster.environment(), cwd=cluster.directory, capture_output=True, timeout=RUN_TIMEOUT)


def is_zombie(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except OSError:
        return True
