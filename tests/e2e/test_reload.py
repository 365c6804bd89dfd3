"""What `erlmcp-node reload` applies, on which threads, and what `allow` and `deny` tell an operator."""

import json
import os
import re
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from node import MODERN_META, TIMEOUT, call_tool, request, tool_request, wait_for
from test_upstream_commands import FAKE, program, tools

FOLDING = FAKE.with_name("fake_folding.py")


class KeyServer(BaseHTTPRequestHandler):
    """A modern MCP server whose tool returns the headers of its request."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        result = {
            "server/discover": {"supportedVersions": ["2026-07-28"], "capabilities": {"tools": {}}},
            "tools/list": {"tools": [{"name": "key", "inputSchema": {"type": "object"}}]},
            "tools/call": {"content": [], "headers": {name.lower(): value for name, value in self.headers.items()}},
        }.get(message["method"])
        outcome = {"result": result} if result else {"error": {"code": -32601, "message": "no"}}
        body = json.dumps({"jsonrpc": "2.0", "id": message.get("id"), **outcome}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def web_port():
    with ThreadingHTTPServer(("127.0.0.1", 0), KeyServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture
def started(new_node, tmp_path):
    def start(text):
        config = tmp_path / "cluster.toml"
        config.write_text(text)
        node = new_node(config=config)
        node.init()
        return node.start().wait_ready(), config

    return start


def reload(node, *words):
    done = node.run("reload", "--json", *words)
    assert done.returncode == 0, done
    return json.loads(done.stdout)[0]["changes"]


def test_an_upstream_that_a_reload_adds_does_no_io_on_the_threads_of_raft(started, web_port):
    node, config = started("")
    config.write_text(f'[[upstream]]\nname = "added"\nurl = "http://127.0.0.1:{web_port}/"\n')
    reload(node)
    assert "key" in tools(node)
    proc = Path(f"/proc/{node.process.pid}")

    def target(descriptor):
        try:
            return os.readlink(proc / "fd" / descriptor)
        except FileNotFoundError:
            return None

    def sockets(column, port):
        rows = [row.split() for row in (proc / "net" / "tcp").read_text().splitlines()[1:]]
        return {f"socket:[{row[9]}]" for row in rows if int(row[column].split(":")[1], 16) == port}

    # A socket is in the epoll set of the runtime that opened it. That of the clients also has their port.
    of_clients, to_upstream = sockets(1, node.base), sockets(2, web_port)
    epolls = [fd for fd in os.listdir(proc / "fd") if target(fd) == "anon_inode:[eventpoll]"]
    sets = [{target(fd) for fd in re.findall(r"^tfd:\s+(\d+)", (proc / "fdinfo" / one).read_text(), re.M)} for one in epolls]
    assert any(not of_clients & polled for polled in sets), "Raft has a runtime of its own"
    using = [polled for polled in sets if to_upstream & polled]
    assert using and all(of_clients & polled for polled in using), (to_upstream, of_clients, sets)


def test_reloads_at_once_leave_one_of_the_configurations(started, tmp_path):
    def text(name):
        return program(f"{name}1", FOLDING, name) + program(f"{name}2", FOLDING, name)

    node, config = started(text("a"))
    headers = {"Authorization": "Bearer " + (tmp_path / "data" / "cluster1" / "admin.token").read_text().strip()}

    def change_and_reload(name):
        own = tmp_path / f"{threading.get_ident()}.toml"
        own.write_text(text(name))
        own.replace(config)
        return request(f"{node.url}/cluster/reload", {}, headers)[0]

    with ThreadPoolExecutor(4) as pool:
        for _ in range(6):
            assert list(pool.map(change_and_reload, "abab")) == [200] * 4
            name = "a" if config.read_text() == text("a") else "b"
            assert [one["name"] for one in json.loads(node.run("upstream", "list", "--json").stdout)] == [f"{name}1", f"{name}2"]
            assert {tool for tool in tools(node) if "__" in tool} == {f"{name}1__{name}", f"{name}2__{name}"}
            call_tool(node.url, f"{name}2__{name}", {})


def test_a_reload_applies_rates_and_the_log_level_and_a_dry_run_does_not(started):
    node, config = started(program("a", FOLDING, "paid") + program("b", FOLDING, "free"))

    def statuses(tool):
        body, headers = tool_request(tool, {})
        return {request(f"{node.url}/mcp", body.encode(), headers)[0] for _ in range(12)}

    before = config.read_text()
    config.write_text(before + '[limits]\nexempt = []\ntools = ["a__*=1"]\n[telemetry]\nlog = "debug"\n')
    tried = reload(node, "--dry-run")
    assert tried["dry_run"] and tried["needs_restart"] == []
    assert sorted(tried["applied"]) == ["limits.exempt", "limits.tools", "telemetry.log"]
    assert statuses("paid") == statuses("unknown") == {200} and "a request failed" not in node.log_text()
    assert reload(node) == tried | {"dry_run": False}
    assert 429 in statuses("paid") and statuses("free") == statuses("unknown") == {200} and "a request failed" in node.log_text()
    assert reload(node)["applied"] == []

    config.write_text(before + '[telemetry]\nlog = "loud"\n')
    for words in [("--dry-run",), ()]:
        done = node.run("reload", *words)
        assert done.returncode == 1 and "telemetry.log" in done.stderr, done
    assert 429 in statuses("paid"), "nothing was changed"
    config.write_text(before)
    node.process.send_signal(signal.SIGHUP)
    wait_for("no limit", lambda: statuses("paid") == {200})


def test_a_reload_reads_secret_files_again_and_no_header_of_a_client_reaches_the_upstream(started, web_port, tmp_path):
    token = tmp_path / "token"
    token.write_text("first-secret\n")
    web = f'[[upstream]]\nname = "web"\nurl = "http://127.0.0.1:{web_port}/"\nheaders = {{ X-Key = "${{file:{token}}}" }}\n'
    node, _ = started(program("local", FOLDING, "t", more=f'env = {{ TOKEN = "${{file:{token}}}" }}') + web + program("other", FOLDING))

    def secrets():
        call_tool(node.url, "local__t", {})
        pid = json.loads(node.run("upstream", "list", "--json").stdout)[0]["pids"][0]
        environment = dict(one.split("=", 1) for one in Path(f"/proc/{pid}/environ").read_text().split("\0") if one)
        return {environment["TOKEN"], call_tool(node.url, "web__key", {})["headers"]["x-key"]}

    assert secrets() == {"first-secret"} and reload(node)["changed"] == []
    token.write_text("second-secret\n")
    assert reload(node, "--dry-run")["changed"] == ["local", "web"] and secrets() == {"first-secret"}
    assert reload(node)["changed"] == ["local", "web"] and secrets() == {"second-secret"}
    assert reload(node)["changed"] == [] and "-secret" not in node.log_text()
    token.unlink()
    assert node.run("reload", "--dry-run").returncode == node.run("reload").returncode == 1

    body, headers = tool_request("web__key", {})
    assert b"admin" not in request(f"{node.url}/mcp", body.encode(), headers | {"Mcp-Param-Admin": "1"})[2].lower()


def test_an_operator_sees_which_tools_are_hidden_and_which_entries_match_nothing(started):
    git = program("git", FOLDING, "git_add", "git_commit", "git_log", "git_reset", more='deny = ["git__git_commit", "git_rest", "*_add"]')
    node, _ = started(git + program("crm", FOLDING, "customer", "export", more='allow = ["crm__customer"]'))
    assert {tool for tool in tools(node) if "__" in tool} == {"git__git_log", "git__git_reset", "crm__customer"}
    hidden = {tool["name"]: tool["hidden_because"] for tool in json.loads(node.run("tools", "list", "--json").stdout)}
    assert hidden == {
        "git__git_add": 'deny has "*_add"',
        "git__git_commit": 'deny has "git__git_commit"',
        "git__git_log": None,
        "git__git_reset": None,
        "crm__customer": None,
        "crm__export": "no entry of allow matches",
    }
    assert re.search(r"^crm__export +crm +export +hidden +no entry of allow matches$", node.run("tools", "list").stdout, re.M)
    for text in [node.log_text(), node.run("upstream", "list").stdout, node.run("upstream", "test", "--all").stdout]:
        assert re.findall(r"(\w+ entry \S+) matches no tool", text) == ['deny entry "git_rest"'], text
    assert request(f"{node.url}/cluster/tools")[0] == 401 and b"git_rest" not in request(f"{node.url}/cluster/status")[2]


def test_a_call_that_waits_for_a_start_delays_no_other_message_and_follows_the_next_reload(started):
    node, config = started("")
    node.stop()
    common = f'[gateway]\nstart_wait_ms = 600000\n[tcp]\nlisten = "127.0.0.1:{node.base + 5}"\n' + program("up", FOLDING, "t", more='prefix = "up"')
    config.write_text(common)
    node.start().wait_ready()
    config.write_text(common + program("slow", "3600", command="sleep", more="start_timeout_s = 3600"))
    reload(node)
    with socket.create_connection(("127.0.0.1", node.base + 5), TIMEOUT) as client, client.makefile() as lines:
        for number, (method, tool) in enumerate([("tools/call", "slow__t"), ("tools/list", None), ("tools/call", "up__t")]):
            message = {"jsonrpc": "2.0", "id": number, "method": method, "params": {"name": tool, "_meta": MODERN_META}}
            client.sendall(json.dumps(message).encode() + b"\n")
        assert json.loads(lines.readline())["id"] == 2
        config.write_text(common + program("slow", FOLDING, "t"))
        reload(node)
        late = {message["id"]: message for message in (json.loads(lines.readline()) for _ in range(2))}
        assert "result" in late[0] and "slow__t" in str(late[1]), late
