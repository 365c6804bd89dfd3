"""A node with small memory budgets in front of four upstreams of `fake_busy.py`, and what the kernel and the node say about it.

The upstreams are `shared` (one process), `own` (a process for each session), `web` (by URL) and `legacy` (by URL, without the modern era).
"""

import contextlib
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

from node import ROOT, Node, request, wait_for

BUSY = ROOT / "tests" / "upstream" / "fake_busy.py"
MB = 1 << 20
BUDGETS = {"http.bodies_bytes_max": 16 * MB, "http.responses_bytes_max": 32 * MB, "session.bytes_max": 16 * MB, "session.listen_bytes_max": 16 * MB}


class BusyNode(Node):
    @property
    def marks(self):
        return self.directory / "marks"

    def memory(self, name="VmRSS"):
        """Resident bytes; the highest since the start is "VmHWM"."""
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{name}:")[1].split()[0]) * 1024

    def forget_highest_memory(self):
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def files(self):
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))

    def children(self):
        return len(subprocess.run(["ps", "--ppid", str(self.process.pid), "-o", "pid="], capture_output=True, text=True).stdout.split())

    def metrics(self):
        lines = request(f"{self.url}/metrics")[2].decode().splitlines()
        return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line.startswith("erlmcp_"))}

    def upstreams(self):
        token = (self.directory / "data" / "cluster1" / "admin.token").read_text().strip()
        return json.loads(request(f"{self.url}/cluster/upstreams", headers={"Authorization": f"Bearer {token}"})[2])


@contextlib.contextmanager
def busy_node(directory, settings, timeout_ms=75_000, idle_s=600):
    """Runs the node with `settings`, which are keys of the configuration. `idle_s` is that of the processes of sessions."""
    node = BusyNode(directory, config=directory / "cluster.toml")
    node.marks.touch()
    # The node is alone, so the port of the second one is free.
    port, words = node.base + 1, [str(BUSY), "--marks", str(node.marks)]
    program = {"command": sys.executable, "args": ["-S", *words]}
    upstreams = {
        "shared": program,
        "own": {**program, "instances": "session", "idle_s": idle_s},
        "web": {"url": f"http://127.0.0.1:{port}/mcp"},
        "legacy": {"url": f"http://127.0.0.1:{port}/legacy"},
    }
    tables = [("", {**BUDGETS, "drain.timeout_ms": 0, **settings})]
    tables += [("[[upstream]]\n", {"name": name, "timeout_ms": timeout_ms, **keys}) for name, keys in upstreams.items()]
    node.config.write_text("".join(title + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()) for title, keys in tables))
    with subprocess.Popen([sys.executable, *words, "--http", str(port)]) as web:
        try:
            node.init()
            wait_for("the upstream listens", lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            yield node.start().wait_ready()
        finally:
            try:
                code = node.stop()
            finally:
                web.kill()
    assert code == 0, node.log_text()[-2000:]
