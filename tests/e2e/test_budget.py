"""A budget limits what the clients of the whole cluster cause at an upstream, and is kept when all nodes restart."""

import json
import sys
import time

from node import ROOT, TIMEOUT, call_tool, request, tool_request, wait_for
from test_upstream_commands import FAKE, program

FAKE = ROOT / "tests" / "upstream" / "fake_stdio.py"
A_SECOND, BURST = 20, 6


def test_all_nodes_together_stay_within_a_budget_also_after_a_restart(new_cluster, tmp_path, measured):
    # Each line that a node sends to its upstream goes into one file.
    seen, config = tmp_path / "seen", tmp_path / "cluster.toml"
    # A program cannot create a file beside the data directory.
    seen.touch()
    command = f"tee -a '{seen}' | '{sys.executable}' '{FAKE}'"
    config.write_text(f'[[upstream]]\nname = "slow"\ncommand = "sh"\nargs = ["-c", {json.dumps(command)}]\n')
    cluster = new_cluster(nodes=3, config=config)

    def calls():
        return seen.read_text().count('"tools/call"')

    def works(node):
        try:
            return call_tool(cluster.url(node), "slow__echo", {"text": "x"})
        except AssertionError:
            return False

    def flood(seconds, nodes=None, until_refused=False):
        """Calls the nodes in turn, at many times the budget. The calls that arrived, the seconds, and the texts of refusals."""
        before, began, refusals = calls(), time.monotonic(), set()
        while time.monotonic() < began + (TIMEOUT if until_refused and not refusals else seconds):
            for node in nodes or cluster.ids():
                try:
                    call_tool(cluster.url(node), "slow__echo", {"text": "x"})
                except AssertionError as refused:
                    refusals.add(str(refused))
                    time.sleep(0.003)
        return calls() - before, time.monotonic() - began, refusals

    def shown(node):
        return json.loads(cluster.cli("budget", "show", "--id", str(node), "--json").stdout)["budgets"]

    cluster.script("start")
    for node in cluster.ids():
        wait_for(f"the upstream of node {node}", lambda node=node: works(node))
    assert not flood(0.5)[2], "without a budget there is no limit"
    done = cluster.cli("budget", "set", "slow", "--rate", f"{A_SECOND * 60}/m", "--burst", str(BURST))
    assert done.returncode == 0, done

    for is_again in (False, True):
        if is_again:
            cluster.script("stop")
            cluster.script("start")
            for node in cluster.ids():
                wait_for(f"the upstream of node {node}", lambda node=node: works(node))
        for node in cluster.ids():
            (budget,) = wait_for(f"the budget at node {node}", lambda node=node: shown(node))
            expected = {"name": "upstream:slow", "rate": f"{A_SECOND * 60}/m", "burst": BURST, "configured": True}
            assert expected.items() <= budget.items(), budget
        arrived, took, refusals = flood(3, until_refused=True)
        measured["used after a restart" if is_again else "used"] = arrived / took / A_SECOND
        assert 0 < arrived <= A_SECOND * took + BURST, (arrived, took)
        assert all("budget" in text and "retryAfterMs" in text for text in refusals) and refusals, refusals

    # All clients go to one node: the budget follows them.
    flood(2, nodes=[2])
    arrived, took, _ = flood(3, nodes=[2])
    measured["used by one node"] = arrived / took / A_SECOND
    assert 0 < arrived <= A_SECOND * took + BURST, (arrived, took)

    assert cluster.cli("budget", "remove", "slow").returncode == 0
    wait_for("the budget is gone on every node", lambda: not flood(0.5)[2])
    done = cluster.cli("budget", "set", "slow", "--rate", "5000")
    assert done.returncode == 2 and "5000/h" in done.stderr, done


def test_requests_that_are_not_sent_use_no_budget(new_node, tmp_path):
    config = tmp_path / "cluster.toml"
    config.write_text(program("up", FAKE, more='deny = ["die"]') + program("gone", command="/nonexistent"))
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()

    def status(tool):
        body, headers = tool_request(tool, {"text": "x"})
        return request(f"{node.url}/mcp", body.encode(), headers)[0]

    for name in ["gone", "up"]:
        assert node.run("budget", "set", name, "--rate", "1/h", "--burst", "3").returncode == 0
    wait_for("the budgets are in force", lambda: status("up__echo") == 503)
    assert {status(tool) for tool in ["up__die", "up__unknown", "gone__echo"] * 10} == {200}
