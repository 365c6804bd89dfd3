"""What a user gets through the node is what the server itself gives: each case runs twice with the official Python client,
once against the server, once through a node. A further server is one more line in `SERVERS`.

Servers with random catalogs run behind one node. ERLMCP_CATALOG_SEED chooses other catalogs."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import httpx2
import pytest
from mcp import Client
from mcp.client.stdio import StdioServerParameters
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.exceptions import MCPError
from node import TIMEOUT
from random_catalog import RandomCatalog, expanded
from raw_clients import LEGACY, MODERN
from scripted_upstream import REVISIONS, gateway_of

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
SEED = os.environ.get("ERLMCP_CATALOG_SEED", "1")
# Servers with random catalogs. Name: revision and transport.
RANDOM = {
    "plain": ("2024-11-05", "sse"),
    "GitHub": ("2025-03-26", "http"),
    "9lives": ("2025-06-18", "http"),
    "team_docs": (LEGACY, "stdio"),
    "-a.b": (LEGACY, "http"),
    "https": (MODERN, "http"),
    "ui": (MODERN, "stdio"),
}
# Clients treat URIs with these schemes in a way of their own.
KNOWN_SCHEMES = ("ui:", "http:", "https:", "data:")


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


@contextlib.asynccontextmanager
async def official(url, mode):
    """The official client. It loads no certificates, which saves CPU time."""
    async with httpx2.AsyncClient(verify=False, timeout=TIMEOUT) as http:
        async with Client(streamable_http_client(url, http_client=http), mode=mode, read_timeout_seconds=TIMEOUT, cache=None) as client:
            yield client


def plain(model):
    """A result as the client shows it, without the members that only one era has."""
    value = model.model_dump(mode="json", by_alias=True, exclude_none=True, exclude={"ttl_ms", "cache_scope", "result_type"})
    meta = {key: each for key, each in value.pop("_meta", {}).items() if not key.startswith("io.modelcontextprotocol/")}
    return value | ({"_meta": meta} if meta else {})


async def lists_of(client):
    """The entries of each list, by name."""
    ways = {"tools": client.list_tools, "prompts": client.list_prompts, "resources": client.list_resources, "resource_templates": client.list_resource_templates}
    lists = {member: {} for member in ways}
    for member, list_page in ways.items():
        page = None
        while page is None or page.next_cursor:
            page = await list_page(cursor=page and page.next_cursor)
            lists[member] |= {entry.name: plain(entry) for entry in getattr(page, member)}
    return lists


async def view_of(client, lists, name, prefix):
    """All that the client gets from one server, by the server's own names. URIs are used as they are listed."""

    def own(member, start):
        return {key.removeprefix(start): entry | {"name": key.removeprefix(start)} for key, entry in lists[member].items() if key.startswith(start)}

    view = {member: own(member, prefix if member in ("tools", "prompts") else f"{name}/") for member in lists}
    uris = {key: entry["uri"] for key, entry in view["resources"].items()}
    uris |= {key: expanded(entry["uriTemplate"]) for key, entry in view["resource_templates"].items()}
    return view | {
        "uris": uris,
        "reads": {key: plain(await client.read_resource(uri)) for key, uri in uris.items()},
        "calls": {key: plain(await client.call_tool(prefix + key, {})) for key in view["tools"]},
        "messages": {key: plain(await client.get_prompt(prefix + key)) for key in view["prompts"]},
    }


async def views_of(url, mode, prefixes):
    async with official(url, mode) as client:
        lists = await lists_of(client)
        return client.protocol_version, {name: await view_of(client, lists, name, prefix) for name, prefix in prefixes.items()}


@pytest.fixture(scope="module")
def catalogs():
    return {name: RandomCatalog(SEED, name, revision) for name, (revision, _) in RANDOM.items()}


@pytest.fixture(scope="module")
def direct(catalogs):
    """What the client gets from each server without a node, by Streamable HTTP."""
    views = {}
    for name, catalog in catalogs.items():
        with contextlib.closing(catalog.upstream("http")) as server:
            views |= asyncio.run(views_of(server.url, "auto", {name: ""}))[1]
    return views


@pytest.fixture(scope="module")
def gateway(tmp_path_factory, catalogs):
    with gateway_of(tmp_path_factory.mktemp("random"), [catalog.upstream(RANDOM[name][1]) for name, catalog in catalogs.items()]) as running:
        yield running


def readdressed(value, addresses):
    """`value` with the node's URIs in the members of the protocol. The data of a tool stays as it is."""
    if isinstance(value, list):
        return [readdressed(each, addresses) for each in value]
    if not isinstance(value, dict):
        return value
    named = {key: addresses[value[key]] for key in ("uri", "uriTemplate", "resourceUri", "ui/resourceUri") if key in value}
    return {key: each if key == "structuredContent" else readdressed(each, addresses) for key, each in value.items()} | named


def assert_same_block(got, expected, revision):
    if expected["type"] == "resource_link" and revision < "2025-06-18":
        assert got["type"] == "text" and expected["uri"] in got["text"]
        assert got.get("annotations") == expected.get("annotations")
    elif expected["type"] == "audio" and revision < "2025-03-26":
        assert got["type"] == "resource" and (got["resource"]["blob"], got["resource"]["mimeType"]) == (expected["data"], expected["mimeType"])
        assert got.get("annotations") == expected.get("annotations")
    else:
        assert got == expected


def assert_same_call(got, expected, revision):
    blocks, expected_blocks = got.pop("content"), expected.pop("content")
    if revision < "2025-06-18" and "structuredContent" in expected and all(block["type"] != "text" for block in expected_blocks):
        assert json.loads(blocks.pop()["text"]) == expected["structuredContent"]
    for block, expected_block in zip(blocks, expected_blocks, strict=True):
        assert_same_block(block, expected_block, revision)
    assert got == expected


def assert_same_prompt(got, expected, revision):
    for message, expected_message in zip(got["messages"], expected["messages"], strict=True):
        assert_same_block(message.pop("content"), expected_message.pop("content"), revision)
    assert got == expected


def assert_same_view(got, direct, revision):
    for member in direct:
        assert got[member].keys() == direct[member].keys(), member
    addresses = {uri: got["uris"][key] for key, uri in direct["uris"].items()}
    for own, shown in addresses.items():
        assert not own.startswith(KNOWN_SCHEMES) or shown.startswith(own.partition(":")[0] + ":")
    addresses |= {entry["uriTemplate"]: got["resource_templates"][key]["uriTemplate"] for key, entry in direct["resource_templates"].items()}
    expected = readdressed(direct, addresses)
    for member in ("tools", "prompts", "resources", "resource_templates", "reads"):
        assert got[member] == expected[member]
    for key, result in got["calls"].items():
        assert_same_call(result, expected["calls"][key], revision)
    for key, result in got["messages"].items():
        assert_same_prompt(result, expected["messages"][key], revision)


@pytest.mark.parametrize("revision", REVISIONS)
def test_random_catalogs_and_results_are_the_same_directly_and_through_the_node(gateway, direct, revision, monkeypatch):
    # The client has no option for the revision that it offers.
    monkeypatch.setattr("mcp.client.session.LATEST_HANDSHAKE_VERSION", min(revision, LEGACY))
    mode, prefixes = "auto" if revision == MODERN else "legacy", {name: f"{name}__" for name in RANDOM}
    agreed, through = asyncio.run(views_of(f"{gateway.node.url}/mcp", mode, prefixes))
    assert agreed == revision
    for name in RANDOM:
        assert_same_view(through[name], direct[name], revision)
