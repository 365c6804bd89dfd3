"""nginx and HAProxy in front of a cluster, each with its configuration from docs/guides/load-balancers.md."""

import collections
import contextlib
import csv
import os
import re
import shutil
import socket
import subprocess

from node import ROOT, TIMEOUT, free_port_base, need, request, wait_for

GUIDE = (ROOT / "docs/guides/load-balancers.md").read_text()
ADMIN_OFFSET = 1221
# Added to the configuration of the guide: files in the directory of the test, and a log of where each request went.
OWN_FILES = """
    log_format routes '$upstream_addr $http_mcp_session_id$arg_sessionId';
    access_log routes.txt routes;
""" + "".join(f"    {kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


class Nginx:
    """nginx in front of a cluster."""

    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port_base(1)
        self.directory, self.url = cluster.directory / f"nginx{self.port}", f"http://localhost:{self.port}/mcp"

    def configuration(self):
        (text,) = re.findall(r"^```nginx\n(.*?)^```$", GUIDE, re.DOTALL | re.MULTILINE)
        text = re.sub(r"10\.0\.0\.(\d):8080", lambda found: f"127.0.0.1:{self.cluster.base + int(found[1]) - 1}", text)
        return text.replace("listen 8000;", f"listen 127.0.0.1:{self.port};").replace("\nhttp {", "\nhttp {" + OWN_FILES)

    @contextlib.contextmanager
    def started(self):
        found = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
        need(found, "no nginx: install the package nginx")
        self.directory.mkdir()
        (self.directory / "nginx.conf").write_text(self.configuration())
        # The workers of root would run as a user who cannot write to this directory.
        settings = "daemon off; pid nginx.pid;" + (" user root;" if os.geteuid() == 0 else "")
        process = subprocess.Popen([found, "-p", self.directory, "-c", "nginx.conf", "-e", "stderr", "-g", settings])
        try:
            wait_for("nginx", lambda: process.poll() is not None or request(self.url))
            assert process.poll() is None, "nginx has ended"
            yield self
        finally:
            process.terminate()
            process.wait(TIMEOUT)

    def routes(self):
        """(node, session id or "") of each finished request that was not repeated."""
        lines = re.findall(r"^127\.0\.0\.1:(\d+) -?(\S*?)-?$", (self.directory / "routes.txt").read_text(), re.MULTILINE)
        return [(int(port) - self.cluster.base + 1, session) for port, session in lines]

    @contextlib.contextmanager
    def round_robin(self):
        """Asserts that each node gets its part of the requests in the block. Yields a set, which gets the ids of their sessions."""
        before, sessions = len(self.routes()), set()
        yield sessions
        routes = self.routes()[before:]
        counts = collections.Counter(node for node, _ in routes)
        assert all(counts[node] > len(routes) / 5 for node in self.cluster.ids()), counts
        # A stream of an earlier test may end late, so one request does not count as a session.
        sessions.update(session for session, count in collections.Counter(session for _, session in routes).items() if session and count > 2)
        is_forwarded = [not session.startswith(f"{node}.") for node, session in routes if session in sessions]
        assert sum(is_forwarded) >= len(is_forwarded) / 2, "most requests of sessions went to the node of their session"


class PlainNginx(Nginx):
    """Repeats no request that a node has refused, and tries a restarted node again at once."""

    def configuration(self):
        text = re.sub(r"^ *(error_page 503|proxy_intercept_errors) .*\n", "", super().configuration(), flags=re.MULTILINE)
        return re.sub(r"(server 127\.0\.0\.1:\d+)[^;]*;", r"\1 max_fails=0;", text)


class HAProxy:
    """HAProxy in front of a cluster. Clients that cannot be changed choose nodes by the query of their URL.

    `home=N` sends `initialize` to node N, `entry=N` every other POST while that node is up, and `client=NAME` is for `sessions_of`.
    """

    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port_base(2)
        self.directory, self.url = cluster.directory / f"haproxy{self.port}", f"http://localhost:{self.port}/mcp"

    def configuration(self):
        text, *_ = re.findall(r"^```haproxy\n(.*?)^```$", GUIDE, re.DOTALL | re.MULTILINE)
        port = lambda found: self.cluster.base + int(found[1]) - 1
        text = re.sub(r"10\.0\.0\.(\d):8080", lambda found: f"127.0.0.1:{port(found)} port {port(found) + ADMIN_OFFSET}", text)
        text = re.sub(r"maxconn \d+", f"maxconn 1000\n    log stdout format raw local0\n    stats socket ipv4@127.0.0.1:{self.port + 1}", text)
        log = ["log global", "capture response header Mcp-Session-Id len 256", 'log-format "%HQ %[capture.res.hdr(0)]"']
        text = text.replace("bind :8000", "\n    ".join([f"bind 127.0.0.1:{self.port}", *log]))
        for name, condition in (("home", "!{ req.hdr(mcp-session-id) -m found }"), ("entry", "METH_POST")):
            text += "".join(f"    use-server n{node} if {{ url_param({name}) -m str {node} }} {condition}\n" for node in self.cluster.ids())
        return text

    @contextlib.contextmanager
    def started(self):
        found = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
        need(found, "no HAProxy: install the package haproxy")
        self.directory.mkdir()
        (self.directory / "haproxy.cfg").write_text(self.configuration())
        with open(self.directory / "routes.txt", "ab") as routes, open(self.directory / "errors.txt", "ab") as errors:
            process = subprocess.Popen([found, "-db", "-f", "haproxy.cfg"], cwd=self.directory, stdout=routes, stderr=errors)
        try:
            wait_for("HAProxy", lambda: process.poll() is not None or self.nodes_in_use())
            assert process.poll() is None, (self.directory / "errors.txt").read_text()
            yield self
        finally:
            process.terminate()
            process.wait(TIMEOUT)

    def nodes_in_use(self):
        """The nodes that have passed their last health check."""
        with socket.create_connection(("127.0.0.1", self.port + 1), TIMEOUT) as stats, stats.makefile() as lines:
            stats.sendall(b"show stat -1 4 -1\n")
            return {int(row["svname"][1:]) for row in csv.DictReader(lines) if row["status"] == "UP"}

    def sessions_of(self, client):
        """All session ids that nodes have given to a client."""
        return set(re.findall(rf"^\?client={client}(?:&\S*)? (\d+\.\S+)$", (self.directory / "routes.txt").read_text(), re.MULTILINE))
