"""Changing upstreams without a restart, and finding out why one does not work."""

import json
import signal
import socket
import sys
import threading
import time

from node import MODERN_META, ROOT, TIMEOUT, call_tool, request, wait_for

FAKE = ROOT / "tests" / "upstream" / "fake_stdio.py"
CALLS_A_SECOND = 100


def program(name, *args, command=sys.executable, more=""):
    return f'[[upstream]]\nname = "{name}"\ncommand = "{command}"\nargs = {json.dumps([str(arg) for arg in args])}\n{more}\n'


def tools(node):
    headers = {
        "Content-Type": "application/json",
        "Accept": "application/json, text/event-stream",
        "MCP-Protocol-Version": "2026-07-28",
        "Mcp-Method": "tools/list",
    }
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/list", "params": {"_meta": MODERN_META}}
    return {tool["name"] for tool in json.loads(request(f"{node.url}/mcp", body, headers)[2])["result"]["tools"]}


class Calls(threading.Thread):
    """Calls one tool at a steady rate, and keeps what failed."""

    def __init__(self, node, tool):
        super().__init__(daemon=True)
        self.node, self.tool, self.over, self.done, self.failures = node, tool, threading.Event(), 0, []

    def run(self):
        due = time.monotonic()
        while not self.over.is_set():
            try:
                call_tool(self.node.url, self.tool, {"text": "x"})
            except (AssertionError, OSError) as error:
                self.failures.append(repr(error))
            self.done += 1
            due += 1 / CALLS_A_SECOND
            time.sleep(max(0.0, due - time.monotonic()))

    def stop(self):
        self.over.set()
        self.join(TIMEOUT)
        assert not self.failures, self.failures[:3]
        assert self.done > 0


def test_upstreams_change_while_clients_call_and_nothing_fails(new_node, tmp_path):
    config = tmp_path / "cluster.toml"
    kept = program("kept", FAKE)
    config.write_text(kept + program("removed", FAKE) + program("changed", FAKE))
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()
    wait_for("the tools", lambda: {"kept__echo", "removed__echo", "changed__echo"} <= tools(node))
    pids = lambda: {one["name"]: one["pids"] for one in json.loads(node.run("upstream", "list", "--json").stdout)}
    before = pids()
    calls = Calls(node, "kept__echo")
    calls.start()

    config.write_text(kept + program("changed", FAKE, more='deny = ["echo"]') + program("added", FAKE) + "[raft]\nheartbeat_ms = 100\n")
    tried = node.run("reload", "--dry-run")
    assert "new: added" in tried.stdout and "removed__echo" in tools(node), "a dry run changes nothing"
    done = node.run("reload")
    assert done.returncode == 0 and done.stdout == tried.stdout.replace("dry run, nothing was applied: ", "") != tried.stdout, done
    for part in ["new: added", "removed: removed", "changed: changed", "Restart the node for: raft.heartbeat_ms"]:
        assert part in done.stdout, done.stdout
    wait_for("the new tools", lambda: "added__echo" in (now := tools(node)) and not {"removed__echo", "changed__echo"} & now)
    assert pids()["kept"] == before["kept"], "what did not change goes on"

    config.write_text("[[upstream]\n")
    done = node.run("reload")
    assert done.returncode == 1 and "cluster.toml:1: unclosed" in done.stderr, done.stderr
    token = (tmp_path / "data" / "cluster1" / "admin.token").read_text().strip()
    status, _, text = request(f"{node.url}/cluster/reload", {}, {"Authorization": f"Bearer {token}"})
    assert status == 409 and b"nothing was changed" in text and b"cluster.toml:1: unclosed" in text, text
    assert "added__echo" in tools(node)

    config.write_text(kept)
    for ignored in (signal.SIGUSR1, signal.SIGUSR2):
        node.process.send_signal(ignored)
    node.process.send_signal(signal.SIGHUP)
    # One upstream alone has no prefix; the names with one still work for clients that know them.
    wait_for("SIGHUP does the same", lambda: tools(node) == {name for name in tools(node) if "__" not in name})
    assert node.process.poll() is None
    calls.stop()
    assert node.stop() == 0


def test_each_broken_upstream_is_listed_with_its_cause(new_node, tmp_path):
    with socket.socket() as closed, socket.socket() as silent:
        closed.bind(("127.0.0.1", 0))
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        script = tmp_path / "script.py"
        script.write_text("import sys; sys.exit('no API key')")
        mute = tmp_path / "mute"
        mute.write_text("#!/bin/sh\n")
        broken = {
            "typo": (program("typo", command="mcp-server-tmie"), "program not found: mcp-server-tmie"),
            "folder": (program("folder", FAKE, more='cwd = "/nonexistent"'), "working directory not found: /nonexistent"),
            "exits": (program("exits", script), "no API key"),
            "rights": (program("rights", command=mute), "program not executable: "),
            "silent": (program("silent", "-c", "import time; time.sleep(100)"), "it has not responded yet"),
            "chatty": (program("chatty", "-c", "print('hello'); import time; time.sleep(100)"), "it has not responded yet"),
            "port": (f'[[upstream]]\nname = "port"\nurl = "http://127.0.0.1:{closed.getsockname()[1]}/mcp"\n', "onnection refused"),
            "name": ('[[upstream]]\nname = "name"\nurl = "http://no-such-host.invalid/mcp"\n', "dns error"),
        }
        config = tmp_path / "cluster.toml"
        works = program("works", FAKE)
        config.write_text(works + "".join(section for section, _ in broken.values()))
        node = new_node(config=config, extra_environment={"ERLMCP_GATEWAY_START_WAIT_MS": "0"})
        node.init()
        node.start().wait_ready()

        def unexplained():
            lines = {line.split()[0]: line for line in node.run("upstream", "list").stdout.splitlines() if line}
            return [lines[name] for name, (_, cause) in broken.items() if cause not in lines[name]]

        wait_for("each cause", lambda: not unexplained(), every=0.3)
        page = node.run("status").stdout
        print(page, node.run("upstream", "list").stdout, sep="\n")
        assert "program not found: mcp-server-tmie" in page and len(page.splitlines()) <= 24

        tested = node.run("upstream", "test", "works")
        assert tested.returncode == 0 and "handshake" in tested.stdout and "tools" in tested.stdout, tested
        tested = node.run("upstream", "test", "exits")
        assert tested.returncode == 1 and "no API key" in tested.stdout and "not usable: exits" in tested.stderr, tested
        assert node.stop() == 0
