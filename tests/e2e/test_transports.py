"""Clients that others have written, over the transports beside Streamable HTTP."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
from mcp import ClientSession
from mcp.client.sse import sse_client
from websockets.sync.client import connect

from busy_node import busy_node
from crowd import REQUESTS, TCP_OFFSET, TO_WEBSOCKET, Crowd, established
from node import MODERN_META, ROOT, TIMEOUT, Node, call_tool, request, wait_for

sys.path.insert(0, str(ROOT / "tests" / "clients"))

import matrix  # noqa: E402

INITIALIZE = {
    "jsonrpc": "2.0",
    "id": 1,
    "method": "initialize",
    "params": {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}},
}
CALL = {"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": {"name": "echo", "arguments": {"text": "hello"}}}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"))
    node.init()
    yield node.start().wait_ready()
    assert node.stop() == 0


def test_lines_that_a_shell_sends_are_answered(node):
    with socket.create_connection(("127.0.0.1", node.base + 1021)) as client:
        client.sendall("".join(f"{json.dumps(message)}\n" for message in (INITIALIZE, CALL)).encode())
        client.shutdown(socket.SHUT_WR)
        answers = [json.loads(line) for line in client.makefile()]
    assert [answer["id"] for answer in answers] == [1, 2] and "hello" in str(answers[1])


def test_the_most_used_websocket_library_is_served(node):
    with connect(f"ws://localhost:{node.base}/mcp/ws", subprotocols=["mcp"]) as client:
        assert client.subprotocol == "mcp"
        for message in (INITIALIZE, CALL):
            client.send(json.dumps(message))
            answer = json.loads(client.recv())
            assert answer["id"] == message["id"]
        assert "hello" in str(answer)


def test_a_websocket_with_more_slow_calls_than_may_run_gets_its_pongs_and_all_results(tmp_path):
    gate = tmp_path / "gate"
    gate.touch()
    with busy_node(tmp_path, {}) as node, connect(f"ws://localhost:{node.base}/mcp/ws", ping_interval=0.2, ping_timeout=5) as client:
        params = {"name": "web__sleep", "arguments": {"by": "slow", "while_file": str(gate)}, "_meta": MODERN_META}
        for number in range(150):
            client.send(json.dumps({**CALL, "id": number, "params": params}))
        # limits.requests_in_flight is 100. No call ends before the pings are answered.
        wait_for("a hundred calls run", lambda: len(node.marks.read_text().splitlines()) >= 100)
        for _ in range(3):
            assert client.ping().wait(TIMEOUT)
        assert node.marks.read_text().splitlines() == ["slow"] * 100
        gate.unlink()
        responses = [json.loads(client.recv(TIMEOUT)) for _ in range(150)]
    assert sorted(response["id"] for response in responses if "result" in response) == list(range(150))


def test_the_sse_client_of_the_sdk_is_served(node):
    async def story():
        async with sse_client(f"{node.url}/mcp/sse") as (read, write), ClientSession(read, write) as session:
            await session.initialize()
            assert "echo" in [tool.name for tool in (await session.list_tools()).tools]
            return str(await session.call_tool("echo", {"text": "hello"}))

    assert "hello" in asyncio.run(asyncio.wait_for(story(), TIMEOUT))


STORY_OF_SDK_1 = """
import asyncio, sys
from mcp import ClientSession
from mcp.client.sse import sse_client
from mcp.client.websocket import websocket_client

async def main(url):
    for client in (sse_client(url + "/mcp/sse"), websocket_client(url.replace("http", "ws") + "/mcp/ws")):
        async with client as (read, write), ClientSession(read, write) as session:
            await session.initialize()
            assert "echo" in [tool.name for tool in (await session.list_tools()).tools]
            assert "hello" in str(await session.call_tool("echo", {"text": "hello"}))

asyncio.run(main(sys.argv[1]))
"""


@pytest.mark.skipif("ERLMCP_SDK_1" not in os.environ, reason="optional: ERLMCP_SDK_1=1 installs an older Python SDK and tests it")
def test_both_clients_of_the_older_sdk_are_served(node):
    python = matrix.environment("mcp-1.30-ws", ["mcp[ws]==1.30.0"])
    done = subprocess.run([python, "-c", STORY_OF_SDK_1, node.url], capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr


def frame(text, head=0x81):
    """A frame of a client, with a mask of zeros."""
    return bytes([head, 0xFF]) + len(text).to_bytes(8, "big") + bytes(4) + text


LARGE_CALL = json.dumps({**CALL, "params": {"name": "echo", "arguments": {"text": "x" * 60_000}, "_meta": MODERN_META}}).encode()
# What 200 connections send for as long as the node takes it, without ever reading.
HOSTILE = {
    "lines that are never read": ("tcp", lambda: LARGE_CALL + b"\n"),
    "an endless line": ("tcp", lambda: b'{"a":"' + b"x" * 1_000_000),
    "messages that are never read": ("websocket", lambda: frame(LARGE_CALL)),
    "an endless message": ("websocket", lambda: frame(b"x" * 1_000_000, 0x01)),
    "pings that are never read": ("websocket", lambda: frame(b"", 0x89) * 1_000),
}


@pytest.mark.parametrize("attack", HOSTILE)
def test_hostile_connections_take_little_memory_and_are_closed_after_their_clients(new_node, attack):
    # By default the allocator keeps freed memory for 10 s. That adds up to 40 MB, depending on how the threads take turns.
    node = new_node(extra_environment={"ERLMCP_LIMITS_REQUESTS_IN_FLIGHT": "100", "_RJEM_MALLOC_CONF": "dirty_decay_ms:0"})
    node.init()
    node.start().wait_ready()
    transport, sends = HOSTILE[attack]
    memory = lambda: int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * 4096 / 1e6
    before, highest = memory(), 0.0
    clients, rest = [], {}
    for _ in range(200):
        port = node.base + (TCP_OFFSET if transport == "tcp" else 0)
        client = socket.create_connection(("127.0.0.1", port))
        if transport == "websocket":
            client.sendall(TO_WEBSOCKET)
            client.recv(4096)
        client.setblocking(False)
        clients.append(client)
    end = time.monotonic() + 3
    while time.monotonic() < end:
        for client in clients:
            waiting = rest.get(client) or sends()
            try:
                rest[client] = waiting[client.send(waiting) :]
            except BlockingIOError:
                pass
            except OSError:
                rest[client] = b""
        highest = max(highest, memory() - before)
    # Others are served meanwhile.
    call_tool(node.url, "echo", {"text": "x"})
    for client in clients:
        client.close()
    counts = lambda: json.loads(request(f"{node.url}/cluster/connections")[2])["cluster"]["connections_open"]
    wait_for("no connection is left", lambda: sum(counts().values()) <= 1)
    print(f"\n{attack}: 200 connections took {highest:.0f} MB")
    assert highest < 80


def test_a_node_with_five_hundred_connections_of_each_kind_closes_them_at_its_pace_and_stops(new_node, measured):
    node = new_node(extra_environment={"ERLMCP_DRAIN_TIMEOUT_MS": "3600000"})
    node.init()
    node.start().wait_ready()
    crowd = Crowd({1: ("127.0.0.1", node.base)}, transports=tuple(REQUESTS))
    crowd.want_all(2_000)
    crowd.start()
    try:
        wait_for("all are admitted", lambda: len(crowd.admitted()) == 2_000)
        ports = {node.base: 1, node.base + TCP_OFFSET: 1}
        with socket.create_connection(("127.0.0.1", node.base + TCP_OFFSET)) as caller:
            slow = {**CALL, "params": {"name": "echo", "arguments": {"text": "x"}, "_meta": MODERN_META}}
            caller.sendall(json.dumps(slow).encode() + b"\n")
            assert b"result" in caller.recv(4096)
            # Those that are closed come back and are refused, which is not counted.
            held, open_at, began = established(ports), [], time.monotonic()
            node.process.terminate()
            while node.process.poll() is None and time.monotonic() < began + TIMEOUT:
                open_at.append((time.monotonic(), len(held & established(ports))))
                time.sleep(0.05)
        took = time.monotonic() - began
        # A sample is seldom exactly a second later.
        pairs = ((first, next((later for later in open_at if later[0] >= first[0] + 1), None)) for first in open_at)
        most = max((first[1] - later[1]) / (later[0] - first[0]) for first, later in pairs if later)
        measured.update(stopped_s=took, closed_per_s=most)
        # drain.close_per_second is 500.
        assert node.process.returncode == 0 and took >= 2_000 / 550, took
    finally:
        crowd.stop()
