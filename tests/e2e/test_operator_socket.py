"""Operators reach a node through a port and a socket of their own, whatever its clients do."""

import http.client
import os
import socket
import stat
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from pathlib import Path

import pytest

from node import call_tool, request, wait_for


class OverSocket(http.client.HTTPConnection):
    def __init__(self, path):
        super().__init__("localhost")
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(str(self.path))


def ask(path, method, url, body=None):
    connection = OverSocket(path)
    connection.request(method, url, body, {"Content-Type": "application/json", "Authorization": f"Bearer {Path(path).with_name('admin.token').read_text().strip()}"})
    answer = connection.getresponse()
    return answer.status, answer.read()


@pytest.fixture
def full(new_node, tmp_path):
    """A node whose clients have taken every slot, and 300 more that say nothing. Its data directory has a long path."""
    directory = tmp_path / ("d" * 100)
    directory.mkdir()
    limits = {"ERLMCP_CONNECTIONS_PER_NODE": "20", "ERLMCP_CONNECTIONS_GLOBAL": "20"}
    # No client is closed as silent, so an operator who had to wait for that would wait in vain.
    patience = {"ERLMCP_HTTP_HEADER_TIMEOUT_MS": "600000", "ERLMCP_HTTP_FIRST_MESSAGE_TIMEOUT_MS": "600000"}
    node = new_node(directory=directory, extra_environment=limits | patience)
    node.init()
    node.start().wait_ready()
    call_tool(node.url, "echo", {"text": "x"})
    clients = [socket.create_connection(("127.0.0.1", node.base)) for _ in range(320)]
    yield node
    for client in clients:
        client.close()


def pushing(port, done):
    """500 clients per second that connect and go, until `done`."""
    while not done.wait(0.02):
        for client in [socket.create_connection(("127.0.0.1", port)) for _ in range(10)]:
            client.close()


def test_probes_and_commands_are_answered_at_a_full_node_with_a_crowd_at_its_door(full, measured, monkeypatch):
    data = full.directory / "data" / "cluster1"
    path = data / "admin.sock"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600 and len(str(path)) > 107
    # Not even those who fill the port for operators keep the next one out.
    silent = [socket.create_connection(("127.0.0.1", full.base + 1221)) for _ in range(150)]
    done = threading.Event()
    crowd = threading.Thread(target=pushing, args=(full.base, done))
    crowd.start()
    probe = lambda: request(f"http://127.0.0.1:{full.base + 1221}/readyz")[0] in (200, 503)
    command = lambda: full.run("status").returncode == 0
    try:
        for name, ask_node in (("/readyz", probe), ("status", command)):
            took = []
            for _ in range(100):
                start = time.monotonic()
                assert ask_node()
                took.append(time.monotonic() - start)
            measured[f"{name}: p99_s"] = sorted(took)[98]
    finally:
        done.set()
        crowd.join()
        for client in silent:
            client.close()
    for verb in ("drain", "undrain"):
        done = full.run(verb, "--id", "1")
        assert done.returncode == 0, done
    # A long path is used through its directory.
    monkeypatch.chdir(data)
    assert ask("admin.sock", "GET", "/cluster/upstreams")[0] == 200
    assert ask("admin.sock", "POST", "/cluster/drain", '{"node": 1, "draining": false}')[0] == 200


def test_a_killed_node_opens_its_socket_again_and_others_may_not_use_it(new_node, tmp_path):
    node = new_node()
    node.init()
    node.start().wait_ready()
    path = tmp_path / "data" / "cluster1" / "admin.sock"
    node.process.kill()
    node.process.wait()
    assert path.exists()
    node.start().wait_ready()
    wait_for("the socket responds", lambda: ask(path, "GET", "/livez")[0] == 200)
    if os.geteuid() == 0 and os.path.exists("/usr/bin/python3"):
        # Somebody who gets past the modes of file and directories is turned away by the user.
        path.chmod(0o666)
        for directory in path.parents:
            if directory == Path(tempfile.gettempdir()):
                break
            directory.chmod(directory.stat().st_mode | 0o011)
        ask_it = f"s = socket.socket(socket.AF_UNIX); s.connect({str(path)!r}); s.sendall(b'GET /livez HTTP/1.1\\r\\nhost: x\\r\\n\\r\\n'); print(s.recv(9))"
        words = ["setpriv", "--reuid=65534", "--clear-groups", "/usr/bin/python3", "-c", f"import socket; {ask_it}"]
        seen = subprocess.run(words, capture_output=True, text=True)
        assert seen.stdout == "b''\n" or "reset" in seen.stderr or "Broken pipe" in seen.stderr, seen
