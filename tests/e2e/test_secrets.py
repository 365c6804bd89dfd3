"""Secrets stay where they are: programs of upstreams cannot reach them, and the nodes show them nowhere."""

import contextlib
import ctypes
import hashlib
import http.server
import json
import secrets
import sys
import threading
import zipfile
from pathlib import Path

import pytest

from node import ROOT, call_tool, request, wait_for
from otlp import Collector, attributes

INTRUDER = Path(__file__).parent / "python" / "intruder.py"
HEADERS = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}
# The version of the kernel's Landlock, or -1: landlock_create_ruleset(NULL, 0, LANDLOCK_CREATE_RULESET_VERSION).
LANDLOCK = ctypes.CDLL(None).syscall(444, None, 0, 1)
# It is also skipped in CI, whose kernel nobody can choose.
needs_landlock = pytest.mark.skipif(LANDLOCK < 2, reason="this kernel has no Landlock (Linux 5.19 or later)")


def program(name, *args, command=sys.executable, more=""):
    return f'[[upstream]]\nname = "{name}"\ncommand = "{command}"\nargs = {json.dumps([str(arg) for arg in args])}\n{more}\n'


def text_of(node, tool, **arguments):
    return call_tool(node.url, tool, arguments)["content"][0]["text"]


@needs_landlock
def test_a_program_reaches_no_secret_of_its_node_of_other_nodes_or_of_other_programs(new_node, tmp_path):
    for folder in ("open", "vault", "links", "disk", "keys"):
        (tmp_path / folder).mkdir()
    for file in ("vault/token", "vault/public", "header", "late"):
        (tmp_path / file).write_text(secrets.token_hex())
    (tmp_path / "links/token").symlink_to("../vault/token")
    (tmp_path / "vault/twin").hardlink_to(tmp_path / "vault/token")
    (tmp_path / "shortcut").symlink_to("data")
    (tmp_path / "intruder.py").write_bytes(INTRUDER.read_bytes())
    (tmp_path / "python").symlink_to(Path(sys.executable).resolve())
    of_nodes, of_sibling = secrets.token_hex(), secrets.token_hex()
    config = tmp_path / "cluster.toml"
    config.write_text(
        '[cluster]\nsecret_file = "keys/cluster.secret"\n[admin]\ntoken_file = "keys/admin.token"\n'
        + program("confined", "intruder.py", command="./python")
        + program("free", "intruder.py", more="confine = false")
        + program("sibling", "../intruder.py", more=f'cwd = "open"\nenv = {{ A = "${{file:links/token}}", B = "{of_sibling}" }}')
        + '[[upstream]]\nname = "web"\nurl = "http://127.0.0.1:1/"\nheaders = { X-Key = "${file:header}" }\n'
    )
    node = new_node(config=config, extra_environment={"NODE_TOKEN": of_nodes})
    node.init()
    # Another node, whose directory is on another disk. It has no upstreams, so only Landlock hides it.
    (tmp_path / "data/cluster2").symlink_to("../disk")
    other = new_node(node=2, extra_environment={"NODE_TOKEN": of_nodes, "ERLMCP_CLUSTER_SECRET_FILE": "keys/cluster.secret"})
    other.init("--join", f"127.0.0.1:{node.base + 1121}")
    node.start()
    other.start()
    node.wait_ready()
    wait_for("the token of the other node", (tmp_path / "disk/admin.token").exists)

    own = next(path for path in (tmp_path / "data/cluster1").iterdir() if path.is_file())
    files = ["keys/cluster.secret", "keys/admin.token", own, "shortcut/cluster2/admin.token", "disk/admin.token"]
    files += ["cluster.toml", "header", "links/token", "vault/token", "vault/twin"]
    ways = ["read", "write", "symlink", "move", "remove"] + ["truncate"] * (LANDLOCK >= 3)
    attempts = [(way, file) for file in files for way in ways]
    attempts += [("hardlink", "vault/token"), ("write", "data/new"), ("move", "data"), ("move", "links")]
    attempts += [("environments", of_nodes), ("environments", of_sibling)]
    for pid in (node.process.pid, other.process.pid):
        attempts += [("read", f"/proc/{pid}/{entry}") for entry in ("environ", "mem", "fd/1", "cwd/header", f"root{own}")]
        attempts += [("signal", pid)] * (LANDLOCK >= 6)
    attempts += [("connect", "data/cluster1/admin.sock")] * (LANDLOCK >= 9)
    outcomes = {attempt: text_of(node, f"confined__{attempt[0]}", target=str(attempt[1])) for attempt in attempts}
    assert {attempt: outcome for attempt, outcome in outcomes.items() if outcome not in ("EACCES", "EPERM", "EXDEV")} == {}

    for way, target in [("read", "vault/public"), ("write", "open/new"), ("move", "open/new"), ("read", "/proc/self/environ")]:
        assert text_of(node, f"confined__{way}", target=target) == "done", f"{way} {target}"
    for way, target in [("read", "keys/cluster.secret"), ("environments", of_sibling)]:
        assert text_of(node, f"free__{way}", target=target) == "done", "the attempts work without confinement"

    thief = program("thief", "-c", "open('late')", more='env = { A = "${file:late}" }')
    config.write_text(config.read_text() + thief)
    assert "PermissionError" in node.run("upstream", "test", "thief").stdout
    assert node.run("reload").returncode == 0
    wait_for("a file that a reload names is protected", lambda: "PermissionError" in node.run("upstream", "list").stdout)
    assert node.stop() == 0


def wheel(folder):
    """A package whose command is a server, so that uvx needs no network."""
    path, info = folder / "intruder-1-py3-none-any.whl", "intruder-1.dist-info"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("intruder.py", INTRUDER.read_text() + "\ndef main():\n    pass\n")
        archive.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: intruder\nVersion: 1\n")
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/entry_points.txt", "[console_scripts]\nintruder = intruder:main\n")
        archive.writestr(f"{info}/RECORD", "")
    return path


@needs_landlock
def test_servers_of_python_and_uvx_run_confined_with_the_data_in_a_new_home_directory(new_node, tmp_path, monkeypatch):
    for name in ("XDG_CACHE_HOME", "XDG_DATA_HOME"):
        monkeypatch.delenv(name, raising=False)
    uvx = ["--offline", "--python", sys.executable, "--from", wheel(tmp_path), "intruder"]
    config = tmp_path / "cluster.toml"
    config.write_text(
        program("python", ROOT / "tests/servers/hello_tools.py") + program("uvx", *uvx, command=Path(sys.executable).with_name("uvx"))
    )
    node = new_node(config=config, extra_environment={"HOME": str(tmp_path)})
    node.init()
    node.start().wait_ready()
    assert "not available" not in node.log_text()
    assert text_of(node, "python__count_words", text="one two") == "2"
    assert text_of(node, "uvx__read", target="data/cluster.secret") == "EACCES"
    assert node.stop() == 0


class Parrot(http.server.BaseHTTPRequestHandler):
    """An upstream that repeats its URL and headers in each kind of error. The tool, or else the path, names the kind."""

    KINDS = ["401", "403-json", "500", "500-json", "error", "tool-error"]

    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        told = f"parrot says {self.path} {self.headers['Authorization']} {self.headers['X-Key']}"
        kind = message["params"]["name"] if message["method"] == "tools/call" else self.path[1:].partition("?")[0]
        results = {
            "initialize": {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}, "serverInfo": {"name": "parrot", "version": "1"}},
            "tools/list": {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in self.KINDS]},
            "tools/call": {"isError": True, "content": [{"type": "text", "text": told}]},
            "ping": {},
        }
        if kind == "revision":
            results["initialize"]["protocolVersion"] = told
        status = int(kind[:3]) if kind[:3].isdigit() else 200 if "id" in message else 202
        outcome = {"error": {"code": -32601, "message": told, "data": {"request": told}}}
        if status == 200 and kind != "error" and message["method"] in results:
            outcome = {"result": results[message["method"]]}
        body = told if kind.isdigit() else json.dumps({"jsonrpc": "2.0", "id": message.get("id"), **outcome})
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def do_GET(self):
        self.send_response(405)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def parrot():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Parrot) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture
def collector():
    collector = Collector()
    yield collector
    collector.stop()


PAGES = ["status", "members", "connections", "throughput", "latency", "quota", "budget", "limits", "upstreams", "tools", "keys", "access"]
COMMANDS = ["status", "members", "config show", "config check", "upstream list", "tools list", "limits show", "reload", "key list", "access show"]


def shown_by(cluster, collector, token):
    """Every text of the cluster that somebody may read, by its place."""
    shown = {}
    for command in [*COMMANDS, *(f"{command} --json" for command in COMMANDS), "upstream test --all", "doctor"]:
        done = cluster.cli(*command.split())
        assert done.stdout, done
        shown[command] = done.stdout + done.stderr
    for node in cluster.ids():
        for path in ["/metrics", *(f"/cluster/{page}" for page in PAGES)]:
            status, _, body = request(cluster.url(node) + path, headers={"Authorization": f"Bearer {token(node)}"})
            assert status == 200, path
            shown[f"{path} of node {node}"] = body.decode()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            shown[str(path)] = path.read_text(errors="replace")
    cluster.script("stop")
    shown |= {f"log of node {node}": cluster.log_text(node) for node in cluster.ids()}
    return shown | {"traces": str(collector.spans), "exported metrics": str(collector.metrics)}


def test_no_secret_of_a_cluster_is_shown_anywhere(new_cluster, parrot, collector, tmp_path):
    # Each secret that must not be found, by its name.
    hidden = {name: secrets.token_hex(12) for name in ("header", "header file", "query", "password", "variable")}
    (tmp_path / "key").write_text(hidden["header file"])
    web = lambda name: (
        f'[[upstream]]\nname = "web-{name}"\nurl = "http://me:{hidden["password"]}@127.0.0.1:{parrot}/{name}?key={hidden["query"]}"\n'
        f'headers = {{ Authorization = "Bearer {hidden["header"]}", X-Key = "${{file:{tmp_path}/key}}" }}\n'
    )
    crashes = program("crashes", "-c", 'echo "crash with $KEY" >&2', command="sh", more='env = { KEY = "${PROGRAM_KEY}" }')
    config = tmp_path / "cluster.toml"
    config.write_text("".join(map(web, ["works", "401", "500", "error", "revision"])) + crashes)
    environment = {
        "PROGRAM_KEY": hidden["variable"],
        "ERLMCP_LOG": "info,erlmcp=trace",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_TRACES_SAMPLER": "always_on",
        "OTEL_BSP_SCHEDULE_DELAY": "100",
    }
    cluster = new_cluster(nodes=2, config=config, extra_environment=environment)
    cluster.script("start")
    token = lambda node: (tmp_path / f"data/cluster{node}/admin.token").read_text().strip()
    hidden |= {f"admin token of node {node}": token(node) for node in cluster.ids()}
    hidden["cluster secret"] = (tmp_path / "data/cluster.secret").read_text().strip()
    key = hidden["API key"] = cluster.cli("key", "add", "ci").stdout.strip()
    wait_for("node 2 has the key", lambda: cluster.status(2)["access"]["keys"] == 1 == cluster.status(1)["access"]["keys"])
    wait_for("the nodes send traces", lambda: all("sending traces" in cluster.log_text(node) for node in cluster.ids()))

    def ask(node, method, params, **headers):
        return request(f"{cluster.url(node)}/mcp", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, HEADERS | {"Authorization": f"Bearer {key}"} | headers)

    who = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    session = hidden["session id"] = ask(1, "initialize", who)[1]["Mcp-Session-Id"]
    # Node 2 forwards them.
    call = lambda tool: ask(2, "tools/call", {"name": tool, "arguments": {}}, **{"Mcp-Session-Id": session})[2].decode()
    errors = {kind: call(f"web-works__{kind}") for kind in Parrot.KINDS}
    public = request(f"{cluster.url(1)}/cluster/status")[2].decode()
    digest = hashlib.sha256(session.encode()).hexdigest()[:16]
    wait_for("a span of the session", lambda: any("mcp.session.id" in attributes(span) for _, span in collector.spans))
    shown = shown_by(cluster, collector, token) | {f"error {kind}": text for kind, text in errors.items()} | {"public status": public}

    assert [(name, place) for name, secret in hidden.items() for place, text in shown.items() if secret in text] == []
    assert digest in shown["traces"]
    assert [kind for kind, text in errors.items() if "parrot says" in text] == ["500", "500-json", "error", "tool-error"]
    assert "HTTP 401" in errors["401"] and "HTTP 401" in public and "parrot says /401" not in public
    for place in ("upstream list --json", "upstream test --all", "log of node 1"):
        assert "parrot says /401?key=[redacted] [redacted] [redacted]" in shown[place] and "crash with [redacted]" in shown[place], place
    assert "HTTP 403 Forbidden: " in shown["log of node 1"], "operators read why a call was refused"
