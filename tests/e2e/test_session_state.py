"""What belongs to a session stays with it: subscriptions, server requests, tasks, and the way back to the server of a resource.

`ERLMCP_LISTEN_S=600` lets a client listen for longer while its server is killed and others compete for slots.
"""

import contextlib
import json
import os
import queue
import random
import signal
import subprocess
import sys
import threading
import time
import urllib.request

import pytest
from node import ROOT, TIMEOUT, request, wait_for

SECONDS = float(os.environ.get("ERLMCP_LISTEN_S", "10"))
SERVER = ROOT / "tests" / "upstream" / "fake_state.py"
UPSTREAM = '[[upstream]]\nname = "{name}"\ncommand = "{python}"\nargs = ["{server}", "{name}"]\ninstances = "{instances}"\n'


class Session:
    """A client with roots: it responds to server requests, and keeps what it is told."""

    def __init__(self, url):
        self.url, self.last, self.told = f"{url}/mcp", 0, queue.Queue()
        self.headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream", "MCP-Protocol-Version": "2025-11-25"}
        client = {"protocolVersion": "2025-11-25", "capabilities": {"roots": {"listChanged": True}}, "clientInfo": {"name": "test", "version": "1"}}
        _, headers, _ = self.post({"jsonrpc": "2.0", "id": 0, "method": "initialize", "params": client})
        self.headers["Mcp-Session-Id"] = headers["mcp-session-id"]
        self.post({"jsonrpc": "2.0", "method": "notifications/initialized"})
        threading.Thread(target=self.listen, daemon=True).start()

    def post(self, message):
        return request(self.url, message, self.headers)

    def listen(self):
        stream = urllib.request.urlopen(urllib.request.Request(self.url, headers=self.headers | {"Accept": "text/event-stream"}), timeout=TIMEOUT)
        # The node is killed when the test ends.
        with contextlib.suppress(ConnectionResetError):
            for line in stream:
                if line.startswith(b"data: {"):
                    self.take(json.loads(line[6:]))

    def take(self, message):
        if message.get("method") == "roots/list":
            self.post({"jsonrpc": "2.0", "id": message["id"], "result": {"roots": [{"uri": "file:///here"}]}})
        else:
            self.told.put(message)

    def ask(self, method, **params):
        self.last += 1
        message = {"jsonrpc": "2.0", "id": self.last, "method": method, "params": params}
        with urllib.request.urlopen(urllib.request.Request(self.url, json.dumps(message).encode(), self.headers), timeout=TIMEOUT) as answer:
            # Server requests wait for their responses, so each line counts when it comes.
            for line in answer:
                line = line.removeprefix(b"data: ")
                message = json.loads(line) if line.startswith(b"{") else {}
                if message.get("id") == self.last and "method" not in message:
                    assert "result" in message, json.dumps(message)
                    return message["result"]
                if message:
                    self.take(message)
        raise AssertionError(f"no response to {method}")

    def call(self, tool, **members):
        return self.ask("tools/call", name=tool, arguments={}, **members)

    def text(self, tool):
        return self.call(tool)["content"][0]["text"]

    def next_update(self):
        message = self.told.get(timeout=TIMEOUT)
        while message["method"].endswith("/list_changed"):
            message = self.told.get(timeout=TIMEOUT)
        assert message["method"] == "notifications/resources/updated", message
        return message["params"]["uri"]


@pytest.fixture
def start(new_node, tmp_path):
    def start(instances="session", names=("a", "b"), more="", idle="", file=None):
        config = tmp_path / "cluster.toml"
        blocks = [UPSTREAM.format(name=name, python=sys.executable, server=SERVER, instances=instances) for name in names]
        if file:
            blocks = [block.replace(f'"{name}"]', f'"{name}", "{file}"]') for name, block in zip(names, blocks, strict=True)]
        config.write_text(more + "".join(block + idle for block in blocks))
        node = new_node(config=config)
        node.init()
        node.start().wait_ready()
        return node

    return start


@pytest.mark.parametrize("instances", ["shared", "session"])
def test_a_link_in_a_result_leads_back_to_the_server_that_gave_it(start, instances):
    client = Session(start(instances).url)
    for name in ["a", "b"] * 5:
        uri = client.call(f"{name}__link")["content"][0]["uri"]
        content = client.ask("resources/read", uri=uri)["contents"][0]
        assert (content["text"], content["uri"]) == (name, uri)


@pytest.mark.parametrize("instances", ["shared", "session"])
def test_updates_come_under_the_name_that_was_subscribed_also_after_the_server_died(start, instances):
    node = start(instances)
    client = Session(node.url)
    servers = lambda: set(subprocess.run(["pgrep", "-P", str(node.process.pid)], capture_output=True).stdout.split())
    client.ask("resources/subscribe", uri="b+memo://1")
    client.call("b__update")
    assert client.next_update() == "b+memo://1"
    before = servers()
    client.call("b__die")
    wait_for("it has died, a moment after its response", lambda: before - servers())
    assert client.next_update() == "b+memo://1", "it may have changed while the server was away"
    if instances == "session":
        with pytest.raises(AssertionError, match="state of this session is gone"):
            client.call("b__update")
    client.call("b__update")
    assert client.next_update() == "b+memo://1"


@pytest.mark.parametrize("instances", ["shared", "session"])
def test_updates_go_on_after_the_configuration_of_their_server_changed(start, tmp_path, instances):
    node = start(instances, names=["a"])
    client = Session(node.url)
    client.ask("resources/subscribe", uri="memo://1")
    config = tmp_path / "cluster.toml"
    config.write_text(config.read_text() + 'env = { CHANGED = "1" }\n')
    assert "changed: a" in node.run("reload").stdout
    assert client.next_update() == "memo://1", "it may have changed while the server was replaced"
    client.call("update")
    assert client.next_update() == "memo://1"


def test_a_server_gets_the_roots_of_its_client_whenever_it_asks(start):
    client = Session(start(names=["a"]).url)
    assert "file:///here" in client.text("roots"), "it asked before its first call"
    client.post({"jsonrpc": "2.0", "method": "notifications/roots/list_changed"})
    wait_for("no call was running when it asked again", lambda: "file:///here" in client.text("roots"))


def test_a_server_that_works_on_a_task_is_not_ended_as_unused(start):
    node = start("shared", names=["a"], idle="idle_s = 1\n")
    pids = lambda: json.loads(request(f"{node.url}/cluster/status")[2])["upstreams"][0]["pids"]
    client = Session(node.url)
    began = time.monotonic()
    assert client.call("work", task={"ttl": 4_000})["task"]["status"] == "working"
    working = pids()
    wait_for("it is ended when the task can be no more", lambda: pids() != working)
    assert time.monotonic() - began >= 4 and not pids(), "it was ended while its task could still run"


def test_evictions_cause_one_warning_and_each_session_is_told(start):
    node = start(names=["a"], more="[gateway]\nprocesses_max = 1\n")
    clients = [Session(node.url) for _ in range(3)]
    for client in clients:
        assert client.text("work") == "worked"
    for client in clients[:2]:
        with pytest.raises(AssertionError, match="state of this session is gone.*gateway.processes_max"):
            client.call("work")
        assert client.text("work") == "worked"
    (warning,) = [line for line in node.log_text().splitlines() if "evicted" in line]
    assert "WARN" in warning and '"a"' in warning and "gateway.processes_max = 1" in warning, warning


def test_operators_see_a_lowered_limit_with_its_reason(start):
    node = start(names=["a"], more="[gateway]\nprocesses_max = 100000\n")
    (shown,) = json.loads(node.run("config", "show", "gateway.processes_max", "--json").stdout)
    if shown["lowered_because"] is None:
        pytest.skip("this machine allows more than two million open files")
    assert shown["in_effect"] < shown["value"] and "open files" in shown["lowered_because"], shown
    limit = {"key": shown["key"], "value": shown["in_effect"], "configured": 100_000, "lowered_because": shown["lowered_because"]}
    assert limit in json.loads(node.run("upstream", "list", "--json").stdout)[0]["limits"]
    for words in [("config", "show"), ("upstream", "list")]:
        assert f"gateway.processes_max = {shown['in_effect']} (lowered from 100000: only" in node.run(*words).stdout


def test_a_client_that_only_listens_does_not_lose_its_server_to_another_one(start):
    node = start(names=["a"], more="[gateway]\nprocesses_max = 2\nclient_percent_max = 100\n")
    listener = Session(node.url)
    listener.ask("resources/subscribe", uri="memo://1")
    others = [Session(node.url) for _ in range(3)]
    for other in others:
        assert other.text("work") == "worked"
    listener.call("update")
    assert listener.next_update() == "memo://1"


def test_a_client_that_only_listens_gets_changes_from_a_url_after_the_server_there_restarted(start, new_node, tmp_path):
    behind = start("shared", names=["a"])
    config = tmp_path / "front.toml"
    config.write_text(f'[[upstream]]\nname = "web"\nurl = "{behind.url}/mcp"\n')
    (tmp_path / "front").mkdir()
    front = new_node(directory=tmp_path / "front", config=config)
    front.init()
    front.start().wait_ready()
    listener = Session(front.url)
    listener.ask("resources/subscribe", uri="memo://1")
    Session(behind.url).call("update")
    assert listener.next_update() == "memo://1"
    behind.process.kill()
    behind.process.wait()
    behind.start().wait_ready()
    assert listener.next_update() == "memo://1", "it may have changed meanwhile"
    Session(behind.url).call("update")
    assert listener.next_update() == "memo://1"


@pytest.mark.parametrize("instances", ["shared", "session"])
def test_a_listener_gets_each_change_whatever_happens_behind_the_node(start, tmp_path, instances):
    seed = int(os.environ.get("ERLMCP_LISTEN_SEED", "7"))
    chance, file = random.Random(seed), tmp_path / "memo"
    file.write_text("0")
    node = start(instances, names=["a"], more="[gateway]\nprocesses_max = 3\nclient_percent_max = 100\n", file=file)
    listener = Session(node.url)
    listener.ask("resources/subscribe", uri="memo://1")
    end, changes, kills = time.monotonic() + SECONDS / 2, 0, 0
    while time.monotonic() < end or changes < 3 or not kills:
        for _ in range(chance.randrange(3)):
            Session(node.url).call("work")
        if chance.random() < 0.4:
            children = [int(pid) for pid in os.popen(f"pgrep -P {node.process.pid}").read().split()]
            for pid in children:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            kills += len(children)
        time.sleep(chance.uniform(0, 0.5))
        while not listener.told.empty():
            listener.told.get()
        file.write_text(str(changes))
        changes += 1
        assert listener.next_update() == "memo://1", f"change {changes} of seed {seed}"
    print(f"\n{changes} changes and {kills} killed servers, ERLMCP_LISTEN_SEED={seed}")
