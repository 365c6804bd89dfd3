"""API keys: no result without one, a removed one ends everywhere, and no principal gets at the state of another."""

import asyncio
import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import time

import httpx2
import pytest
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from node import BINARY, ROOT, TIMEOUT, Cluster, Node, free_port_base, request, running, tool_request, wait_for
from raw_clients import ANSWER, WAYS, Ended, connect, head
from test_forwarding import at, deadline, marks, write_config

ADMIN_OFFSET = 1221
NO_KEY, BAD_KEY, KEY_BUDGET = 40101, 40102, 42911
ROLES = """
[[role]]
name = "all"
members = ["key:*"]
allow = [{ upstream = "*" }]
[[endpoint]]
name = "other"
allow = [{ upstream = "*" }]
"""


def run(cluster, *words):
    done = cluster.cli(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def status(cluster, node):
    return json.loads(run(cluster, "status", "--id", str(node), "--json"))


def add_key(cluster, name, *words):
    """A new key, which every node knows."""
    added = json.loads(run(cluster, "key", "add", name, "--json", *words))
    assert added["name"] == name
    for node in cluster.ids():
        wait_for(f"node {node} has the key", lambda: echo(cluster, node, added["key"])[0] == 200)
    return added["key"]


def echo(cluster, node, key, path="/mcp"):
    body, headers = tool_request("echo", {"text": "x"})
    return request(f"{cluster.url(node)}{path}", body.encode(), headers | ({"Authorization": f"Bearer {key}"} if key else {}))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Beside those of `write_config`, the upstream "web" is a legacy server at a URL."""
    directory, port = tmp_path_factory.mktemp("cluster"), free_port_base(1)
    config = write_config(directory, f'[[upstream]]\nname = "web"\nurl = "http://127.0.0.1:{port}/legacy"\n[access]\nmode = "required"\n')
    with subprocess.Popen([sys.executable, ROOT / "tests/upstream/fake_busy.py", "--http", str(port)]) as web:
        try:
            wait_for("the upstream listens", lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            with running(Cluster(directory, nodes=3, config=config)) as started:
                started.script("start")
                (directory / "roles.toml").write_text(ROLES)
                run(started, "access", "apply", "roles.toml")
                started.ann, started.bob = add_key(started, "ann"), add_key(started, "bob")
                yield started
        finally:
            web.kill()


@pytest.fixture
def client_of(cluster):
    with contextlib.ExitStack() as stack:
        yield lambda way, key, node=1, **more: stack.enter_context(contextlib.closing(connect(way, cluster.base + node - 1, key=key, **more)))


def test_the_commands_of_the_guide_open_a_node_to_the_network(tmp_path):
    guide = (ROOT / "docs/guides/security.md").read_text()
    script = re.search(r"```sh\n(.*?)```", guide, re.DOTALL)[1]
    node = Node(tmp_path)
    environment = node.environment() | {"PATH": f"{BINARY.parent}:{os.environ['PATH']}"}
    # The shell stays, so that the node is in its process group.
    script = script.replace("8080", str(node.base)) + "touch done; wait"
    with open(tmp_path / "node1.log", "w") as log, subprocess.Popen(["bash", "-ec", script], cwd=tmp_path, env=environment, stdout=log, stderr=log, start_new_session=True) as shell:
        try:
            wait_for("the commands have run", lambda: (tmp_path / "done").exists() or shell.poll() is not None)
            assert shell.poll() is None, node.log_text()
            key, url = (tmp_path / "ci.key").read_text().strip(), f"https://localhost:{node.base}/mcp"
            http = lambda **headers: httpx2.AsyncClient(verify=ssl.create_default_context(cafile=tmp_path / "cert.pem"), headers=headers)

            async def story():
                async with http(Authorization=f"Bearer {key}") as keyed, Client(streamable_http_client(url, http_client=keyed)) as client:
                    assert (await client.call_tool("echo", {"text": "hello"})).content[0].text == "hello"
                async with http() as anonymous:
                    body, headers = tool_request("echo", {"text": "hello"})
                    refused = await anonymous.post(url, content=body, headers=headers)
                    assert (refused.status_code, refused.headers["www-authenticate"]) == (401, "Bearer")

            wait_for("the node is ready", lambda: node.run("healthcheck").returncode == 0)
            asyncio.run(asyncio.wait_for(story(), TIMEOUT))
            body, headers = tool_request("echo", {"text": "hello"})
            code, _, text = request(f"{node.url}/mcp", body.encode(), headers | {"Authorization": f"Bearer {key}"})
            assert code == 400 and b"result" not in text
            assert f"0.0.0.0:{node.base}" in subprocess.run(["ss", "-ltnH"], capture_output=True, text=True).stdout
        finally:
            os.killpg(shell.pid, 15)
    wait_for("the node has stopped", lambda: node.run("status").returncode != 0)


def test_a_node_that_would_be_open_to_the_network_names_both_ways(tmp_path):
    node = Node(tmp_path)
    done = node.run("start", "--init", "--id", "1", "--set", f"http.listen=0.0.0.0:{node.base}")
    assert done.returncode == 78 and all(word in done.stderr for word in ("tls.cert_file", "http.trusted_proxies", "--insecure")), done.stderr


@pytest.mark.parametrize("key, code", [(None, NO_KEY), ("junk", BAD_KEY)])
def test_no_transport_gives_a_result_without_a_key(cluster, client_of, key, code):
    for way in WAYS:
        try:
            client = client_of(way, key)
            first = client.call("echo", text="x") if client.is_modern else client.initialize()
            assert client.ask(first)["error"]["code"] == code, way
            if way.startswith("tcp"):
                with pytest.raises(ConnectionError):
                    client.ask(client.request("ping", {}))
        except Ended as refusal:
            assert refusal.args == (401,), way


def test_no_path_or_method_gives_a_result_without_a_key(cluster, client_of):
    session = client_of("http-legacy", cluster.ann).begin()
    stream = client_of("sse-legacy", cluster.ann)
    headers = {"Content-Type": "application/json", **session.session}
    ping = json.dumps(session.request("ping", {})).encode()
    for node in (1, 2):
        for path in ("/mcp", "/mcp/", "/mcp/other", "/mcp/other/", "/mcp/nowhere", stream.path, "/mcp/other/messages"):
            assert request(f"{cluster.url(node)}{path}", ping, headers)[0] == 401, path
        for method, path in [("GET", "/mcp"), ("DELETE", "/mcp"), ("GET", "/mcp/other/sse"), ("GET", "/mcp/other/ws")]:
            assert request(f"{cluster.url(node)}{path}", headers=headers, method=method)[0] == 401, path
    for wrong in (f"Basic {cluster.ann}", cluster.ann, "Bearer", f"Bearer {cluster.ann}0", f"Bearer {token(cluster)}"):
        code, fields, _ = request(f"{cluster.url(1)}/mcp", ping, headers | {"Authorization": wrong})
        assert (code, fields["www-authenticate"]) == (401, 'Bearer error="invalid_token"'), wrong
    assert "result" in session.ask(session.request("ping", {}))


def token(cluster):
    return (cluster.directory / "data/cluster1/admin.token").read_text().strip()


def test_the_client_port_shows_the_cluster_only_with_the_admin_token_of_any_node(cluster):
    get = lambda url, secret=None: request(url, headers={"Authorization": f"Bearer {secret}"} if secret else {})[0]
    url, operators = cluster.url(2), f"http://localhost:{cluster.base + ADMIN_OFFSET}"
    assert [get(f"{url}/{path}") for path in ("livez", "readyz")] == [200, 200]
    for path in ("cluster/status", "cluster/members", "cluster/limits", "cluster/quota", "cluster/keys", "cluster/access", "metrics"):
        assert [get(f"{url}/{path}", secret) for secret in (None, cluster.ann, token(cluster))] == [401, 401, 200], path
    assert [get(f"{operators}/{path}") for path in ("readyz", "metrics", "cluster/keys")] == [200, 200, 401]
    assert request(f"{operators}/cluster/keys/remove", {"name": "ann"})[0] == 401
    assert "--token-file" in cluster.cli("status", "--url", url).stderr
    assert "required, " in run(cluster, "status", "--url", url, "--token-file", "data/cluster1/admin.token")
    by_socket = ["curl", "-s", "--unix-socket", "data/cluster1/admin.sock", "localhost/cluster/status"]
    assert "admin token required" in subprocess.run(by_socket, cwd=cluster.directory, capture_output=True, text=True).stdout


@pytest.mark.parametrize("ending", ["removed", "expired"])
def test_a_key_that_ends_is_refused_by_every_node_and_its_streams_end(cluster, client_of, ending):
    key = add_key(cluster, ending, *(["--expires", "6s"] if ending == "expired" else []))
    clients = [client_of(way, key, node=1 + at % 3).begin() for at, way in enumerate(WAYS)]
    legacy, others = clients[0], clients[1:]
    for client in others:
        if client.is_modern:
            client.ask(client.listen([]))
    wire = at(legacy, cluster, 2).connect()
    wire.write(head("GET", "/mcp", {"Accept": "text/event-stream", **legacy.fields(None)}))
    own = wire.body(wire.response()[1])
    began = time.monotonic()
    bystander = client_of("websocket-legacy", cluster.ann).begin()
    if ending == "removed":
        run(cluster, "key", "remove", ending)
    with deadline([legacy]):
        assert list(own) == []
    for client in others:
        with deadline([client]), contextlib.suppress(Ended):
            while True:
                assert "result" not in client.receive()
        assert time.monotonic() < began + TIMEOUT, f"{type(client).__name__} was not ended by the node"
    for node in cluster.ids():
        wait_for("it is refused", lambda: echo(cluster, node, key)[0] == 401)
    assert "result" in bystander.ask(bystander.call("echo", text="x"))
    assert [entry["expired"] for entry in json.loads(run(cluster, "key", "list", "--json"))["keys"] if entry["name"] == ending] == ([True] if ending == "expired" else [])


def test_nothing_that_a_removed_key_has_begun_goes_on_or_passes_to_a_new_key_of_its_name(cluster, client_of):
    key = add_key(cluster, "again")
    running_, slow, asking = (client_of("http-modern", key) for _ in range(3))
    running_.send(call := running_.call("busy__sleep", s=600, by="running"))
    wire, pieces = slow.pieces(slow.call("busy__echo", by="slow"))
    wire.write(b"".join(pieces)[:-1])
    suspended = asking.call("old__ask", by="suspended")
    asked = asking.ask(suspended, answers=False)["result"]
    wait_for("the call runs", lambda: marks(cluster, "running"))
    run(cluster, "key", "remove", "again")
    assert running_.response(call)["error"]["code"] == BAD_KEY and wire.response()[0] == 401
    wait_for("the upstreams have ended both calls", lambda: marks(cluster, "end running") and marks(cluster, "end suspended"))
    suspended["params"] |= {"requestState": asked["requestState"], "inputResponses": dict.fromkeys(asked["inputRequests"], ANSWER)}
    assert "requestState is not valid" in client_of("http-modern", add_key(cluster, "again"), 2).ask(suspended)["error"]["message"]
    assert not marks(cluster, "slow")


@pytest.mark.parametrize("other", ["another key", "another endpoint"])
@pytest.mark.parametrize("node", [1, 2], ids=["at the home", "forwarded"])
def test_nobody_else_gets_at_a_session_a_task_or_a_suspended_call(cluster, client_of, other, node):
    thief = lambda way: client_of(way, cluster.bob, node) if other == "another key" else client_of(way, cluster.ann, node, endpoint="other")
    owner, stolen = client_of("http-legacy", cluster.ann).begin(), thief("http-legacy")
    stolen.session = owner.session
    assert "session not found" in stolen.ask(stolen.request("ping", {}))["error"]["message"]
    for method in ("GET", "DELETE"):
        assert request(f"{cluster.url(node)}{stolen.root}", headers={"Accept": "text/event-stream", **stolen.fields(None)}, method=method)[0] == 404
    assert "result" in owner.ask(owner.request("ping", {}))
    query = client_of("sse-legacy", cluster.ann).path.partition("?")[2]
    assert request(f"{cluster.url(node)}{stolen.root}/messages?{query}", owner.request("ping", {}), {"Content-Type": "application/json", **stolen.headers})[0] == 404

    def of_task(client, method, params):
        message = client.request(method, params)
        message["params"]["_meta"] = message["params"]["_meta"] | {"io.modelcontextprotocol/clientCapabilities": {"extensions": {"io.modelcontextprotocol/tasks": {}}}}
        return client.ask(message)

    owner, stolen = client_of("http-modern", cluster.ann), thief("tcp-modern")
    task = of_task(owner, "tools/call", {"name": "fake__work", "arguments": {"id": f"{other} {node}"}})["result"]["taskId"]
    for method in ("tasks/get", "tasks/cancel"):
        assert "unknown task" in of_task(stolen, method, {"taskId": task})["error"]["message"]
    assert of_task(at(owner, cluster, node), "tasks/get", {"taskId": task})["result"]["status"] == "working"

    call = at(owner, cluster, 1).call("old__ask")
    asked = owner.ask(call, answers=False)["result"]
    call["params"] |= {"requestState": asked["requestState"], "inputResponses": dict.fromkeys(asked["inputRequests"], ANSWER)}
    assert "requestState is not valid" in stolen.ask(call)["error"]["message"]
    assert "result" in at(owner, cluster, node).ask(call)


def test_each_principal_has_its_own_session_at_a_legacy_upstream(cluster, client_of):
    sessions = lambda: next(upstream["sessions"] for upstream in status(cluster, 3)["upstreams"] if upstream["name"] == "web")
    before = sessions()
    for key in (cluster.ann, cluster.bob, cluster.ann, cluster.bob):
        client = client_of("http-modern", key, 3)
        assert "result" in client.ask(client.call("web__ask"))
    assert sessions() == before + 2


def test_the_budget_of_a_key_holds_over_all_nodes_and_for_no_other_key(cluster):
    key = add_key(cluster, "slow")
    assert "key:slow: 60/h" in run(cluster, "budget", "set", "key:slow", "--rate", "60/h", "--burst", "6")
    for node in cluster.ids():
        refused = wait_for("the budget is used up", lambda: (response := echo(cluster, node, key))[0] == 429 and response[2])
        assert json.loads(refused)["error"]["code"] == KEY_BUDGET
        assert echo(cluster, node, cluster.ann)[0] == 200


def test_no_key_reaches_an_upstream_the_disk_or_a_log(cluster, client_of):
    client = client_of("tcp-modern", cluster.ann)
    for _ in range(2):
        call = client.call("fake__echo")
        call["params"]["_meta"] = call["params"]["_meta"] | {"erlmcp/authorization": f"Bearer {cluster.ann}", "kept": 1}
        line = client.ask(call)["result"]["line"]
        assert "kept" in line and cluster.ann not in line
    files = [path.read_bytes() for path in cluster.directory.rglob("*") if path.is_file()]
    outputs = [run(cluster, *words).encode() for words in (["key", "list"], ["key", "list", "--json"], ["status", "--json"])]
    assert len(files) > 10 and not any(key[-20:].encode() in text for text in files + outputs for key in (cluster.ann, cluster.bob))


def test_a_node_without_a_majority_goes_on_with_its_last_keys_and_says_so(cluster):
    gone = add_key(cluster, "gone")
    run(cluster, "key", "remove", "gone")
    wait_for("node 1 refuses it", lambda: echo(cluster, 1, gone)[0] == 401)
    for node in (2, 3, 1):
        cluster.kill(node)
    node = Node(cluster.directory, base=cluster.base, config=cluster.config).start()
    try:
        wait_for("it serves", lambda: echo(cluster, 1, cluster.ann, "/mcp/other")[0] == 200)
        assert [echo(cluster, 1, key)[0] for key in (None, gone)] == [401, 401]
        assert any("last keys and roles" in warning for warning in status(cluster, 1)["warnings"])
    finally:
        node.stop()
