"""What a user gets through the node is what the server itself gives: each case runs twice with the official Python client,
once against the server, once through a node. A further server is one more line in `SERVERS`."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest
from mcp import Client
from mcp.client.stdio import StdioServerParameters
from mcp.shared.exceptions import MCPError
from node import TIMEOUT

HERE = Path(__file__).parent
QUIRKS = str(HERE.parent / "upstream" / "fake_quirks.py")
PYTHON = str(HERE / "python" / "upstream_server.py")
# Name: its program, and whether that prints a URL.
SERVERS = {
    "python-sdk, stdio": ([PYTHON, "--transport", "stdio"], False),
    "python-sdk, http": ([PYTHON, "--transport", "http", "--port", "0"], True),
    "plain": ([QUIRKS, "plain"], False),
    "text-ids": ([QUIRKS, "text-ids"], False),
}
CALLS = [
    ("add", {"a": 2, "b": 40}),
    ("add", {"a": "two"}),
    ("repeat", {"text": "\u00fc\U0001f600", "times": 3}),
    ("repeat", {"text": "x" * 1000, "times": 100}),
    ("fail", {"why": "on purpose"}),
    ("count", {"to": 3}),
    ("log", {}),
    ("echo", {"text": "\u2028"}),
]


async def outcome(asked):
    """The result as the client shows it, without the members that name the server."""
    try:
        async with asyncio.timeout(TIMEOUT):
            result = (await asked).model_dump(mode="json", by_alias=True, exclude_none=True, exclude={"meta", "ttl_ms", "cache_scope"})
    except MCPError:
        return "an error"
    return result


async def seen(server, tools):
    """All that a user can see of the server."""
    progress = []

    async def on_progress(done, total, message):
        progress.append((done, total, message))

    async with Client(server, mode="legacy", read_timeout_seconds=TIMEOUT) as client:
        listed = await outcome(client.list_tools())
        # The node has tools of its own, and sorts all lists.
        names = tools or {tool["name"] for tool in listed["tools"]}
        found = {
            "tools": sorted((tool for tool in listed["tools"] if tool["name"] in names), key=lambda tool: tool["name"]),
            "calls": [await outcome(client.call_tool(name, words, progress_callback=on_progress)) for name, words in CALLS if name in names],
            "progress": progress,
        }
        if "add" in names:
            # The client reports progress beside the result.
            async with asyncio.timeout(TIMEOUT):
                while len(progress) < 3:
                    await asyncio.sleep(0.01)
            found["prompt"] = await outcome(client.get_prompt("review", {"code": "x"}))
            found["resources"] = [await outcome(client.read_resource(uri)) for uri in ("note://static", "note://7/text", "note://none")]
        return found, names


@pytest.mark.parametrize("name", SERVERS)
def test_the_user_gets_the_same_directly_and_through_the_node(name, new_node, tmp_path):
    words, has_url = SERVERS[name]
    server, place = StdioServerParameters(command=sys.executable, args=words), f"command = {json.dumps(sys.executable)}\nargs = {json.dumps(words)}"
    process = None
    if has_url:
        process = subprocess.Popen([sys.executable, *words], stdout=subprocess.PIPE, text=True)
        server = process.stdout.readline().strip()
        place = f'url = "{server}"'
    try:
        compare(server, place, new_node, tmp_path)
    finally:
        if process:
            process.kill()
            process.wait()


def compare(server, place, new_node, tmp_path):
    direct, tools = asyncio.run(seen(server, None))
    config = tmp_path / "cluster.toml"
    config.write_text(f'[[upstream]]\nname = "up"\n{place}\n')
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()
    through, _ = asyncio.run(seen(f"{node.url}/mcp", tools))
    for part, expected in direct.items():
        if isinstance(expected, list):
            for one, other in zip(through[part], expected, strict=True):
                assert one == other
        assert through[part] == expected
