"""Four processes started by the script: forming a cluster, losing the leader, losing all nodes."""

import json
import os
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from node import RUN_TIMEOUT, SCRIPT, TIMEOUT, call_tool, is_zombie, request, wait_for


def formed(cluster):
    return all(cluster.status(node)["cluster"]["formation"] == "formed" for node in cluster.ids())


def draining(cluster, node):
    """Which members the ledger of `node` says are draining."""
    return sorted(m["id"] for m in cluster.status(node)["members"] if m.get("draining"))


def test_four_nodes_form_a_cluster_and_each_responds(new_cluster, measured):
    cluster = new_cluster()
    start = time.monotonic()
    printed = cluster.script("start")
    measured["formed_s"] = time.monotonic() - start
    assert formed(cluster) and "refused" not in printed, printed
    assert [cluster.status(node)["health"] for node in cluster.ids()] == ["ok"] * 4
    assert "nodes        4 of 4 ready\nconnections  0 of 100000\nupstreams    none\n" in printed, printed
    assert list(cluster.status(1))[:5] == ["health", "leader", "nodes", "connections", "upstreams"]
    roles = sorted(member["role"] for member in cluster.status(1)["members"])
    assert roles == ["learner", "voter", "voter", "voter"]
    for node in cluster.ids():
        result = call_tool(cluster.url(node), "echo", {"text": f"through {node}"})
        assert f"through {node}" in json.dumps(result)
    assert "health       ok" in cluster.script("status")


def test_status_wait_ends_only_when_every_node_reports_a_healthy_cluster(new_cluster):
    cluster = new_cluster()
    cluster.script("start")
    assert cluster.cli("drain", "--id", "3").returncode == 0
    assert cluster.cli("status", "--wait").returncode == 0, "a drained node is healthy"
    # For three seconds the others still have its last report, which is healthy.
    cluster.kill(4)
    assert cluster.cli("status", "--wait", "1").returncode == 1
    done = cluster.cli("status", "--wait", "5")
    assert done.returncode == 1 and "not healthy after 5 s" in done.stderr and "node 4 is unreachable" in done.stderr, done
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(cluster.cli, "status", "--wait", "3600", "--json", "--id", "4")
        cluster.script("start")
        assert json.loads(waiting.result().stdout)["nodes"] == {"ready": 3, "total": 4}


@pytest.mark.parametrize(
    "key, value, capacity, warns", [("PER_NODE", 25_000, 1488, True), ("PER_NODE", 1488, 1488, False), ("GLOBAL", 1488, 1488, False)]
)
def test_status_warns_only_if_open_files_lower_the_capacity(new_node, key, value, capacity, warns):
    node = new_node(extra_environment={f"ERLMCP_CONNECTIONS_{key}": str(value)})
    command = node.command
    node.command = lambda *words: ["prlimit", "--nofile=2000", *command(*words)]
    node.init()
    node.start().wait_ready()
    assert json.loads(node.run("status", "--json").stdout)["connections"]["capacity"] == capacity
    assert (f"open files lower the capacity to {capacity} connections" in node.run("status").stdout) == warns


def test_rolling_restarts_each_node_and_start_names_what_is_wrong(new_cluster, new_node, tmp_path):
    config = tmp_path / "cluster.toml"
    config.write_text("")
    cluster = new_cluster(nodes=3, config=config)
    cluster.script("start")
    before = [cluster.pid(node) for node in cluster.ids()]
    config.write_text('[[upstream]]\nname = "docs"\ncommand = "true"\n')
    printed = cluster.script("start")
    assert "node 3 still runs with an older configuration: upstreams new: docs" in printed, printed
    assert "all nodes were restarted" in cluster.script("rolling")
    assert formed(cluster) and not set(before) & {cluster.pid(node) for node in cluster.ids()}
    assert "older configuration" not in cluster.script("start")
    cluster.script("stop")
    alone = new_node(base=cluster.base).start()
    named = "this node belongs to a cluster of 3 nodes, and too few of the others respond"
    wait_for("a node that finds no other names the way out", lambda: named in alone.log_text())
    assert alone.stop() == 0


def test_the_leader_killed_another_leads_no_call_fails_and_the_old_one_catches_up(new_cluster, measured):
    cluster = new_cluster()
    cluster.script("start")
    first = wait_for("a leader", lambda: cluster.leader())
    others = [node for node in cluster.ids() if node != first]
    term = cluster.status(others[0])["term"]
    answered, stop = [], threading.Event()

    def keep_calling(node):
        while not stop.is_set():
            answered.append(call_tool(cluster.url(node), "echo", {"text": "x"}))

    with ThreadPoolExecutor() as threads:
        callers = [threads.submit(keep_calling, node) for node in others]
        try:
            cluster.kill(first)
            with measured.timed("elected_s"):
                leader = cluster.wait_another_leads(than=first, among=others)
            wait_for("calls answered after the kill", lambda: len(answered) > 50)
        finally:
            stop.set()
        for caller in callers:
            caller.result()
    assert cluster.status(leader)["term"] > term
    wait_for("the new leader in each log", lambda: all(f"node {leader} is the leader now" in cluster.log_text(node) for node in others))

    done = cluster.cli("drain", "--id", str(others[0]), "--url", cluster.url(leader))
    assert done.returncode == 0, done.stderr
    cluster.script("start")
    wait_for("the restarted node to catch up", lambda: draining(cluster, first) == [others[0]])
    wait_for("one leader for all", cluster.leader)


def test_all_killed_and_restarted_everything_acknowledged_is_there(new_cluster):
    cluster = new_cluster()
    cluster.script("start")
    identity = cluster.status(1)["cluster"]["id"]
    acknowledged = {}
    for round_number in range(10):
        verb = "drain" if round_number % 2 == 0 else "undrain"
        for node in (2, 3):
            done = cluster.cli(verb, "--id", str(node), "--url", cluster.url(1 + round_number % 4))
            assert done.returncode == 0, done.stderr
            acknowledged[node] = verb == "drain"
    done = cluster.cli("drain", "--id", "3", "--url", cluster.url(2))
    assert done.returncode == 0, done.stderr
    acknowledged[3] = True
    applied = max(cluster.status(node)["applied"] for node in cluster.ids())
    for node in cluster.ids():
        cluster.kill(node)
    cluster.script("start")
    expected = sorted(node for node, drained in acknowledged.items() if drained)
    for node in cluster.ids():
        wait_for(f"what was acknowledged, on node {node}", lambda: draining(cluster, node) == expected)
        assert cluster.status(node)["cluster"]["id"] == identity
        assert cluster.status(node)["applied"] >= applied


def test_one_node_alone_serves_calls_and_leads(new_node, measured):
    node = new_node()
    node.init()
    start = time.monotonic()
    node.start()

    def answered():
        try:
            return call_tool(node.url, "echo", {"text": "first"})
        except AssertionError:
            return None

    wait_for("the first response", answered, every=0.005)
    measured["first_answer_s"] = time.monotonic() - start
    node.wait_ready()
    status = json.loads(request(f"{node.url}/cluster/status")[2])
    assert status["node"]["ready"] and status["node"]["role"] == "leader"
    assert node.stop() == 0


def test_operator_actions_need_the_admin_token(new_node):
    node = new_node(extra_environment={"ERLMCP_HTTP_FIRST_MESSAGE_TIMEOUT_MS": "600000"})
    node.init()
    node.start().wait_ready()
    status, _, body = request(f"{node.url}/cluster/drain", {"node": 1, "draining": True}, {"Content-Type": "application/json"})
    assert status == 401, body
    wrong = {"Content-Type": "application/json", "Authorization": "Bearer wrong"}
    status, _, body = request(f"{node.url}/cluster/drain", {"node": 1, "draining": True}, wrong)
    assert status == 401, body

    # Nobody without the token makes the node wait for a body.
    head = "POST /cluster/{} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n"
    for path in ("drain", "transfer", "remove", "quota"):
        with socket.create_connection(("localhost", int(node.url.rsplit(":", 1)[1])), timeout=TIMEOUT) as connection:
            connection.sendall(head.format(path).encode())
            answer = connection.recv(4096)
            assert answer.startswith(b"HTTP/1.1 401 "), answer


def test_foreign_pages_are_refused_and_health_checks_work_with_any_host_name(new_node):
    node = new_node()
    node.init()
    node.start().wait_ready()
    for foreign in ({"Host": "evil.example"}, {"Origin": "http://evil.example"}):
        status, _, body = request(f"{node.url}/cluster/status", headers=foreign)
        assert status == 403 and b"members" not in body, body
    assert request(f"{node.url}/livez", headers={"Host": "10.1.2.3:8080"})[0] == 200
    assert request(f"{node.url}/readyz", headers={"Host": "10.1.2.3:8080"})[0] == 200


def test_start_waits_for_a_node_that_is_still_stopping_and_starts_it_again(new_cluster):
    cluster = new_cluster(nodes=1, extra_environment={"ERLMCP_DRAIN_NOTICE_MS": "600000"})
    cluster.script("start")
    before = cluster.pid(1)
    os.kill(before, signal.SIGTERM)
    wait_for("it is stopping", lambda: request(f"{cluster.url(1)}/readyz")[0] == 503)
    cluster.extra_environment = {}
    with subprocess.Popen([SCRIPT, "start"], env=cluster.environment(), stdout=subprocess.PIPE, text=True) as script:
        said = script.stdout.readline()
        # The second signal ends the node at once.
        os.kill(before, signal.SIGTERM)
        script.communicate(timeout=RUN_TIMEOUT)
    assert "node 1 is still stopping" in said and script.returncode == 0, said
    assert cluster.pid(1) != before and cluster.status(1)["node"]["ready"]


@pytest.mark.parametrize("verb", ["stop", "restart"])
def test_the_script_ends_every_process_that_it_started(new_cluster, verb):
    cluster = new_cluster(nodes=2)
    cluster.script("start")
    before = {cluster.pid(node) for node in cluster.ids()}
    cluster.script(verb)
    from pathlib import Path

    assert not [pid for pid in before if Path(f"/proc/{pid}").exists() and not is_zombie(pid)]
    if verb == "restart":
        assert formed(cluster)
