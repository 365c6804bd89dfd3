"""Readiness while the cluster has no majority: nodes go on serving what they keep, and say so."""

import re
import time

from node import call_tool, request, wait_for

LEASE_S = 3.0


def test_without_a_majority_nodes_stay_ready_and_say_what_they_serve(new_cluster, measured):
    cluster = new_cluster(extra_environment={"ERLMCP_QUOTA_LEASE_MS": str(int(LEASE_S * 1000))})
    cluster.script("start")
    leader = wait_for("a leader", cluster.leader)
    voters = [member["id"] for member in cluster.status(leader)["members"] if member["role"] == "voter"]
    (learner,) = set(cluster.ids()) - set(voters)
    left = (leader, learner)

    cluster.pause(*[node for node in voters if node != leader])
    with measured.timed("logged_s"):
        for node in left:
            lost = lambda node=node: "the cluster has no majority. This node keeps serving" in cluster.log_text(node)
            wait_for(f"the log of node {node} names the loss", lost)
    end = time.monotonic() + 2 * LEASE_S
    while time.monotonic() < end:
        for node in left:
            assert request(f"{cluster.url(node)}/readyz")[0] == 200, "a balancer would take all nodes out"
        time.sleep(0.1)
    for node in left:
        assert call_tool(cluster.url(node), "echo", {"text": "x"})
        status = cluster.status(node)
        assert status["health"] == "no quorum" and status["leader"] is None
        kept = status["connections"]["guaranteed_here"]
        assert kept == status["connections"]["share_here"] > 0, status["connections"]
        page = cluster.cli("status", "--url", cluster.url(node)).stdout
        assert re.search(r"^leader +none$", page, re.M) and not re.search(r"^\d.* leader ", page, re.M), page
        assert f"too few voting nodes respond; this node goes on serving up to {kept} clients" in re.sub(r"\s+", " ", page), page
    others = {member["state"] for member in cluster.status(learner)["members"] if member["id"] != learner}
    assert others <= {"unknown", "unreachable"}, others

    cluster.resume()
    for node in cluster.ids():
        wait_for(f"node {node} ready", lambda node=node: request(f"{cluster.url(node)}/readyz")[0] == 200)
    for node in left:
        again = lambda node=node: "the cluster has a leader again" in cluster.log_text(node)
        wait_for(f"the log of node {node} names its end", again)
