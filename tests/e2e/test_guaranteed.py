"""Nodes that lose the others go on serving: four nodes with a limit of 1,000, of which three are killed, then all.

`ERLMCP_LIMIT_LEASE_MS=30000` runs it with the default lease.
"""

import subprocess
import time
from pathlib import Path

from crowd import Crowd, Watch
from node import BINARY, call_tool, is_free, request, wait_for
from test_limit import KEEP_IDLE, LEASE_MS, LIMIT, never_above, wait_full

PART = LIMIT // 4


def ready(cluster, node):
    return request(f"{cluster.url(node)}/readyz")[0]


def start_alone(cluster, node):
    """Starts one node by hand, as its supervisor would; the script finds it by the number of its process."""
    log = open(cluster.directory / "logs" / f"node{node}.log", "ab")
    process = subprocess.Popen(
        [str(BINARY), "start", "--id", str(node)], env=cluster.environment(), cwd=cluster.directory, stdout=log, stderr=log
    )
    began = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()[19]
    (cluster.directory / "logs" / f"node{node}.pid").write_text(f"{process.pid} {began}\n")
    return process


def test_the_last_node_keeps_its_clients_and_serves_again_after_a_restart(new_cluster, measured):
    limits = {"ERLMCP_CONNECTIONS_GLOBAL": str(LIMIT), "ERLMCP_QUOTA_LEASE_MS": str(LEASE_MS)}
    cluster = new_cluster(extra_environment=limits | KEEP_IDLE)
    cluster.script("start")
    crowd = Crowd({node: ("127.0.0.1", cluster.base + node - 1) for node in cluster.ids()})
    watch = Watch(crowd, {cluster.base + node - 1: node for node in cluster.ids()})
    crowd.start()
    watch.start()
    try:
        print()
        crowd.want_all(PART)
        wait_full(watch, measured, "four nodes, a part each")
        leader = wait_for("a leader", cluster.leader)
        # The leader may have lowered the share of a node whose clients came late.
        last = max((node for node in cluster.ids() if node != leader), key=watch.count().get)
        logged = len(cluster.log_text(last))
        others = [node for node in cluster.ids() if node != last]
        for node in others:
            cluster.kill(node)
        held = watch.count()[last]
        alone = "serving at most the guaranteed share"
        time.sleep(2 * LEASE_MS / 1000)
        wait_for("its lease has ended", lambda: alone in cluster.log_text(last)[logged:])
        assert watch.count()[last] >= held, f"{held} clients before, {watch.count()} after two leases"
        print(f"three of four killed: node {last} had {held} clients, and has {watch.count()[last]} two leases later")
        log = cluster.log_text(last)[logged:]
        assert log.count(alone) == 1, log

        crowd.want(**{f"n{last}": PART - 50})
        wait_for("a slot is free", lambda: ready(cluster, last) == 200)
        crowd.want(**{f"n{last}": 2 * PART})
        is_full = lambda: watch.count()[last] >= PART * 975 // 1000 and ready(cluster, last) == 503
        wait_for("it admits up to its part, and then is not ready", is_full)
        crowd.want(**{f"n{last}": 0})
        wait_for("they have left", lambda: watch.count()[last] == 0)

        cluster.kill(last)
        wait_for("the system has closed its port", lambda: is_free(cluster.base + last - 1))
        process = start_alone(cluster, last)
        try:
            wait_for("its port", lambda: request(f"{cluster.url(last)}/livez")[0] == 200, every=0.002)
            with measured.timed("served_alone_s"):
                wait_for("it serves alone", lambda: call_tool(cluster.url(last), "echo", {"text": "x"}), every=0.005)
            wait_for("it is ready", lambda: ready(cluster, last) == 200)

            crowd.want_all(PART)
            cluster.script("start")
            wait_full(watch, measured, "all started again")
            never_above(watch)
            back = lambda: "ready to admit clients" in cluster.log_text(last).rsplit("serving clients before", 1)[-1]
            wait_for("the log says that it is back", back)
        finally:
            process.kill()
            process.wait()
    finally:
        watch.stop()
        crowd.stop()
