"""Servers that differ from their clients or from the usual: other revisions, bad parts, lost sessions, several processes."""

import base64
import collections
import contextlib
import json
import select
import socket
import time

import pytest
from node import wait_for
from raw_clients import ANSWER, LEGACY, MODERN
from scripted_upstream import ERAS, LISTS, Upstream, gateway_of, refusal_of, text, tool
from session_clients import Strict, new_mark, result_of

# Name: revision and transport.
KINDS = {"legacy-url": (LEGACY, "http"), "modern-url": (MODERN, "http"), "legacy-program": (LEGACY, "stdio"), "modern-program": (MODERN, "stdio")}
LINK = {"type": "resource_link", "uri": "memo://a", "name": "report", "description": "the first quarter"}
AUDIO = {"type": "audio", "data": base64.b64encode(b"RIFF").decode(), "mimeType": "audio/wav"}
# The bytes of a JSON string as a server writes them, and the text that clients get.
TEXTS = {
    rb"cut \ud83d": "cut \ufffd",
    rb"\uDE00 rest": "\ufffd rest",
    rb"\ud83d\ud83d\ude00\u0041": "\ufffd\U0001f600A",
    rb"\\ud83d \\\ud83d": "\\ud83d \\\ufffd",
    b"caf\xe9 au lait": "caf\ufffd au lait",
    b"cut \xf0\x9f": "cut \ufffd",
}
# Name: the cursor of the second page, and how the server responds to it.
PAGES = {
    "empty-cursor": ("", lambda request: request.error(-32602, "invalid cursor")),
    "page-error": ("2", lambda request: request.error(-32603, "the database is down")),
    "page-500": ("2", lambda request: request.reply(500, b"out of memory")),
    "page-404": ("2", lambda request: request.reply(404, b"no such page")),
    "page-no-list": ("2", lambda request: request.result({LISTS[request.method]: "none"})),
}
# Name: how the server responds to a request of a session that it does not know.
REFUSALS = {
    "lost-404": lambda request: request.reply(404),
    "lost-400": lambda request: request.error(-32000, "Bad Request: No valid session ID provided", 400),
    "lost-401": lambda request: request.reply(401, b"Unauthorized: Session not found"),
    "lost-500": lambda request: request.reply(500, b"Error: unknown session"),
    "lost-503": lambda request: request.reply(503, b"No such session"),
    "lost-bare-403": lambda request: request.reply(403),
    "lost-bare-500": lambda request: request.reply(500),
    "lost-error": lambda request: request.error(-32001, "Session not found"),
}
# Name: all that each GET stream has before it ends.
STREAMS = {
    "ends-id": b"id: 1\ndata: \n\n",
    "ends-retry": b"retry: 0\n\n",
    "ends-both": b"id: 1\nretry: 10\ndata: \n\n",
    "ends-message": b'data: {"jsonrpc":"2.0","method":"notifications/message","params":{"level":"debug","data":"hello"}}\n\n',
}
# The node reads all lists once a minute in any case, so a test of a quicker reading must end before that.
RELISTED_S = 30


def nested(levels):
    """A schema of this many levels."""
    schema = {"type": "string"}
    for _ in range(levels - 1):
        schema = {"type": "object", "additionalProperties": schema}
    return schema


def paged(cursor, fail):
    def script(request):
        if member := LISTS.get(request.method):
            fail(request) if "cursor" in request.params else request.result({member: request.upstream.lists[member], "nextCursor": cursor})

    return script


def forgets(refuse):
    """The script of a server without a GET stream, whose end would tell the node of a restart."""

    def script(request):
        if request.verb == "GET":
            request.reply(405)
        elif request.session_name() and not request.session:
            refuse(request)

    return script


def ends(events):
    def script(request):
        if request.verb == "GET":
            request.chunk(events)
            request.chunk(b"")

    return script


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    deep = [tool("echo"), *(tool(f"deep{levels}", inputSchema=nested(levels)) for levels in (70, 90, 500)), tool("last")]
    without_completions = {"capabilities": {"prompts": {}, "resources": {}}, "resourceTemplates": [{"uriTemplate": "memo://{id}", "name": "memo"}]}
    upstreams = [
        *(Upstream(name, *kind) for name, kind in KINDS.items()),
        Upstream("deep-url", MODERN, tools=deep),
        Upstream("deep-program", LEGACY, "stdio", tools=deep),
        Upstream("cut-list", tools=[tool("echo", description="cut \ud83d")]),
        *(Upstream(f"mute-{revision}", revision, **without_completions) for revision in ("2024-11-05", LEGACY, MODERN)),
        *(Upstream(name, script=paged(*page)) for name, page in PAGES.items()),
        *(Upstream(f"{name}-{way}", script=forgets(refuse)) for name, refuse in REFUSALS.items() for way in ERAS),
        *(Upstream(name, script=ends(events)) for name, events in STREAMS.items()),
        Upstream("asks", transport="stdio"),
        Upstream("copies", transport="stdio", settings="processes = 3"),
    ]
    with gateway_of(tmp_path_factory.mktemp("variants"), upstreams) as running:
        yield running


def contents(gateway, name, client, blocks):
    """The blocks as the client gets them from a tool, and from a prompt."""
    gateway[name].on("tools/call", {"content": blocks})
    yield client.call(name)["content"]
    gateway[name].on("prompts/get", {"messages": [{"role": "user", "content": block} for block in blocks]})
    yield [message["content"] for message in client.result("prompts/get", name=f"{name}__greet")["messages"]]


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.parametrize("revision", ["2024-11-05", "2025-03-26"])
def test_an_older_client_gets_a_link_as_text_with_its_uri(gateway, name, revision):
    client = gateway.client(revision=revision)
    for before, link, after in contents(gateway, name, client, [text("before"), LINK, text("after")]):
        assert (before, link["type"], after) == (text("before"), "text", text("after"))
        assert all(part in link["text"] for part in (client.address(name), LINK["name"], LINK["description"])), link


@pytest.mark.parametrize("name", KINDS)
def test_the_oldest_client_gets_audio_as_an_embedded_resource(gateway, name):
    for (audio,) in contents(gateway, name, gateway.client(revision="2024-11-05"), [AUDIO]):
        assert audio["type"] == "resource" and ":" in audio["resource"]["uri"]
        assert (audio["resource"]["blob"], audio["resource"]["mimeType"]) == (AUDIO["data"], AUDIO["mimeType"])


@pytest.mark.parametrize("way", ["tcp-legacy", "websocket-legacy", "sse-legacy"])
def test_a_result_fits_the_revision_of_the_client_on_every_transport(gateway, way):
    for content in contents(gateway, "modern-url", gateway.client(way, "2024-11-05"), [LINK, AUDIO]):
        assert [block["type"] for block in content] == ["text", "resource"]


@pytest.mark.parametrize(("revision", "block"), [("2025-03-26", AUDIO), ("2025-06-18", LINK)])
def test_a_client_gets_the_content_that_its_revision_has(gateway, revision, block):
    for (got,) in contents(gateway, "legacy-program", gateway.client(revision=revision), [block]):
        assert got["type"] == block["type"]


@pytest.mark.parametrize("name", ["modern-url", "legacy-program"])
@pytest.mark.parametrize(("revision", "content", "added"), [("2025-03-26", [], 1), ("2025-03-26", [AUDIO], 1), ("2025-03-26", [text("3")], 0), ("2025-06-18", [], 0)])
def test_an_older_client_gets_structured_content_as_text_if_there_is_no_other(gateway, name, revision, content, added):
    gateway[name].on("tools/call", {"content": content, "structuredContent": {"rows": 3}})
    got = gateway.client(revision=revision).call(name)["content"]
    assert got[: len(content)] == content
    assert [json.loads(block["text"]) for block in got[len(content) :]] == [{"rows": 3}] * added


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", KINDS)
def test_text_that_strict_json_readers_reject_is_repaired(gateway, way, name):
    client = gateway.client(way)
    for written, repaired in TEXTS.items():
        result = {"content": [text("HERE")], "structuredContent": {"HERE": ["HERE"]}}
        gateway[name].on("tools/call", lambda request: request.respond(request.encoded(result).replace(b"HERE", written)))
        got = client.call(name)
        assert (got["content"], got["structuredContent"]) == ([text(repaired)], {repaired: [repaired]})


def test_text_is_repaired_in_lists_errors_and_event_streams(gateway):
    upstream, client = gateway["cut-list"], gateway.client()
    assert client.tools("cut-list")["echo"]["description"] == "cut \ufffd"
    upstream.on("prompts/get", lambda request: request.error(-32602, "cut \ud83d"))
    assert client.response("prompts/get", name="cut-list__greet")["error"]["message"] == "cut \ufffd"

    def streamed(request):
        request.event(request.encoded({"content": [text("cut \ud83d HERE")]}).replace(b"HERE", b"\xff"))
        request.chunk(b"")

    upstream.on("tools/call", streamed)
    assert client.call("cut-list")["content"] == [text("cut \ufffd \ufffd")]


def completion(client, reference):
    return client.result("completion/complete", ref=reference, argument={"name": "id", "value": ""})["completion"]


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", [f"mute-{LEGACY}", f"mute-{MODERN}"])
def test_a_server_without_completions_completes_nothing_and_is_not_asked(gateway, way, name):
    for reference in ({"type": "ref/prompt", "name": f"{name}__greet"}, {"type": "ref/resource", "uri": f"{name}+memo://{{id}}"}):
        assert completion(gateway.client(way), reference) == {"values": []}
    assert not gateway[name].got("completion/complete")


@pytest.mark.parametrize("way", ERAS)
def test_a_server_from_before_the_capability_is_asked_for_completions(gateway, way):
    upstream, client = gateway["mute-2024-11-05"], gateway.client(way)
    reference, upstream.script = {"type": "ref/prompt", "name": f"{upstream.name}__greet"}, None
    assert completion(client, reference) == {"values": [upstream.name]}
    upstream.on("completion/complete", lambda request: request.error(-32601, "no such method"))
    assert completion(client, reference) == {"values": []}


@pytest.mark.parametrize("name", ["deep-url", "deep-program"])
def test_deep_schemas_work_and_only_a_far_deeper_tool_is_left_out(gateway, name):
    for client in map(gateway.client, ERAS):
        tools = client.tools(name)
        assert set(tools) == {"echo", "deep70", "deep90", "last"}
        assert tools["deep90"]["inputSchema"] == nested(90)
        assert client.call(name, "deep90")["content"] == [text(name)]
    assert "deep500" in gateway.report(name)


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", KINDS)
def test_a_deep_result_arrives_whole(gateway, way, name):
    for levels in (70, 90):
        gateway[name].on("tools/call", {"content": [], "structuredContent": nested(levels)})
        assert gateway.client(way).call(name)["structuredContent"] == nested(levels)


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", KINDS)
def test_a_far_deeper_result_loses_only_its_deepest_values(gateway, way, name):
    brackets = text('"' + "[{" * 500)
    gateway[name].on("tools/call", {"content": [brackets], "structuredContent": {"tree": nested(500), "after": 1}})
    result = gateway.client(way).call(name)
    assert (result["content"], result["structuredContent"]["after"]) == ([brackets], 1)
    value, levels = result["structuredContent"]["tree"], 0
    while isinstance(value, dict):
        value, levels = value["additionalProperties"], levels + 1
    assert isinstance(value, str) and 150 < levels < 200


@pytest.mark.parametrize("name", PAGES)
def test_the_first_page_of_a_list_is_served_if_the_second_fails(gateway, name):
    client = gateway.client()
    assert set(client.tools(name)) == {"echo"}
    assert f"{name}__greet" in [prompt["name"] for prompt in client.listed("prompts/list")]
    assert client.read(client.address(name))["text"] == f"{name} has memo://a"
    assert client.is_served(name)
    assert "incomplete" in gateway.report(name)


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("refusal", REFUSALS)
def test_after_a_restart_of_the_server_calls_work_and_its_new_tools_are_listed(gateway, way, refusal):
    upstream, client = gateway[name := f"{refusal}-{way}"], gateway.client(way)
    assert client.is_served(name)
    upstream.lists["tools"] = [tool("echo"), tool("new")]
    upstream.sessions.clear()
    first = client.response("tools/call", name=f"{name}__echo", arguments={"mark": (mark := new_mark())})
    if refusal in ("lost-404", "lost-400", "lost-401"):
        assert "result" in first, first
    if refusal in ("lost-500", "lost-503", "lost-bare-500"):
        assert len(upstream.got(mark=mark)) == 1, "a call that may have run was sent again"
    assert client.call(name)["content"] == [text(name)]
    end = time.monotonic() + RELISTED_S
    wait_for("the new tool", lambda: "new" in client.tools(name) or time.monotonic() > end)
    assert "new" in client.tools(name)


@pytest.mark.parametrize("fail", [lambda request: request.reply(404, b"file missing"), lambda request: request.reply(500, b"out of memory"), lambda request: request.error(-32602, "session 7 of the conference is full")])
def test_another_failure_does_not_cost_the_session(gateway, fail):
    upstream, client = gateway["legacy-url"], gateway.client()
    upstream.on("tools/call", fail)
    assert not client.is_served(upstream.name, mark=(mark := new_mark()))
    upstream.script = None
    assert client.is_served(upstream.name, mark=mark)
    first, second = upstream.got(mark=mark)
    assert first.session is second.session


@pytest.mark.parametrize("name", STREAMS)
def test_a_stream_that_ends_at_once_is_opened_again_with_growing_pauses(gateway, name):
    """The node's own session has opened streams since its start. A slow machine only makes the pauses longer."""
    session, streams_max = wait_for("a stream", lambda: gateway[name].got(verb="GET"))[0].session, 7

    def has_paused():
        times = [request.at for request in gateway[name].got(verb="GET", session=session)]
        assert len(times) <= streams_max or times[streams_max] - times[0] > streams_max, "the pauses do not grow"
        return len(times) > 1 and max(later - earlier for earlier, later in zip(times, [*times[1:], time.monotonic()])) > 1

    wait_for("a long pause", has_paused)


@pytest.fixture
def holds():
    """The script of a program whose calls the test ends. No call stays open after the test, even if it fails."""
    held = []

    def script(request):
        request.is_answered = True
        held.append(request)

    yield script
    for request in held:
        with contextlib.suppress(OSError):
            request.result({"content": []})


def started(client, upstream):
    """A call that has reached the upstream: its reply at the client, and its request there."""
    reply = client.start(f"{upstream.name}__echo")
    return reply, wait_for("the call", lambda: upstream.got(mark=reply.mark))[0]


@pytest.mark.parametrize(("count", "last"), [(2, 0), (2, 1), (3, 0), (3, 1)])
def test_the_input_of_a_user_arrives_after_other_calls_of_the_session_have_ended(gateway, holds, count, last):
    """The program does not say which call needs the input, so it may be any that is still running."""
    upstream, client, question = gateway["asks"], Strict(f"{gateway.node.url}/mcp"), new_mark()
    upstream.on("tools/call", holds)
    calls = [started(client, upstream) for _ in range(count)]
    sockets, (reply, call) = [each.socket for each, _ in calls], calls.pop(last)
    call.send(id=question, method="elicitation/create", params={"message": "Go on?", "requestedSchema": {"type": "object", "properties": {}}})
    wait_for("the input request", lambda: any(b"Go on?" in each.recv(1 << 16, socket.MSG_PEEK) for each in select.select(sockets, [], [], 0)[0]))
    messages = []
    for other_reply, other in reversed(calls):
        other.result({"content": []})
        messages += other_reply.rest()
    asked = next((message for message in messages if message.get("method") == "elicitation/create"), None) or next(reply.messages)
    assert "notifications/cancelled" not in [message.get("method") for message in messages]
    client.tell(id=asked["id"], result=ANSWER)
    assert wait_for("the input", lambda: upstream.got(id=question))[0].message.get("result") == ANSWER
    call.result({"content": [text("done")]})
    assert result_of(reply)["content"] == [text("done")]


def test_a_call_goes_to_the_process_with_the_fewest_running_calls(gateway, holds):
    upstream, client = gateway["copies"], Strict(f"{gateway.node.url}/mcp")
    upstream.on("tools/call", holds)
    calls = [started(client, upstream) for _ in range(6)]
    assert sorted(collections.Counter(call.connection for _, call in calls).values()) == [2, 2, 2]
    freed = calls[1][1].connection
    for reply, call in calls:
        if call.connection is freed:
            call.result({"content": []})
            result_of(reply)
    calls = [each for each in calls if each[1].connection is not freed] + [started(client, upstream) for _ in range(2)]
    assert [call.connection for _, call in calls[-2:]] == [freed, freed]
    for reply, call in calls:
        call.result({"content": [text(call.mark)]})
        assert result_of(reply)["content"] == [text(reply.mark)]


def test_the_end_of_one_process_fails_only_its_own_call(gateway, holds):
    upstream, client = gateway["copies"], Strict(f"{gateway.node.url}/mcp")
    upstream.on("tools/call", holds)
    (lost_reply, lost), *others = (started(client, upstream) for _ in range(3))
    lost.drop()
    response = lost_reply.rest()[-1]
    assert "error" in response or response["result"]["isError"]
    upstream.script = None
    assert client.call("copies__echo") == "copies"
    for reply, call in others:
        call.result({"content": [text("done")]})
        assert result_of(reply)["content"] == [text("done")]
    assert len(upstream.got(mark=lost.mark)) == 1


@pytest.mark.parametrize("lines", ['url = "http://localhost:1/mcp"\nprocesses = 2', 'command = "cat"\ninstances = "session"\nprocesses = 2', 'command = "cat"\nprocesses = 0'])
def test_config_check_refuses_a_number_of_processes_that_cannot_work(tmp_path, lines):
    assert "processes" in refusal_of(tmp_path, f'[[upstream]]\nname = "a"\n{lines}\n')
