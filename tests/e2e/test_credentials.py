"""Upstreams that need credentials: a token from a file over HTTPS with a private CA, and variables for a program."""

import http.server
import json
import select
import socket
import ssl
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import pytest
import trustme

from node import request, wait_for

HERE = Path(__file__).parent
SECRETS = ["first-s3cret-token", "second-s3cret-token", "s3cret-of-a-program", "s3cret-in-a-query"]


@pytest.fixture
def protected(tmp_path):
    """(port, token file, CA file) of a server that takes requests only with the token."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    certificate = tmp_path / "server.pem"
    authority.issue_cert("localhost", "tools.test").private_key_and_cert_chain_pem.write_to_path(certificate)
    token = tmp_path / "token"
    token.write_text(f"{SECRETS[0]}\n")
    command = [sys.executable, str(HERE / "python" / "tls_upstream.py"), str(certificate), str(token)]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    yield int(server.stdout.readline()), token, tmp_path / "authority.pem"
    server.kill()
    server.wait()


def config_of(port, token, authority):
    return f"""
[[upstream]]
name = "web"
url = "https://localhost:{port}/mcp?key={SECRETS[3]}"
headers = {{ Authorization = "Bearer ${{file:{token}}}" }}
ca_file = "{authority}"
[[upstream]]
name = "program"
command = "{sys.executable}"
args = ["{HERE.parent / "upstream" / "fake_stdio.py"}"]
env = {{ API_KEY = "${{PROGRAM_KEY}}" }}
"""


def test_a_token_from_a_file_works_and_its_replacement_too_and_no_secret_is_shown(protected, new_node, tmp_path):
    port, token, authority = protected
    config = tmp_path / "cluster.toml"
    config.write_text(config_of(port, token, authority))
    node = new_node(config=config, extra_environment={"PROGRAM_KEY": SECRETS[2], "ERLMCP_LOG": "trace"})
    node.init()
    node.start().wait_ready()

    session = legacy(node)
    assert session("web__whoami") == "welcome"
    token.write_text(f"{SECRETS[1]}\n")
    assert session("web__whoami") == "welcome", "the new token is read after a refusal"

    seen = [node.run(*words).stdout for words in (
        ["config", "show"], ["config", "show", "--json"], ["config", "check"], ["status", "--json"],
        ["upstream", "list", "--json"], ["upstream", "test", "--all"],
    )]
    seen.append(request(f"{node.url}/cluster/status")[2].decode())
    processes = subprocess.run(["ps", "-eww", "-o", "args="], capture_output=True, text=True, errors="replace", check=True).stdout.splitlines()
    assert node.stop() == 0
    seen.append((tmp_path / "node1.log").read_text())
    for secret in SECRETS:
        assert not any(secret in text for text in [*seen, *processes]), f"{secret} was shown"


def legacy(node, tool="web__whoami"):
    """Calls tools in a session of revision 2025-11-25."""
    headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}

    def ask(method, params, **more):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return request(f"{node.url}/mcp", body, headers | more)

    who = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    session = {"Mcp-Session-Id": ask("initialize", who)[1]["Mcp-Session-Id"]}

    def call(name):
        answer = json.loads(ask("tools/call", {"name": name, "arguments": {}}, **session)[2])
        return answer["result"]["content"][0]["text"]

    wait_for("the upstream is there", lambda: call(tool))
    return call


class Proxy(http.server.BaseHTTPRequestHandler):
    """Leads every request to the server at port `target`, with TLS or into TLS, and keeps what it was asked."""

    def do_CONNECT(self):
        self.note()
        self.send_response(200)
        self.end_headers()
        ends = {self.connection: socket.create_connection(("localhost", self.server.target))}
        ends |= {there: here for here, there in ends.items()}
        while True:
            for ready in select.select(list(ends), [], [])[0]:
                data = ready.recv(65536)
                if not data:
                    return
                ends[ready].sendall(data)

    def do_POST(self):
        self.note()
        body = self.rfile.read(int(self.headers["Content-Length"]))
        url = f"https://localhost:{self.server.target}/mcp"
        onward = urllib.request.Request(url, body, {"Authorization": self.headers["Authorization"]})
        open_url = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
        ).open
        with open_url(onward) as answer:
            found = answer.read()
            self.send_response(answer.status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(found)))
        self.end_headers()
        self.wfile.write(found)

    def note(self):
        self.server.asked.add((self.command, self.path, self.headers["Proxy-Authorization"]))

    def log_message(self, *_):
        pass


def test_upstreams_are_reached_through_the_proxy_that_the_environment_names(protected, new_node, tmp_path):
    port, token, authority = protected
    proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    proxy.target, proxy.asked, proxy.daemon_threads = port, set(), True
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    config = tmp_path / "cluster.toml"
    config.write_text("".join(f"""
[[upstream]]
name = "{scheme}"
url = "{scheme}://tools.test/mcp"
headers = {{ Authorization = "Bearer ${{file:{token}}}" }}
ca_file = "{authority}"
""" for scheme in ("http", "https")))
    address = f"http://me:s3cret-of-a-proxy@127.0.0.1:{proxy.server_port}"
    node = new_node(config=config, extra_environment={"HTTP_PROXY": address, "HTTPS_PROXY": address})
    node.init()
    node.start().wait_ready()
    session = legacy(node, "https__whoami")
    assert [session("https__whoami"), session("http__whoami")] == ["welcome", "welcome"]
    assert node.stop() == 0
    proxy.shutdown()

    credentials = "Basic bWU6czNjcmV0LW9mLWEtcHJveHk="
    assert ("CONNECT", "tools.test:443", credentials) in proxy.asked, proxy.asked
    assert ("POST", "http://tools.test/mcp", credentials) in proxy.asked, proxy.asked
    log = (tmp_path / "node1.log").read_text()
    assert "reached through a proxy" in log and "s3cret" not in log, log


def test_a_missing_variable_or_file_stops_the_start_and_is_named(new_node, tmp_path):
    for section, named in [
        ('command = "true"\nenv = { KEY = "${MISSING_1}" }', "env.KEY: the variable MISSING_1 is not set"),
        ('url = "https://h/mcp"\nheaders = { X-Key = "${file:/none}" }', "headers.X-Key: cannot read /none"),
        ('url = "https://h/mcp"\nca_file = "/none.pem"', "ca_file: cannot use /none.pem"),
    ]:
        config = tmp_path / "cluster.toml"
        config.write_text(f'[[upstream]]\nname = "web"\n{section}\n')
        node = new_node(config=config)
        node.init()
        done = node.run("start", "--id", "1")
        assert done.returncode == 1 and f'upstream "web": {named}' in done.stderr, done.stderr
