"""A tool of the older protocol era asks its user, and the clients of the newer one respond at any node."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import pytest
from node import ROOT, TIMEOUT, call_tool, is_zombie, request, tool_request, wait_for

FAKE = ROOT / "tests" / "upstream" / "fake_stdio.py"
SDK_SERVER = ROOT / "tests" / "e2e" / "python" / "upstream_server.py"
# Calls whose clients never come back.
LEFT = int(os.environ.get("ERLMCP_LEFT_CALLS", 200))


def config(directory, upstream):
    path = directory / "cluster.toml"
    path.write_text(f'[[upstream]]\nname = "old"\nprefix = "old"\n{upstream}\n')
    return path


def send(url, tool, arguments, **members):
    """One request of a client that can be asked. Returns its result."""
    body, headers = tool_request(tool, arguments)
    message = json.loads(body)
    message["params"] |= members
    message["params"]["_meta"]["io.modelcontextprotocol/clientCapabilities"] = {"elicitation": {}}
    answer = json.loads(request(f"{url}/mcp", message, headers)[2])
    assert "result" in answer, answer
    return answer["result"]


def test_a_client_responds_at_another_node_than_the_one_that_asked(new_cluster, tmp_path):
    cluster = new_cluster(config=config(tmp_path, f'command = "{sys.executable}"\nargs = ["{FAKE}", "--eras", "legacy"]'))
    cluster.script("start")
    for node in cluster.ids():
        wait_for(f"the upstream of node {node}", lambda node=node: "old__survey" in str(request_tools(cluster.url(node))))
    nodes, hops = cycle(cluster.ids()), 0
    for number in range(100):
        arguments = {"rounds": 2, "each": 1} if number % 2 else {"rounds": 1, "each": 3}
        result = send(cluster.url(next(nodes)), "old__survey", arguments)
        while result["resultType"] == "input_required":
            accept = {"action": "accept", "content": {"name": str(number)}}
            answers = {key: accept for key in result["inputRequests"]}
            hops += 1
            result = send(cluster.url(next(nodes)), "old__survey", arguments, requestState=result["requestState"], inputResponses=answers)
        assert [answer["content"]["name"] for answer in result["answers"]] == [str(number)] * (3 - number % 2), result
    assert hops == 150

    # The node that has the call is lost, and the call with it.
    asked = send(cluster.url(2), "old__ask", {})
    cluster.kill(2)
    body, headers = tool_request("old__ask", {})
    message = json.loads(body)
    message["params"] |= {"requestState": asked["requestState"], "inputResponses": {}}
    answer = json.loads(request(f"{cluster.url(1)}/mcp", message, headers)[2])
    assert answer["error"]["data"] == {"node": 2, "mayHaveRun": False}, answer


@pytest.mark.parametrize("entry", [2, 1], ids=["at that node", "at another node"])
def test_a_node_that_stops_waits_for_the_response_to_a_suspended_call(entry, new_cluster, tmp_path):
    upstream = f'command = "{sys.executable}"\nargs = ["{FAKE}", "--eras", "legacy"]\n[drain]\ntimeout_ms = 600_000'
    cluster = new_cluster(nodes=3, config=config(tmp_path, upstream))
    cluster.script("start")
    wait_for("the upstream of node 2", lambda: "old__ask" in str(request_tools(cluster.url(2))))
    asked, pid = send(cluster.url(2), "old__ask", {}), cluster.pid(2)
    os.kill(pid, signal.SIGTERM)
    body, headers = tool_request("old__echo", {})

    def is_forwarded():
        assert request(f"{cluster.url(2)}/mcp", body.encode(), headers)[0] == 200
        return any(link["forwarded"] for link in cluster.status(2)["links"])

    wait_for("node 2 leaves new calls to other nodes", is_forwarded)
    answers = {key: {"action": "accept", "content": {"name": "Ada"}} for key in asked["inputRequests"]}
    result = send(cluster.url(entry), "old__ask", {}, requestState=asked["requestState"], inputResponses=answers)
    assert result["answered"]["content"]["name"] == "Ada"
    wait_for("node 2 has stopped", lambda: not os.path.exists(f"/proc/{pid}") or is_zombie(pid))


def request_tools(url):
    body, headers = tool_request("x", {})
    message = json.loads(body) | {"method": "tools/list"}
    del message["params"]["name"], message["params"]["arguments"]
    headers = {name: value for name, value in headers.items() if name.lower() != "mcp-name"} | {"Mcp-Method": "tools/list"}
    return request(f"{url}/mcp", message, headers)[2]


@pytest.fixture
def sdk_server():
    """The URL of a server of the official Python SDK that speaks only the older era."""
    words = [sys.executable, SDK_SERVER, "--transport", "http", "--only", "legacy"]
    server = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    yield server.stdout.readline().strip()
    server.terminate()
    server.wait(TIMEOUT)


def test_calls_whose_clients_do_not_come_back_are_cancelled_and_take_nothing(new_node, tmp_path, sdk_server):
    # One address may have half of all requests.
    gateway = f"[gateway]\ninput_timeout_ms = 3000\nqueue_requests_max = {2 * LEFT + 50}"
    node = new_node(config=config(tmp_path, f'url = "{sdk_server}"\n{gateway}'))
    node.init()
    node.start().wait_ready()
    wait_for("the upstream", lambda: b"old__greet" in request_tools(node.url))

    def memory_mb():
        status = open(f"/proc/{node.process.pid}/status").read()
        return int(status.split("VmRSS:")[1].split()[0]) / 1024

    def leave(count):
        with ThreadPoolExecutor(8) as pool:
            results = list(pool.map(lambda _: send(node.url, "old__greet", {}), range(count)))
        assert all(result["resultType"] == "input_required" for result in results)

    running = lambda: json.loads(request(f"{node.url}/cluster/status")[2])["upstreams"][0]["in_flight"]
    leave(20)
    before = memory_mb()
    leave(LEFT)
    assert call_tool(node.url, "old__add", {"a": 1, "b": 2})["structuredContent"] == {"result": 3}, "others are served"
    wait_for("no call is left", lambda: running() == 0)
    wait_for("the memory is free", lambda: memory_mb() < before + 8)


def test_a_call_that_goes_on_does_not_count_again_for_the_rate_of_its_tool(new_node, tmp_path):
    path = config(tmp_path, f'command = "{sys.executable}"\nargs = ["{FAKE}", "--eras", "legacy"]')
    path.write_text(path.read_text() + '[limits]\nexempt = []\ntools = ["survey=1"]\n')
    node = new_node(config=path)
    node.init()
    node.start().wait_ready()
    arguments = {"rounds": 20, "each": 1}
    result = send(node.url, "old__survey", arguments)
    while result["resultType"] == "input_required":
        responses = {key: {"action": "accept", "content": {"name": "x"}} for key in result["inputRequests"]}
        result = send(node.url, "old__survey", arguments, requestState=result["requestState"], inputResponses=responses)
    assert len(result["answers"]) == 20
