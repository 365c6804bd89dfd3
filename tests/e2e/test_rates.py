"""Limits on the rates of single clients: one that sends as fast as it can does not get another refused, and is blocked in the end.

The flood takes 4 s; `ERLMCP_FLOOD_S=20` is the long form. Loopback has no limits by default, so the tests take that away.
"""

import ast
import collections
import json
import multiprocessing
import os
import resource
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from crowd import HEAD
from node import MODERN_META, ROOT, TIMEOUT, request, wait_for

sys.path.insert(0, str(ROOT / "tests" / "clients"))
import matrix  # noqa: E402

SECONDS = float(os.environ.get("ERLMCP_FLOOD_S", "4"))
HONEST_A_SECOND = 40
CONFIG = """
[limits]
burst_s = 2
exempt = []
block_s = 3600
{more}
"""


def call(tool="echo"):
    params = {"name": tool, "arguments": {"text": "x"}, "_meta": MODERN_META}
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}).encode()
    return HEAD.encode() % len(body) + body


class Client:
    """A connection from an address of its own."""

    def __init__(self, port, address):
        self.socket = socket.socket()
        self.socket.settimeout(TIMEOUT)
        self.socket.bind((address, 0))
        self.socket.connect(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.read = self.socket.makefile("rb")

    def response(self):
        """Status, headers and body of the next response."""
        status, headers = int(self.read.readline().split()[1]), {}
        while (line := self.read.readline().strip()) != b"":
            name, _, value = line.decode().partition(":")
            headers[name.lower()] = value.strip()
        return status, headers, self.read.read(int(headers.get("content-length", 0)))

    def statuses(self, data, count):
        """Sends `count` requests at once; the status of each response."""
        self.socket.sendall(data)
        for _ in range(count):
            yield self.response()[0]


def flood(port, is_refused, is_over, results):
    """As many calls as one process can send, 50 at once."""
    client, answers, data = Client(port, "127.0.0.2"), collections.Counter(), call() * 50
    while not is_over.is_set():
        answers.update(client.statuses(data, 50))
        if 429 in answers:
            is_refused.set()
    results.put(answers)


def p99_ms(port, seconds):
    """The 99th percentile of an honest client's latency. A call counts from the moment at which it was due."""
    client, began, took = Client(port, "127.0.0.3"), time.monotonic(), []
    for number in range(int(seconds * HONEST_A_SECOND)):
        due = began + number / HONEST_A_SECOND
        # After a stall it does not catch up faster than its limit allows.
        time.sleep(max(1 / 50 if time.monotonic() > due + 1 else 0.0, due - time.monotonic()))
        assert list(client.statuses(call(), 1)) == [200], "an honest client was refused"
        took.append(time.monotonic() - due)
    return sorted(took)[len(took) * 99 // 100] * 1000


@pytest.fixture
def limited(new_node, tmp_path):
    def make(more=""):
        config = tmp_path / "cluster.toml"
        config.write_text(CONFIG.format(more=more))
        node = new_node(config=config)
        node.init()
        return node.start().wait_ready()

    return make


def test_a_client_that_floods_is_limited_and_another_is_never_refused(limited, measured):
    node = limited("tool_calls_per_second = 50\nblock_after_violations = 0")
    measured["alone: p99_ms"] = p99_ms(node.base, SECONDS)
    is_refused, is_over, results = multiprocessing.Event(), multiprocessing.Event(), multiprocessing.Queue()
    flooding = multiprocessing.Process(target=flood, args=(node.base, is_refused, is_over, results), daemon=True)
    began = time.monotonic()
    flooding.start()
    try:
        assert is_refused.wait(TIMEOUT), "the flood is not refused"
        measured["beside: p99_ms"] = p99_ms(node.base, SECONDS)
        with measured.timed("readyz_s"):
            assert request(f"{node.url}/readyz")[0] == 200
    finally:
        is_over.set()
    answers = results.get(timeout=TIMEOUT)
    # 50 per second, and the burst.
    assert answers[200] <= 50 * (time.monotonic() - began) + 100, answers


def flood_until_refused(port, results):
    """Sends the cheapest message, so that a debug build reads it faster than the rate. Reports the first refusal."""
    client, data = Client(port, "127.0.0.2"), (HEAD.encode() % 1 + b"x") * 200
    while True:
        client.socket.sendall(data)
        if refused := [response for response in [client.response() for _ in range(200)] if response[0] == 429]:
            return results.put(refused[0])


class Agent:
    """An honest legacy client in an office, with a connection for requests and one for its event stream."""

    def __init__(self, port):
        self.client, self.stream, self.session = Client(port, "127.0.0.3"), Client(port, "127.0.0.3"), ""
        hello = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "agent", "version": "1"}}
        session = self.send("initialize", hello, id=0)[0]["mcp-session-id"]
        self.session = f"Mcp-Session-Id: {session}\r\n"
        self.send("notifications/initialized", {})
        get = f"GET /mcp HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n{self.session}\r\n"
        assert list(self.stream.statuses(get.encode(), 1)) == [200]
        self.send("tools/list", {}, id=1)
        self.send("resources/subscribe", {"uri": "memo://1"}, id=2)
        for _ in range(3):
            self.call()

    def call(self):
        self.send("tools/call", {"name": "echo", "arguments": {"text": "x"}}, id=3)

    def send(self, method, params, **more):
        body = json.dumps({"jsonrpc": "2.0", "method": method, "params": params} | more)
        head = "POST /mcp HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAccept: application/json\r\n"
        self.client.socket.sendall(f"{head}{self.session}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        status, headers, body = self.client.response()
        assert status == 202 or status == 200 and "result" in json.loads(body), (method, status, body)
        return headers, body


def test_the_shipped_limits_refuse_a_flood_and_none_of_2000_agents_behind_one_address(new_node, tmp_path):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    config = tmp_path / "cluster.toml"
    shipped = (ROOT / "config" / "cluster.toml").read_text().replace("[limits]\n", "[limits]\nexempt = []\n")
    # It has a resource to subscribe to.
    upstream = f'[[upstream]]\nname = "a"\ncommand = "{sys.executable}"\nargs = ["{ROOT}/tests/upstream/fake_state.py", "a"]\n'
    config.write_text(shipped + upstream)
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()
    results = multiprocessing.Queue()
    flooding = multiprocessing.Process(target=flood_until_refused, args=(node.base, results), daemon=True)
    flooding.start()
    try:
        with ThreadPoolExecutor(8) as pool:
            agents = list(pool.map(Agent, [node.base] * 2_000))
            _, headers, body = results.get(timeout=TIMEOUT)
            list(pool.map(Agent.call, agents))
    finally:
        flooding.kill()
    error = json.loads(body)["error"]
    assert error["code"] == 42906 and "limits.messages_per_second" in error["message"], error
    assert error["data"]["retryAfterMs"] > 0 and int(headers["retry-after"]) > 0, (headers, error)
    assert [one["address"] for one in json.loads(node.run("limits", "show", "--json").stdout)["refused"]] == ["127.0.0.2"]


def test_an_agent_with_fifty_parallel_calls_per_second_is_never_refused(limited):
    node = limited("tool_calls_per_second = 50")
    clients = [Client(node.base, "127.0.0.4") for _ in range(50)]
    for _ in range(int(SECONDS)):
        began = time.monotonic()
        assert {status for client in clients for status in client.statuses(call(), 1)} == {200}
        time.sleep(max(0.0, began + 1 - time.monotonic()))


def test_an_address_that_goes_on_is_blocked_shown_and_unblocked(limited):
    node = limited("tool_calls_per_second = 1\nblock_after_violations = 10")
    bad = Client(node.base, "127.0.0.2")

    def shown():
        return json.loads(node.run("limits", "show", "--json").stdout)

    def is_answered():
        try:
            return list(Client(node.base, "127.0.0.2").statuses(call(), 1)) != []
        except (OSError, IndexError):
            return False

    wait_for("it is blocked", lambda: list(bad.statuses(call(), 1)) and shown()["blocked"])
    assert shown()["blocked"][0]["address"] == "127.0.0.2" and not is_answered()
    page = node.run("limits", "show", "--url", node.url).stdout
    assert "127.0.0.2 is blocked for" in page and "127.0.0.2 was refused" in page, page
    done = node.run("limits", "unblock", "127.0.0.2", "--url", node.url)
    assert done.returncode == 0 and is_answered(), done
    done = node.run("limits", "unblock", "127.0.0.9", "--url", node.url)
    assert done.returncode == 1 and "127.0.0.9 is not blocked on this node" in done.stderr, done

    # Any client can claim to be a proxy.
    forwarded = call().replace(b"Host: localhost", b"Host: localhost\r\nX-Forwarded-For: 203.0.113.7")
    proxy = Client(node.base, "127.0.0.5")
    assert list(proxy.statuses(forwarded * 30, 30)).count(429) > 10
    assert [one["address"] for one in shown()["blocked"]] == ["127.0.0.5"], shown()
    assert node.log_text().count("http.trusted_proxies") == 1, node.log_text()


STORY = """
import asyncio, collections, sys
from mcp import ClientSession, McpError
from mcp.client.streamable_http import streamablehttp_client

async def main(url, tool):
    async with streamablehttp_client(url) as (read, write, _), ClientSession(read, write) as session:
        await session.initialize()
        for _ in range(2):
            calls = [session.call_tool(tool, {"text": "x", "seconds": 0.2}) for _ in range(40)]
            answers = await asyncio.gather(*calls, return_exceptions=True)
            seen = collections.Counter(one.error.code if isinstance(one, McpError) else type(one).__name__ for one in answers)
            print(dict(seen), flush=True)
            await asyncio.sleep(2.5)
        assert not (await session.call_tool(tool, {"text": "x", "seconds": 0})).isError

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.skipif("ERLMCP_SDK_1" not in os.environ, reason="optional: ERLMCP_SDK_1=1 installs an older Python SDK and tests it")
@pytest.mark.parametrize("limit, tool, code", [("tool_calls_per_second = 5", "echo", 42906), ("requests_in_flight = 5", "slow__sleep", 42902)])
def test_each_refused_call_is_one_error_and_the_session_of_the_sdk_goes_on(limited, limit, tool, code):
    python = matrix.environment("mcp-1.30", ["mcp==1.30.0"])
    upstream = f'[[upstream]]\nname = "slow"\ncommand = "{sys.executable}"\nargs = ["{ROOT}/tests/e2e/python/upstream_server.py"]'
    node = limited(f"{limit}\n{upstream}")
    ready = lambda: [one["state"] for one in json.loads(node.run("upstream", "list", "--json", "--url", node.url).stdout)] == ["ready"]
    wait_for("the upstream", ready, every=0.5)
    done = subprocess.run([python, "-c", STORY, f"{node.url}/mcp", tool], capture_output=True, text=True, timeout=TIMEOUT)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    for line in done.stdout.splitlines():
        seen = ast.literal_eval(line)
        assert set(seen) == {"CallToolResult", code} and sum(seen.values()) == 40, seen
