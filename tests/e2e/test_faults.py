"""Random faults while clients connect, call and change settings. Whatever happens, three things hold:

- the connections that the kernel counts never exceed the limit,
- every response is that of its own request,
- an acknowledged change is there in the end, on every node.

When all is healed, the cluster serves as many clients as before, and gives memory and files back.
`scripts/fault-run.sh --minutes 30 --seed 7` runs longer, and repeats the choices of a run.
"""

import contextlib
import http.client
import json
import os
import random
import signal
import subprocess
import threading
import time
from collections import Counter

import netns
import pytest
from crowd import Crowd, Watch
from node import TIMEOUT, call_tool, program, request, wait_for
from test_kill9 import NOT_WRITTEN
from test_limit import KEEP_IDLE
from test_start_failures import fill, mounted

# At least; it goes on until each kind of fault has come.
SECONDS = 60 * float(os.environ.get("ERLMCP_FAULT_MINUTES", "0.25"))
SEED = int(os.environ.get("ERLMCP_FAULT_SEED", "19"))
LIMIT, CLIENTS, LEASE_MS = 1_000, 1_500, 3_000
# See tests/servers/.
UPSTREAM = "hello-tools"
KINDS = ["kill", "stop", "hold", "cut off", "mute", "fill the disk of", "end the upstream of", "drain", "make leader of"]
# What a run of five minutes must have reached.
ELECTION = "an election during a drain"
SITUATIONS = {"kill of the leader", "mute of the leader", "fill the disk of the leader", ELECTION}


class Faults:
    """Breaks at most two of the nodes at a time, and heals them again.

    Each kind of fault comes once before one comes again. It hits the leader first, then any node.
    """

    def __init__(self, cluster, watch, chance):
        self.cluster, self.watch, self.chance, self.broken, self.seen = cluster, watch, chance, {}, Counter()
        self.due, self.situations, self.began = [], set(), time.monotonic()

    def note(self, what, node):
        self.seen[what] += 1
        print(f"{time.monotonic() - self.began:6.1f} s  {what} node {node}")

    def leader(self):
        """The leader as the first node sees it that responds; 0 if none does."""
        for node in self.cluster.ids():
            if node not in self.broken:
                with contextlib.suppress(OSError):
                    return status_of(self.cluster, node)["leader"] or 0
        return 0

    def step(self):
        free = [node for node in self.cluster.ids() if node not in self.broken]
        if self.broken and (len(self.broken) == 2 or self.chance.random() < 0.4):
            self.heal(self.chance.choice(sorted(self.broken)))
            return
        self.due = self.due or self.chance.sample(KINDS, len(KINDS))
        what, node, leader = self.due.pop(), self.chance.choice(free), self.leader()
        if what == "make leader of" and node == leader:
            node = self.chance.choice([other for other in free if other != leader])
        elif leader in free and not self.seen[what]:
            node = leader
        if leader in free and "drain" in self.broken.values() and ELECTION not in self.situations:
            self.due.append(what)
            what, node = "kill", leader
        if node == leader:
            self.situations.add(f"{what} of the leader".replace("of of", "of"))
            if "drain" in self.broken.values() and what in ("kill", "cut off", "mute"):
                self.situations.add(ELECTION)
        self.note(what, node)
        self.break_node(what, node)

    def break_node(self, what, node):
        process = self.cluster.processes[node]
        if what == "kill":
            self.cluster.kill(node)
        elif what == "stop":
            process.terminate()
        elif what == "hold":
            # Its sockets linger, but it serves none that is no longer within its part.
            self.watch.excluded[node] = 0
            process.send_signal(signal.SIGSTOP)
        elif what == "cut off":
            self.cluster.cut_off(node)
        elif what == "mute":
            self.cluster.mute(node)
        elif what == "fill the disk of":
            fill(disk_of(self.cluster, node))
        elif what == "end the upstream of":
            subprocess.run(["pkill", "-KILL", "-P", str(process.pid), UPSTREAM])
            return
        elif what == "drain":
            order(self.cluster, node, "drain", {"node": node, "draining": True})
        else:
            order(self.cluster, node, "transfer", {"to": node})
            return
        self.broken[node] = what

    def heal(self, node):
        what = self.broken.pop(node)
        self.note("heal", node)
        if what in ("kill", "stop"):
            self.cluster.processes[node].wait(TIMEOUT)
            self.cluster.launch(node)
        elif what == "hold":
            self.cluster.processes[node].send_signal(signal.SIGCONT)
            counted = set(self.cluster.ids()) - set(self.watch.excluded) | {node}
            is_kept = lambda: sum(count for other, count in self.watch.count().items() if other in counted) <= LIMIT
            wait_for(f"node {node} has closed what it may not keep", is_kept)
            del self.watch.excluded[node]
        elif what == "cut off":
            self.cluster.heal(node)
        elif what == "mute":
            self.cluster.unmute(node)
        elif what == "fill the disk of":
            os.truncate(disk_of(self.cluster, node) / "filler", 0)
        else:
            is_done = lambda: order(self.cluster, node, "drain", {"node": node, "draining": False})[0] == 200
            wait_for(f"node {node} is undrained", is_done, every=0.2)


def disk_of(cluster, node):
    return cluster.directory / "data" / f"cluster{node}"


@contextlib.contextmanager
def small_disks(cluster):
    """Each node has a disk of 200 MB. End the nodes inside."""
    disks = [disk_of(cluster, node) for node in cluster.ids()]
    try:
        for disk in disks:
            disk.mkdir(parents=True)
            assert mounted(disk, "size=200m").returncode == 0
        yield
    finally:
        for disk in disks:
            subprocess.run(["umount", "-l", str(disk)], capture_output=True)


@pytest.fixture
def apart(root, tmp_path):
    """Four nodes in networks of their own, each with a small disk and an upstream."""
    config = tmp_path / "cluster.toml"
    config.write_text(f'[[upstream]]\nname = "tools"\ncommand = "{program(UPSTREAM)}"\n')
    settings = {"ERLMCP_CONNECTIONS_GLOBAL": str(LIMIT), "ERLMCP_QUOTA_LEASE_MS": str(LEASE_MS), "ERLMCP_CONFIG": str(config)}
    cluster = netns.Apart(tmp_path, extra_environment=settings | KEEP_IDLE)
    with small_disks(cluster):
        try:
            cluster.lay()
            cluster.start()
            yield cluster
        finally:
            for process in cluster.processes.values():
                process.send_signal(signal.SIGCONT)
            cluster.end()


def order(cluster, node, what, body, timeout=TIMEOUT):
    """(status, text) of an admin request; no status if the node does not respond."""
    token = (cluster.directory / "data" / f"cluster{node}" / "admin.token").read_text().strip()
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
    try:
        status, _, text = request(f"{cluster.url(node)}/cluster/{what}", body, headers, timeout=timeout)
        return status, text.decode()
    except (OSError, http.client.HTTPException) as error:
        is_refused = isinstance(getattr(error, "reason", error), ConnectionRefusedError)
        return None, NOT_WRITTEN[0] if is_refused else str(error)


class Caller(threading.Thread):
    """Calls a tool of any node or of its upstream, and compares each response with its request."""

    def __init__(self, cluster, number):
        super().__init__(daemon=True)
        self.cluster, self.number, self.is_over = cluster, number, False
        # Most fail, as there are more clients than slots.
        self.answered, self.failed, self.wrong = 0, 0, []

    def run(self):
        chance = random.Random(self.number)
        while not self.is_over:
            # No two requests have the same response.
            number = 1_000_000 * self.number + self.answered + self.failed
            echo, celsius = ("echo", {"text": str(number)}, str(number)), ("celsius", {"fahrenheit": number}, f"{(number - 32) / 1.8:.1f}")
            tool, arguments, expected = chance.choice([echo, celsius])
            try:
                result = call_tool(self.cluster.url(chance.choice(self.cluster.ids())), tool, arguments, timeout=3)
            except (OSError, AssertionError, ValueError, http.client.HTTPException):
                self.failed += 1
                # Each call takes a port of this machine for a minute.
                time.sleep(0.02)
                continue
            self.answered += 1
            if result["content"][0]["text"] != expected:
                self.wrong.append((tool, arguments, result))
            time.sleep(0.005)


class Operator(threading.Thread):
    """Changes budgets through any node, and knows which values each may have."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.is_over, self.acknowledged = cluster, False, 0
        self.possible = {f"upstream:{name}": {None} for name in "abc"}

    def run(self):
        chance = random.Random(SEED + 1)
        while not self.is_over:
            name, rate = chance.choice(sorted(self.possible)), f"{chance.randrange(1, 1_000_000)}/h"
            # It gives up on a node that is held; the change may then come or not.
            status, text = order(self.cluster, chance.choice(self.cluster.ids()), "budget", {"name": name, "rate": rate}, timeout=8)
            if status == 200:
                self.possible[name], self.acknowledged = {rate}, self.acknowledged + 1
            elif not any(word in text for word in NOT_WRITTEN):
                self.possible[name] = self.possible[name] | {rate}
            time.sleep(0.05)


def used(cluster):
    """Memory in MB, open files and upstreams of all nodes."""
    pids = [process.pid for process in cluster.processes.values()]
    memory = sum(int(open(f"/proc/{pid}/status").read().split("VmRSS:")[1].split()[0]) for pid in pids) // 1024
    children = sum(len(subprocess.run(["pgrep", "-P", str(pid), UPSTREAM], capture_output=True).stdout.split()) for pid in pids)
    return memory, sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids), children


def status_of(cluster, node):
    return json.loads(request(f"{cluster.url(node)}/cluster/status")[2])


def test_random_faults_break_no_promise(apart, measured):
    cluster, chance = apart, random.Random(SEED)
    crowd = Crowd({node: (cluster.address(node), 8080) for node in cluster.ids()})
    threads = []
    print(f"\n{SECONDS:.0f} s of faults, ERLMCP_FAULT_SEED={SEED}")
    try:
        wait_for("an upstream at each node", lambda: used(cluster)[2] == cluster.nodes)
        before = used(cluster)
        crowd.start()
        crowd.want_all(CLIENTS // 4)
        watch, callers, operator = Watch(crowd, namespace_of=cluster.namespace), [Caller(cluster, n) for n in range(3)], Operator(cluster)
        threads = [watch, *callers, operator]
        for thread in threads:
            thread.start()
        faults, end = Faults(cluster, watch, chance), time.monotonic() + SECONDS
        while time.monotonic() < end or not set(KINDS) <= set(faults.seen):
            time.sleep(chance.uniform(0.3, 2))
            faults.step()
            assert watch.highest() <= LIMIT, f"{watch.highest()} connections, the limit is {LIMIT}"
        for node in sorted(faults.broken):
            faults.heal(node)
        serves = lambda: len({status_of(cluster, node)["leader"] for node in cluster.ids()}) == 1 and watch.now() >= LIMIT * 0.975
        with measured.timed("healed_s"):
            wait_for("the whole limit is used again", serves, every=0.2)
        crowd.want_all(0)
        wait_for("enough changes and calls to show something", lambda: operator.acknowledged > 20 and sum(one.answered for one in callers) > 50)
        for thread in threads:
            thread.is_over = True
            thread.join(TIMEOUT)
        answered, failed = (sum(getattr(caller, what) for caller in callers) for what in ("answered", "failed"))
        term = status_of(cluster, 1)["term"]
        print(f"{answered} calls answered, {failed} failed; {operator.acknowledged} changes; term {term}; {dict(faults.seen)}")
        print(f"situations: {', '.join(sorted(faults.situations))}")
        assert not any(caller.wrong for caller in callers), [caller.wrong for caller in callers]
        assert watch.highest() <= LIMIT
        assert SECONDS < 300 or faults.situations >= SITUATIONS, SITUATIONS - faults.situations
        # A node shows a change once it has applied it, a moment after the leader.
        committed = max(status_of(cluster, node)["applied"] for node in cluster.ids())
        for node in cluster.ids():
            wait_for(f"node {node} has caught up", lambda node=node: status_of(cluster, node)["applied"] >= committed)
            shown = json.loads(request(f"{cluster.url(node)}/cluster/budget")[2])["budgets"]
            rates = {one["name"]: one["rate"] for one in shown}
            for name, possible in operator.possible.items():
                assert rates.get(name) in possible, f"{name} on node {node}: {rates.get(name)}, may be {possible}"
        wait_for("files are closed", lambda: used(cluster)[1] < before[1] + 100, every=0.2)
        wait_for("each node has its upstream, and no other program", lambda: used(cluster)[2] == cluster.nodes, every=0.2)
        print(f"{before[0]} MB before, {used(cluster)[0]} MB after")
        assert used(cluster)[0] < before[0] + 4 * 60
    finally:
        for thread in threads:
            thread.is_over = True
        crowd.stop()
