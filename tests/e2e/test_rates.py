"""Limits on the rates of single clients: one that sends as fast as it can does not slow down another, and is blocked in the end.

The flood takes 4 s; `ERLMCP_FLOOD_S=20` is the long form. Loopback has no limits by default, so the tests take that away.
"""

import ast
import json
import multiprocessing
import os
import socket
import subprocess
import sys
import time

import pytest

from crowd import HEAD
from node import MODERN_META, ROOT, call_tool, request, wait_for

sys.path.insert(0, str(ROOT / "tests" / "clients"))
import matrix  # noqa: E402

pytestmark = pytest.mark.alone

SECONDS = float(os.environ.get("ERLMCP_FLOOD_S", "4"))
HONEST_A_SECOND = 40
# Measurements, at most; one within the bound is enough.
ROUNDS = 3
CONFIG = """
[limits]
enabled = true
exempt = []
block_s = 2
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
        self.socket.settimeout(5)
        self.socket.bind((address, 0))
        self.socket.connect(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.read = self.socket.makefile("rb")

    def statuses(self, data, count):
        """Sends `count` requests at once; the status of each answer."""
        self.socket.sendall(data)
        for _ in range(count):
            status, length = int(self.read.readline().split()[1]), 0
            while (line := self.read.readline().strip()) != b"":
                name, _, value = line.partition(b":")
                length = int(value) if name.lower() == b"content-length" else length
            self.read.read(length)
            yield status


def flood(port, seconds, core, results):
    """As many calls as one core can send, 50 at once."""
    os.sched_setaffinity(0, {core})
    client, answers, end = Client(port, "127.0.0.2"), {}, time.monotonic() + seconds
    data, refused = call() * 50, False
    while time.monotonic() < end:
        for status in client.statuses(data, 50):
            answers[status] = answers.get(status, 0) + 1
        if not refused and 429 in answers:
            refused = True
            results.put("refused")
    results.put(answers)


def p99_ms(port, seconds):
    """The 99th percentile of an honest client's latency. A call counts from the moment at which it was due."""
    client, began, took = Client(port, "127.0.0.3"), time.monotonic(), []
    for number in range(int(seconds * HONEST_A_SECOND)):
        due = began + number / HONEST_A_SECOND
        time.sleep(max(0.0, due - time.monotonic()))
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


@pytest.mark.latency
def test_a_client_that_floods_does_not_slow_down_another(limited):
    node = limited("block_after_violations = 0")
    port = node.base
    cores = sorted(os.sched_getaffinity(0))
    others = {cores[-1]}
    for thread in os.listdir(f"/proc/{node.process.pid}/task"):
        os.sched_setaffinity(int(thread), others)
    mine = os.sched_getaffinity(0)
    os.sched_setaffinity(0, others)
    try:
        alone = p99_ms(port, SECONDS)
        for _ in range(ROUNDS):
            results = multiprocessing.Queue()
            flooding = multiprocessing.Process(target=flood, args=(port, SECONDS + 1, cores[0], results))
            flooding.start()
            assert results.get(timeout=30) == "refused"
            beside = p99_ms(port, SECONDS)
            began = time.monotonic()
            assert request(f"{node.url}/readyz")[0] == 200 and time.monotonic() - began < 0.1
            answers = results.get(timeout=30)
            flooding.join()
            sent = sum(answers.values())
            print(f"\n{sent / (SECONDS + 1):.0f} calls a second, {answers}; the other client's p99: {alone:.2f} ms alone, {beside:.2f} ms beside them")
            assert answers[200] <= 50 * (SECONDS + 3) + 100, answers
            # The machine may have been busy with something else. What a flood does, it does each time.
            if beside <= max(1.2 * alone, alone + 2):
                return
    finally:
        os.sched_setaffinity(0, mine)
    raise AssertionError("the flood is felt")


def test_an_agent_with_fifty_parallel_calls_each_second_is_never_refused(limited):
    node = limited()
    clients = [Client(node.base, "127.0.0.4") for _ in range(50)]
    for _ in range(int(SECONDS)):
        began = time.monotonic()
        assert {status for client in clients for status in client.statuses(call(), 1)} == {200}
        time.sleep(max(0.0, began + 1 - time.monotonic()))


def test_an_address_that_goes_on_is_blocked_shown_and_unblocked(limited):
    node = limited("tool_calls_per_second = 1\nblock_after_violations = 10")
    bad = Client(node.base, "127.0.0.2")

    def shown():
        return json.loads(request(f"{node.url}/cluster/limits")[2])

    def is_answered():
        try:
            return list(Client(node.base, "127.0.0.2").statuses(call(), 1)) != []
        except (OSError, IndexError):
            return False

    wait_for("it is blocked", lambda: list(bad.statuses(call(), 1)) and shown()["blocked"], 10)
    assert shown()["blocked"][0]["address"] == "127.0.0.2" and not is_answered()
    page = node.run("limits", "show", "--url", node.url).stdout
    assert "127.0.0.2 is blocked for" in page and "127.0.0.2 was refused" in page, page
    done = node.run("limits", "unblock", "127.0.0.2", "--url", node.url)
    assert done.returncode == 0 and is_answered(), done
    done = node.run("limits", "unblock", "127.0.0.9", "--url", node.url)
    assert done.returncode == 1 and "127.0.0.9 is not blocked on this node" in done.stderr, done

    # What a proxy forwards that nobody has named is not held against it.
    forwarded = call().replace(b"Host: localhost", b"Host: localhost\r\nX-Forwarded-For: 203.0.113.7")
    proxy = Client(node.base, "127.0.0.5")
    assert list(proxy.statuses(forwarded * 15, 15)).count(429) > 10
    assert not shown()["blocked"], shown()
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


@pytest.mark.skipif("ERLMCP_SDK_1" not in os.environ, reason="installs an older SDK; set ERLMCP_SDK_1=1")
@pytest.mark.parametrize("limit, tool, code", [("tool_calls_per_second = 5", "echo", 42906), ("requests_in_flight = 5", "slow__sleep", 42902)])
def test_each_refused_call_is_one_error_and_the_session_of_the_sdk_goes_on(limited, limit, tool, code):
    python = matrix.environment("mcp-1.30", ["mcp==1.30.0"])
    upstream = f'[[upstream]]\nname = "slow"\ncommand = "{sys.executable}"\nargs = ["{ROOT}/tests/e2e/python/upstream_server.py"]'
    node = limited(f"{limit}\n{upstream}")
    ready = lambda: [one["state"] for one in json.loads(node.run("upstream", "list", "--json", "--url", node.url).stdout)] == ["ready"]
    wait_for("the upstream", ready, every=0.5)
    done = subprocess.run([python, "-c", STORY, f"{node.url}/mcp", tool], capture_output=True, text=True, timeout=60)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    for line in done.stdout.splitlines():
        seen = ast.literal_eval(line)
        assert set(seen) == {"CallToolResult", code} and sum(seen.values()) == 40, seen
