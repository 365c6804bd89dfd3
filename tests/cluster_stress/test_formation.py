"""Four nodes form one cluster, which acts as one."""

import json

from node import request, wait_for

# The pages for programs, see docs/guides/operations.md.
PAGES = ["members", "connections", "throughput", "latency", "quota"]


def test_every_node_reaches_every_other(whole, row):
    ids = list(whole.ids())
    for node in ids:
        reached = lambda node=node: sorted(one["id"] for one in whole.status(node)["members"] if one["report"])
        wait_for(f"node {node} shows all nodes", lambda: reached() == ids)
    row(len(ids), len(ids), "", "each node has the metrics of all")


def test_an_admin_request_given_to_one_node_acts_on_all(whole, row):
    """No node admits a connection beyond a limit that another node was given."""
    limit, clients = 400, 600
    before = whole.status(1)["connections"]["limit"]
    assert whole.cli("quota", "set", "--connections", str(limit), "--url", whole.url(2)).returncode == 0
    try:
        for node in whole.ids():
            url = f"{whole.url(node)}/cluster/quota"
            shared = lambda: limit * 0.9 <= json.loads(request(url)[2])["granted"] <= limit
            wait_for(f"node {node} sees that all share the limit", shared)

        def admitted():
            report = whole.load("ramp", clients, "--all", "--connect-rate", 2_000).report()
            assert report["open"] <= limit and report["open"] + sum(report["refused"].values()) == clients, report
            return report["open"]

        # A node that had no clients of late may have lent its share to others. It gets that back as clients come.
        wait_for("the limit is used", lambda: admitted() >= limit * 0.9)
    finally:
        assert whole.cli("quota", "set", "--connections", str(before), "--url", whole.url(3)).returncode == 0
    row(clients, clients, "", f"never more than {limit} admitted, which is the limit")


def test_the_pages_for_programs_have_their_documented_form(whole, row):
    for node in whole.ids():
        for page in PAGES:
            answer = json.loads(request(f"{whole.url(node)}/cluster/{page}")[2])
            assert isinstance(answer["cluster"], dict), f"/cluster/{page} of node {node}: {answer}"
            assert [one["node"] for one in answer["nodes"]] == list(whole.ids()), f"/cluster/{page} of node {node}: {answer}"
    row(len(PAGES), len(PAGES), "", "each has `cluster` and `nodes`")
