"""The node's own timeouts end when they should, not much later."""

import http.client
import json
import time

from node import TIMEOUT, call_tool, request, tool_request, wait_for


def served(node):
    """A connection that has had one result."""
    client = http.client.HTTPConnection("localhost", node.base, timeout=TIMEOUT)
    client.request("POST", "/mcp", *tool_request("echo", {"text": "x"}))
    assert b'"result"' in client.getresponse().read()
    return client


def test_an_idle_connection_is_closed(new_node, measured, expect):
    client = served(new_node(extra_environment={"ERLMCP_CONNECTIONS_IDLE_TIMEOUT_S": "1"}).start("--init").wait_ready())
    with measured.timed("closed_s"):
        assert client.sock.recv(1) == b""
    expect.at_most("closed_s", 4)


def test_an_idle_connection_is_evicted_for_a_new_client(new_node, measured, expect):
    node = new_node(extra_environment={"ERLMCP_CONNECTIONS_PER_NODE": "3", "ERLMCP_CONNECTIONS_EVICT_IDLE_MS": "200"})
    node.start("--init").wait_ready()
    oldest, *_others = [served(node) for _ in range(3)]
    time.sleep(0.5)
    with measured.timed("served_s"):
        call_tool(node.url, "echo", {"text": "x"})
    assert oldest.sock.recv(1) == b""
    expect.at_most("served_s", 0.5)


def test_the_share_of_a_dead_node_ends_and_a_write_without_a_majority_fails(new_cluster, measured, expect):
    cluster = new_cluster(nodes=3, extra_environment={"ERLMCP_QUOTA_LEASE_MS": "3000", "ERLMCP_QUOTA_GUARANTEED_PERCENT": "0"})
    cluster.script("start")
    leader = wait_for("a leader", cluster.leader)
    first, second = (node for node in cluster.ids() if node != leader)
    shares = lambda: json.loads(request(f"{cluster.url(leader)}/cluster/quota")[2])["nodes"]
    granted = lambda: sum(share["granted"] for share in shares() if share["node"] == first)
    wait_for("a share", granted)
    cluster.kill(first)
    with measured.timed("share_ended_s"):
        wait_for("its end", lambda: not granted())
    cluster.kill(second)
    with measured.timed("write_failed_s"):
        assert cluster.cli("quota", "set", "--connections", "9", "--url", cluster.url(leader)).returncode == 1
    expect.at_most("share_ended_s", 2 * 3)
    expect.at_most("write_failed_s", 10)
