"""Sessions of one node (their home) whose clients are connected to another (the entry): many streams, a stopped home, encryption."""

import contextlib
import json
import os
import re
import resource
import secrets
import signal
import socket
import socketserver
import sys
import threading

import pytest
from node import ROOT, TIMEOUT, Cluster, call_tool, free_port_base, is_zombie, need, request, running, wait_for
from raw_clients import ANSWER, MODERN_WAYS, Ended, connect, head

HOME, ENTRY, THIRD = 1, 2, 3
STREAMS, CALLS = 5_000, 50
PEER_OFFSET = 1121


def write_config(directory, rest=""):
    """Upstreams: "fake" has tasks and can change its tools, "busy" writes the argument `by` of each call to the file `marks`, and "old"
    does that in the legacy era only."""
    # A confined program cannot create a file beside the data directory.
    (directory / "marks").touch()
    busy = [ROOT / "tests/upstream/fake_busy.py", "--marks", directory / "marks"]
    fakes = {"fake": [ROOT / "tests/upstream/fake_stdio.py", "--tasks"], "busy": busy, "old": [*busy, "--legacy"]}
    tables = (f'[[upstream]]\nname = "{name}"\ncommand = "{sys.executable}"\nargs = {json.dumps(list(map(str, args)))}\n' for name, args in fakes.items())
    (directory / "cluster.toml").write_text("".join(tables) + rest)
    return directory / "cluster.toml"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes, so that the entry has a majority without the home."""
    directory = tmp_path_factory.mktemp("cluster")
    with running(Cluster(directory, nodes=3, config=write_config(directory))) as started:
        started.script("start")
        yield started


class Sessions(contextlib.ExitStack):
    """Opens sessions at the home, and closes all their connections at the end. `base` is the port of node 1."""

    def __init__(self, base):
        super().__init__()
        self.base = base

    def open(self, count, entry=ENTRY):
        """Clients with a session each. They have no connection yet, and connect to `entry`."""
        opener, clients = connect("http-legacy", self.base + HOME - 1), []
        with contextlib.closing(opener):
            for _ in range(count):
                opener.session = {}
                client = self.enter_context(contextlib.closing(connect("http-legacy", self.base + entry - 1)))
                client.session = opener.begin().session
                assert client.session["Mcp-Session-Id"].startswith(f"{HOME}.")
                clients.append(client)
        return clients


@pytest.fixture
def sessions(cluster):
    with Sessions(cluster.base) as opened:
        yield opened


def open_streams(clients):
    """Opens the GET stream of each client. Returns an iterator over the events of each, which raises if its last chunk is missing."""
    streams = []
    # A hundred at a time fit into the listen queue.
    for first in range(0, len(clients), 100):
        wires = [client.connect() for client in clients[first : first + 100]]
        for wire, client in zip(wires, clients[first : first + 100]):
            wire.write(head("GET", "/mcp", {"Accept": "text/event-stream", **client.fields(None)}))
        for wire in wires:
            status, fields = wire.response()
            assert status == 200 and fields["content-type"].startswith("text/event-stream"), (status, fields)
            streams.append(map(json.loads, wire.body(fields)))
    return streams


def metric(url, name):
    """The sum of a metric of one node over its labels."""
    text = request(f"{url}/metrics")[2].decode()
    return sum(map(float, re.findall(rf"^erlmcp_{name}(?:\{{.*\}})? (\S+)$", text, re.MULTILINE)))


def forwarded(url):
    """The number of requests that a node has forwarded."""
    return metric(url, "forwarded_requests_total")


def marks(cluster, mark):
    return (cluster.directory / "marks").read_text().splitlines().count(mark)


@contextlib.contextmanager
def deadline(clients):
    """Ends the connections of `clients` if the block takes too long. Comments on a stream prevent the timeout of its socket."""

    def end():
        for wire in (wire for client in clients for wire in client.wires):
            with contextlib.suppress(OSError):
                wire.socket.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(TIMEOUT, end)
    timer.start()
    try:
        yield
    except Ended as error:
        raise AssertionError("a response has no last chunk" if timer.is_alive() else f"no response within {TIMEOUT} s") from error
    finally:
        timer.cancel()


def test_thousands_of_forwarded_streams_get_a_change_also_after_half_of_them_vanish(cluster, sessions):
    need(resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= 18_000, "too few open files: this needs ulimit -Hn 18000")
    before = forwarded(cluster.url(ENTRY))
    clients = sessions.open(STREAMS)
    streams = open_streams(clients)

    def change_reaches(streams, tool):
        call_tool(cluster.url(HOME), "fake__grow", {"name": tool})
        with deadline(clients):
            assert {next(stream, {}).get("method") for stream in streams} == {"notifications/tools/list_changed"}

    change_reaches(streams, "first")
    # A second notification of the first change would pass for that of the next one.
    assert not any(b"list_changed" in unread(client.wires[0]) for client in clients)
    for client in clients[::2]:
        client.reset()
    change_reaches(streams[1::2], "second")
    assert forwarded(cluster.url(ENTRY)) - before >= STREAMS


def unread(wire):
    if not wire.buffer and wire.is_readable():
        wire.fill()
    return wire.buffer


def test_calls_at_a_stopped_home_get_an_error_and_the_sessions_go_on(cluster, sessions):
    clients = sessions.open(CALLS)
    (stream,) = open_streams(clients[:1])
    beside_sse = at(sessions.enter_context(contextlib.closing(connect("sse-legacy", cluster.base))).begin(), cluster, ENTRY)
    calls = {client: client.call("busy__hang", by="stopped") for client in clients}
    # The responses of the first half have become event streams when the home stops. The others have just been sent.
    for client in clients[::2]:
        client.send(calls[client])
    wait_for("the first responses begin", lambda: all(client.has_output() for client in clients[::2]))
    for client in clients[1::2]:
        client.send(calls[client])
    wait_for("all calls run", lambda: marks(cluster, "stopped") == CALLS)
    cluster.pause(HOME)
    try:
        with deadline(clients):
            for client, call in calls.items():
                status, fields = client.output.response()
                *_, last = map(json.loads, client.output.body(fields))
                assert status == 200 and last["id"] == call["id"] and last["error"]["data"]["mayHaveRun"] is True, (status, last)
            # It raises unless the stream ends with its last chunk.
            list(stream)
        (link,) = (link for link in cluster.status(ENTRY)["links"] if link["node"] == HOME)
        assert link["failed"] > CALLS and link["problem"], link
        assert "result" in clients[1].ask(clients[1].call("busy__echo")), "another node has taken over"
        posted = beside_sse.call("busy__echo")
        assert request(f"{cluster.url(ENTRY)}{beside_sse.path}", posted, {"Content-Type": "application/json"})[0] == 200
    finally:
        cluster.resume()
    # A client of HTTP with SSE reads only its stream.
    assert beside_sse.response(posted)["error"]["data"]["mayHaveRun"] is False
    for client in clients:
        wait_for("the session goes on", lambda: "result" in client.ask(client.call("busy__echo")))
    assert marks(cluster, "stopped") == CALLS, "a call was repeated"


def at(client, cluster, node):
    """Lets an HTTP client send its next messages to another node."""
    client.port, client.idle = cluster.base + node - 1, None
    return client


def without_message(cluster, node, client, method):
    """(status, headers, body) of a GET or DELETE in the session of `client` that does not become a stream."""
    return request(f"{cluster.url(node)}/mcp", headers={"Accept": "text/event-stream", **client.fields(None)}, method=method)


def test_a_request_of_the_server_leaves_through_one_node_and_its_response_arrives_at_another(cluster, sessions):
    (client,) = sessions.open(1)
    call = client.call("old__ask")
    asked = client.ask(call, answers=False)
    at(client, cluster, THIRD).tell({"id": asked["id"], "result": ANSWER})
    assert "result" in client.response(call)


def test_a_cancellation_and_the_end_of_a_session_arrive_through_any_node(cluster, sessions):
    (client,) = sessions.open(1)
    client.send(call := client.call("busy__hang", by="cancelled"))
    wait_for("the call runs", lambda: marks(cluster, "cancelled"))
    at(client, cluster, THIRD).tell({"method": "notifications/cancelled", "params": {"requestId": call["id"]}})
    assert "cancelled" in client.response(call)["error"]["message"]
    (stream,) = open_streams([client])
    assert without_message(cluster, ENTRY, client, "DELETE")[0] == 204
    with deadline([client]):
        assert list(stream) == []
    assert [without_message(cluster, THIRD, client, method)[0] for method in ("GET", "DELETE")] == [404, 404]
    assert "session not found" in client.ask(client.call("busy__echo"))["error"]["message"]


def test_a_stream_that_broke_at_one_node_is_resumed_at_another(cluster, sessions):
    (client,) = sessions.open(1)
    client.send(call := client.call("old__ask"))
    client.output.response()
    first = next(line for line in iter(client.output.line, None) if line.startswith(b"id:"))[3:].strip().decode()
    client.output.reset()
    wire = at(client, cluster, THIRD).connect()
    wire.write(head("GET", "/mcp", {"Accept": "text/event-stream", "Last-Event-ID": first, **client.fields(None)}))
    events = map(json.loads, wire.body(wire.response()[1]))
    client.tell({"id": next(events)["id"], "result": ANSWER})
    assert [(event["id"], "result" in event) for event in events] == [(call["id"], True)]


@pytest.mark.parametrize("version", ["2025-03-26", "2025-11-25"])
def test_a_batch_gets_the_same_response_at_every_node(cluster, version):
    with contextlib.closing(connect("http-legacy", cluster.base, legacy=version).begin()) as client:
        # Without the header of the revision, only the home knows whether it has batches.
        headers = {"Content-Type": "application/json", **client.session}
        post = lambda node, batch: request(f"{cluster.url(node)}/mcp", json.dumps(batch).encode(), headers)[::2]
        hang, initialized = client.call("busy__hang"), {"jsonrpc": "2.0", "method": "notifications/initialized"}
        cancel = {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": hang["id"]}}
        calls = [client.call("busy__flood", bytes=1, count=3), client.request("tools/list", {})]
        for batch in [calls, [initialized], [], [1], 33 * [initialized], *10 * [[hang, cancel]]]:
            assert post(ENTRY, batch) == post(HOME, batch), batch
        assert post(ENTRY, calls)[0] == (200 if version == "2025-03-26" else 400)
        without_message(cluster, HOME, client, "DELETE")
        assert [post(node, calls)[0] for node in (HOME, ENTRY)] == [404, 404]


def test_the_posts_of_http_with_sse_arrive_through_any_node(cluster):
    with contextlib.closing(connect("sse-legacy", cluster.base)) as client:
        at(client, cluster, ENTRY).begin()
        assert "result" in at(client, cluster, THIRD).ask(client.call("old__ask"))
    ping = lambda: request(f"{cluster.url(ENTRY)}{client.path}", client.request("ping", {}), {"Content-Type": "application/json"})
    wait_for("the stream is unknown", lambda: ping()[0] == 404)


@pytest.mark.parametrize("way", MODERN_WAYS)
def test_a_suspended_call_goes_on_at_another_node_with_its_progress_and_can_be_cancelled_there(cluster, way):
    with contextlib.closing(connect(way, cluster.base)) as first, contextlib.closing(connect(way, cluster.base + 1)) as second:
        call = first.call("old__ask", then_wait=True, by=way)
        call["params"]["_meta"] = call["params"]["_meta"] | {"progressToken": "mine"}
        result = first.ask(call, answers=False)["result"]
        call["params"] |= {"requestState": result["requestState"], "inputResponses": dict.fromkeys(result["inputRequests"], ANSWER)}
        second.send(call := call | {"id": "again"})
        assert second.receive()["params"]["progressToken"] == "mine"
        # The connection serves other requests meanwhile.
        assert "result" in second.ask(second.call("busy__echo"))
        second.cancel(call)
        wait_for("the upstream has the cancellation", lambda: marks(cluster, f"end {way}"))


def test_the_task_of_a_process_is_found_from_every_node(cluster):
    tasks = {"io.modelcontextprotocol/clientCapabilities": {"extensions": {"io.modelcontextprotocol/tasks": {}}}}

    def ask(node, method, params):
        with contextlib.closing(connect("tcp-modern", cluster.base + node - 1)) as client:
            message = client.request(method, params)
            message["params"]["_meta"] = message["params"]["_meta"] | tasks
            return client.ask(message)

    # Both processes give their task the same id.
    one, two = (ask(node, "tools/call", {"name": "fake__work", "arguments": {"id": "same"}})["result"]["taskId"] for node in (HOME, ENTRY))
    assert "result" in ask(ENTRY, "tasks/cancel", {"taskId": one})
    for node in cluster.ids():
        assert [ask(node, "tasks/get", {"taskId": task})["result"]["status"] for task in (one, two)] == ["cancelled", "working"]
    assert ask(THIRD, "subscriptions/listen", {"notifications": {"taskIds": [two]}})["params"]["notifications"] == {"taskIds": [two]}


def test_nothing_that_a_client_makes_up_is_forwarded(cluster, sessions):
    (client,) = sessions.open(1)
    with contextlib.closing(connect("http-modern", cluster.base)) as modern:
        asked = modern.ask(modern.call("old__ask"), answers=False)["result"]
        before, real, state = forwarded(cluster.url(ENTRY)), client.session["Mcp-Session-Id"], asked["requestState"].split(".")
        forged = modern.call("old__ask")
        forged["params"] |= {"requestState": ".".join([*state[:2], "0" * 40, state[3]]), "inputResponses": {}}
        assert at(modern, cluster, ENTRY).ask(forged)["error"]["code"] == -32602
        forged["params"] |= {"requestState": asked["requestState"], "inputResponses": dict.fromkeys(asked["inputRequests"], ANSWER)}
        assert "result" in at(modern, cluster, HOME).ask(forged)
    for made_up in (f"{HOME}.{'0' * 56}", f"{THIRD}{real[1:]}", real[:-1], f"{real}0"):
        client.session = {"Mcp-Session-Id": made_up}
        assert "session not found" in client.ask(client.call("busy__echo"))["error"]["message"]
        assert [without_message(cluster, ENTRY, client, method)[0] for method in ("GET", "DELETE")] == [404, 404]
        assert request(f"{cluster.url(ENTRY)}/mcp/messages?sessionId={made_up}", b"{}", {"Content-Type": "application/json"})[0] == 404
    assert forwarded(cluster.url(ENTRY)) == before


def test_each_metric_counts_a_forwarded_call_once(cluster, sessions):
    (client,) = sessions.open(1)
    names = ("messages_received_total", "forwarded_requests_total", "messages_authorized_total", "messages_sent_total")
    counts = lambda: [metric(cluster.url(node), name) for node in (ENTRY, HOME) for name in names]
    before = counts()
    assert "result" in client.ask(client.call("busy__echo"))
    assert [after - earlier for after, earlier in zip(counts(), before)] == [1, 1, 0, 0] + [0, 0, 1, 1]


def test_clients_that_do_not_read_hold_up_no_other_stream_of_the_link(cluster, sessions):
    *slow, other = sessions.open(7)
    # Together more than the window of a connection.
    for client in slow * 4:
        client.send(client.call("busy__big", bytes=4_000_000))
        wait_for("its response begins", client.has_output, every=0.01)
    assert len(other.ask(other.call("busy__big", bytes=4_000_000))["result"]["content"][0]["text"]) == 4_000_000
    sessions.close()
    wait_for("the entry holds nothing", lambda: metric(cluster.url(ENTRY), "forwarded_requests_in_flight") + metric(cluster.url(ENTRY), "client_memory_bytes") == 0)


def test_the_entry_counts_the_rate_of_messages_and_the_home_that_of_a_tool(new_cluster, tmp_path):
    limits = '[limits]\nexempt = []\nmessages_per_second = 1\nburst_s = 30\nblock_after_violations = 10\ntools = ["busy__echo=1"]\n'
    cluster = new_cluster(nodes=3, config=write_config(tmp_path, limits))
    cluster.script("start")
    with Sessions(cluster.base) as sessions:
        (client,) = sessions.open(1)

        def refusal(make, nodes):
            responses = (at(client, cluster, node).ask(make()) for node in nodes)
            return next((response["error"]["message"] for response in responses if "error" in response), "")

        assert "limits.tools" in refusal(lambda: client.call("busy__echo"), [ENTRY, THIRD] * 10)
        assert metric(cluster.url(HOME), "messages_refused_total") == 1
        asked = at(client, cluster, THIRD).ask(call := client.call("old__ask"), answers=False)
        waiting = client.incoming
        ping = lambda: client.request("ping", {})
        assert "limits.messages_per_second" in refusal(ping, [ENTRY] * 1_000)
        # Above the rate too, the response passes for which a call waits.
        client.tell({"id": asked["id"], "result": ANSWER})
        client.incoming = waiting
        assert "result" in client.response(call)
        assert refusal(ping, [HOME] * 20) == "", "the home has counted the same messages"
        # Responses that no call waits for are refused by the home, and count against their sender at the entry.
        at(client, cluster, ENTRY)
        blocked = lambda node: json.loads(cluster.cli("limits", "show", "--id", str(node), "--json").stdout)["blocked"]
        for number in range(30):
            client.tell({"id": number, "result": {}})
        assert blocked(ENTRY) and not blocked(HOME)


@pytest.mark.parametrize("stopped", [HOME, ENTRY], ids=["home", "entry"])
def test_a_node_that_stops_lets_forwarded_calls_finish(stopped, new_cluster, tmp_path):
    cluster = new_cluster(nodes=3, config=write_config(tmp_path, "[drain]\ntimeout_ms = 600_000\n"))
    cluster.script("start")
    with Sessions(cluster.base) as sessions:
        client, other = sessions.open(2)
        (stream,) = open_streams([other])
        asked, pid = client.ask(call := client.call("old__ask"), answers=False), cluster.pid(stopped)
        os.kill(pid, signal.SIGTERM)
        with deadline([other]):
            assert list(stream) == []
        response = at(other, cluster, ENTRY).ask(other.call("busy__echo"))
        assert "result" in response, response
        at(client, cluster, THIRD).tell({"id": asked["id"], "result": ANSWER})
        assert "result" in client.response(call)
        wait_for("the node has stopped", lambda: not os.path.exists(f"/proc/{pid}") or is_zombie(pid))
        if stopped == HOME:
            assert cluster.cli("remove", "--id", str(HOME), "--dead", "--now").returncode == 0
            assert "result" in client.ask(client.call("busy__echo")), "the sessions of a removed node go on"


class Recorder(socketserver.ThreadingTCPServer):
    """A proxy in front of a port. `captures` has the bytes of each direction of each connection."""

    daemon_threads, block_on_close, allow_reuse_address = True, False, True

    def __init__(self, port, target):
        super().__init__(("127.0.0.1", port), None)
        self.target, self.captures = target, []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def finish_request(self, client, _):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.copy, args=(server, client), daemon=True).start()
            self.copy(client, server)

    def copy(self, source, sink):
        self.captures.append(capture := bytearray())
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                capture += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def server_close(self):
        self.shutdown()
        super().server_close()


def test_the_peer_port_shows_no_tool_name_argument_or_session_id(new_node, tmp_path):
    base, proxies, config = free_port_base(2), free_port_base(2), write_config(tmp_path)
    members = {"ERLMCP_CLUSTER_NODES": f"1=127.0.0.1:{proxies},2=127.0.0.1:{proxies + 1}"}
    argument = secrets.token_hex(10_000)
    with Sessions(base) as sessions:
        nodes, recorders = [], []
        for index in range(2):
            peer = base + PEER_OFFSET + index
            recorders.append(sessions.enter_context(Recorder(proxies + index, peer)))
            nodes.append(new_node(node=index + 1, base=base, config=config, extra_environment=members | {"ERLMCP_PEER_LISTEN": f"127.0.0.1:{peer}"}))
            nodes[-1].init()
            nodes[-1].start()
        for node in nodes:
            node.wait_ready()
        (client,) = sessions.open(1)
        for _ in range(CALLS):
            assert argument in client.ask(client.call("fake__echo", text=argument))["result"]["line"]
        for node in nodes:
            assert node.stop() == 0
    captures = [bytes(capture) for recorder in recorders for capture in recorder.captures]
    assert sum(map(len, captures)) > 2 * CALLS * len(argument), "the calls and their results did not pass the proxies"
    for secret in ("fake__echo", argument[:16], client.session["Mcp-Session-Id"].partition(".")[2][:16]):
        assert not any(secret.encode() in capture for capture in captures), secret
