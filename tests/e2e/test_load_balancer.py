"""Four nodes behind nginx with round robin, configured as in docs/guides/load-balancers.md: the conformance suite and the official SDKs."""

import collections
import json
import subprocess
import sys
import threading

import pytest
from balancers import Nginx
from node import ROOT, RUN_TIMEOUT, TIMEOUT, Cluster, program, request, running, tool_request, wait_for
from test_conformance import SUITES, expect_all, fixture_server, tool_names

sys.path.insert(0, str(ROOT / "tests" / "clients"))

import matrix  # noqa: E402

PROGRESS_CALLS, INPUT_CALLS, AT_ONCE = 1_000, 100, 20


@pytest.fixture(scope="module")
def nginx(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    config = directory / "cluster.toml"
    settings = {"ERLMCP_HTTP_ALLOWED_HOSTS": "mcp.example.com", "ERLMCP_HTTP_TRUSTED_PROXIES": "127.0.0.1"}
    cluster = Cluster(directory, config=config, extra_environment=settings)
    with fixture_server() as url, running(cluster):
        config.write_text(f'[[upstream]]\nname = "fixture"\nurl = "{url}"\n')
        cluster.script("start")
        for node in cluster.ids():
            wait_for("the fixture's tools", lambda: "test_simple_text" in tool_names(cluster.url(node)))
        with Nginx(cluster).started() as started:
            yield started


@pytest.mark.parametrize("name", SUITES)
def test_the_cluster_conforms(nginx, name, tmp_path):
    with nginx.round_robin():
        expect_all(name, nginx.url, tmp_path / "out")


@pytest.mark.parametrize("host, status", [("mcp.example.com:8000", 200), ("other.example.com:8000", 403)])
def test_the_nodes_see_the_host_name_of_the_client(nginx, host, status):
    body, headers = tool_request("test_simple_text", {})
    assert request(nginx.url, body.encode(), headers | {"Host": host})[0] == status


def call_by_python_sdk(transport, url, progress_calls, input_calls):
    python = matrix.environment("mcp-1.30-ws", ["mcp[ws]==1.30.0"])
    command = [python, ROOT / "tests/clients/many_calls.py", transport, url, str(progress_calls), str(input_calls)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_TIMEOUT)
    assert done.returncode == 0, done.stderr


def test_the_python_sdk_gets_all_progress_and_input_requests(nginx):
    with nginx.round_robin() as sessions:
        call_by_python_sdk("http", nginx.url, PROGRESS_CALLS, INPUT_CALLS)
    assert len(sessions) == 1


def test_the_python_sdk_is_served_by_http_with_sse(nginx):
    with nginx.round_robin() as sessions:
        call_by_python_sdk("sse", f"{nginx.url}/sse", 2 * AT_ONCE, AT_ONCE)
    assert len(sessions) == 1


def test_the_python_sdk_is_served_by_websocket(nginx):
    call_by_python_sdk("websocket", f"ws://localhost:{nginx.port}/mcp/ws", AT_ONCE, AT_ONCE)


def call_by_rust_sdk(url, calls, notifications):
    """Makes `calls`, and waits for so many progress notifications. Returns the results by number, and the progress by token."""
    results, progress = {}, collections.defaultdict(list)
    lines = (json.dumps({"id": number, **call}) + "\n" for number, call in enumerate(calls))
    with subprocess.Popen([program("rmcp-client"), url, "legacy"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as client:
        deadline = threading.Timer(2 * TIMEOUT, client.kill)
        deadline.start()
        try:
            client.stdin.write("".join(next(lines) for _ in range(AT_ONCE)))
            while len(results) < len(calls) or notifications:
                line = client.stdout.readline()
                assert line, f"the client has ended after {len(results)} results; {notifications} notifications are missing"
                message = json.loads(line)
                if "id" in message:
                    assert not message["is_error"], message
                    results[message["id"]] = message["text"]
                    client.stdin.write(next(lines, ""))
                else:
                    progress[message["token"]].append(message["progress"])
                    notifications -= 1
        finally:
            deadline.cancel()
            client.kill()
    return results, progress


def test_the_rust_sdk_gets_all_progress_and_input_requests(nginx):
    calls = INPUT_CALLS * [{"tool": "test_elicitation", "arguments": {"message": "who?"}}] + PROGRESS_CALLS * [{"tool": "test_tool_with_progress"}]
    with nginx.round_robin() as sessions:
        results, progress = call_by_rust_sdk(nginx.url, calls, 3 * PROGRESS_CALLS)
    assert all("Ada" in results[number] for number in range(INPUT_CALLS))
    assert [sorted(steps) for steps in progress.values()] == PROGRESS_CALLS * [[0, 50, 100]]
    # After status 404 this SDK opens a new session, and reports no error.
    assert len(sessions) == 1


def test_a_call_that_a_drained_node_refuses_goes_to_another_node(nginx):
    cluster, (body, headers) = nginx.cluster, tool_request("test_simple_text", {})
    assert cluster.cli("drain", "--id", "4").returncode == 0
    try:
        wait_for("it refuses", lambda: request(f"{cluster.url(4)}/mcp", body.encode(), headers)[0] == 503)
        # A drained node still serves the connections that the first nginx keeps.
        with Nginx(cluster).started() as second:
            assert {request(second.url, body.encode(), headers)[0] for _ in range(20)} == {200}
        assert f":{cluster.base + 3} : " in (second.directory / "routes.txt").read_text(), "no call went to the drained node"
    finally:
        assert cluster.cli("undrain", "--id", "4").returncode == 0
