"""The end of a lease where nodes keep nothing without it: a running call gets an error, then its connection is closed, and the node
recovers by itself."""

import json
import sys
import threading
from pathlib import Path

from node import MODERN_META, TIMEOUT, call_tool, request, wait_for

FAKE = Path(__file__).parents[1] / "upstream" / "fake_stdio.py"
LEASE_S = 3.0
HANG = {
    "jsonrpc": "2.0",
    "id": 7,
    "method": "tools/call",
    "params": {"name": "hang", "arguments": {}, "_meta": MODERN_META},
}
HEADERS = {
    "Content-Type": "application/json",
    "Accept": "application/json, text/event-stream",
    "MCP-Protocol-Version": "2026-07-28",
    "Mcp-Method": "tools/call",
    "Mcp-Name": "hang",
}


def running(cluster):
    return cluster.status(1)["serving"]["calls"]


def test_a_running_call_gets_an_error_before_its_connection_is_closed_at_the_end_of_the_lease(new_cluster, tmp_path, measured):
    config = tmp_path / "cluster.toml"
    config.write_text(f'[[upstream]]\nname = "up"\ncommand = "{sys.executable}"\nargs = {json.dumps([str(FAKE)])}\n')
    lease = {"ERLMCP_QUOTA_LEASE_MS": str(int(LEASE_S * 1000)), "ERLMCP_QUOTA_GUARANTEED_PERCENT": "0"}
    cluster = new_cluster(nodes=3, config=config, extra_environment=lease)
    cluster.script("start")
    wait_for("the upstream", lambda: call_tool(cluster.url(1), "echo", {"text": "x"}))
    answers = []
    calling = threading.Thread(target=lambda: answers.append(request(f"{cluster.url(1)}/mcp", HANG, HEADERS)))
    calling.start()
    wait_for("the call runs", lambda: running(cluster) == 1)

    # Of three nodes one is no majority: no renewal any more.
    for node in (2, 3):
        cluster.kill(node)
    with measured.timed("answered_s"):
        calling.join(TIMEOUT)
    assert answers, "no response at all"
    status, headers, body = answers[0]
    fault = json.loads(body)
    assert (status, fault["id"], fault["error"]["code"]) == (503, 7, 50307), fault
    assert "its outcome is unknown" in fault["error"]["message"] and fault["error"]["data"]["retryAfterMs"] > 0, fault
    assert int(headers["Retry-After"]) >= 1

    closed = lambda: "closed all client connections" in cluster.log_text(1)
    wait_for("the connections are closed", closed)
    assert request(f"{cluster.url(1)}/readyz")[0] == 503
    cluster.script("start")
    wait_for("the node heals", lambda: request(f"{cluster.url(1)}/readyz")[0] == 200)
    assert call_tool(cluster.url(1), "echo", {"text": "again"})
