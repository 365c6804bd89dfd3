"""One hostile client at 127.0.0.2 must not make a call of another client at 127.0.0.1 fail, nor take more memory than the budgets allow.

Each attack of `hostile.py` uses all its transports and eras in turn. With `ERLMCP_HOSTILE_FULL=1` each of them gets the whole attack alone.
`-k` selects attacks. Memory, open files and child processes are read from the kernel. The latency of the other client is checked in tests/bench.
"""

import contextlib
import json
import os
import resource
import subprocess
import sys
import threading
import time

import pytest

import hostile
import raw_clients
from busy_node import BUDGETS, BUSY, MB, busy_node
from hostile import ATTACKS
from node import wait_for

IS_FULL = bool(os.environ.get("ERLMCP_HOSTILE_FULL"))
HONEST_RATE = 100
GROWTH_MAX, LEFT_MAX = sum(BUDGETS.values()) + 100_000_000, 50 * MB
# Attacks on slots and time limits share one node with short limits. Most run in pairs; neither takes the effect of the other away.
TOGETHER = [
    ("big_initialize", "slow_calls"), ("full_initialize", "short_bodies"), ("big_subscribe", "slow_body"), ("notifications", "long_bodies"),
    ("get_streams", "admin_body"), ("sessions", "slow_read"), ("idle_after_livez", "slow_head"), ("children",),
]
SHORT_LIMITS = {
    "connections.idle_timeout_s": 5, "http.header_timeout_ms": 5000, "http.first_message_timeout_ms": 5000, "http.request_timeout_ms": 20_000,
    "session.idle_s": 5, "session.per_node_max": 2000,
}
# Attacks on memory get a new node each. No time limit frees anything there, so only the budgets can.
ALONE = [name for name in ATTACKS if name not in sum(TOGETHER, ("harmless",))]
LONG_LIMITS = {"http.header_timeout_ms": 600_000, "http.first_message_timeout_ms": 600_000}
# Outcomes of an attack that is written wrongly, unless they are its proof.
MISTAKES = {"-32700", "-32600", "-32601", "-32020", "-32021", "400", "413", "431", "1002", "1009"}


def is_refusal(outcome):
    return outcome in ("408", "429", "503", "1013", "closed") or outcome.startswith(("429", "503"))


def rate_of(name):
    """Children are started in Python: on a slow machine so few that the starts alone take at most one CPU."""
    if name != "children":
        return ATTACKS[name].rate
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-S", str(BUSY)], stdin=subprocess.DEVNULL, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return min(ATTACKS[name].rate, 1 / (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime))


def runs(groups):
    """(attacks, ways) for each test; no ways means all."""
    if not IS_FULL:
        return [pytest.param(names, None, id="-".join(names)) for names in groups]
    return [pytest.param([name], [way], id=f"{name}-{way}") for names in groups for name in names for way in ATTACKS[name].ways]


class Honest(threading.Thread):
    """Makes requests of every kind in turn, at a steady rate, in one way. A latency counts from the moment at which the request was due."""

    def __init__(self, way, port):
        super().__init__(daemon=True)
        self.way, self.port, self.over = way, port, threading.Event()
        self.done, self.failures, self.took = 0, [], []
        self.client = raw_clients.connect(way, port).begin()

    def call(self, tool, **arguments):
        response = self.client.ask(self.client.call(tool, **arguments))
        content = response.get("result", {}).get("content")
        assert content and not response["result"].get("isError") and len(content[0]["text"]) >= arguments.get("bytes", 0), response

    def subscribe(self):
        client, uri = self.client, f"shared+fake://honest/{self.way}"
        if client.is_modern:
            response = client.ask(request := client.listen([uri]))
            assert uri in str(response.get("params")), response
            return client.cancel(request)
        for method in ("resources/subscribe", "resources/unsubscribe"):
            assert "result" in (response := client.ask(client.request(method, {"uri": uri}))), response

    def kinds(self):
        return {
            "a tool of the node": lambda: self.call("echo", text="x"),
            "200 KB from a child": lambda: self.call("shared__big", bytes=200_000),
            "200 KB by URL": lambda: self.call("web__big", bytes=200_000),
            "a message of 100 KB": lambda: self.call("shared__echo", padding="x" * 100_000),
            "an input request": lambda: self.call("legacy__ask"),
            # A modern call of `own` would start a process each time.
            "a small result": lambda: self.call("shared__echo" if self.client.is_modern else "own__echo"),
            "a subscription": self.subscribe,
        }

    def run(self):
        pause = len(raw_clients.WAYS) / HONEST_RATE
        self.due = time.monotonic() + raw_clients.WAYS.index(self.way) / HONEST_RATE
        while not self.failures:
            for kind, work in self.kinds().items():
                due, self.due = self.due, self.due + pause
                if self.over.wait(max(0.0, due - time.monotonic())):
                    return
                try:
                    work()
                except Exception as error:
                    self.failures.append(f"{self.way}, {kind}: {type(error).__name__}: {error!s:.300}")
                self.done += 1
                if work == self.subscribe:
                    # The node collects subscriptions for a moment. That would hide the latency of everything else.
                    self.due += pause
                else:
                    self.took.append(time.monotonic() - due)


class Place:
    """A node, an honest client in each way, and what the node uses with these alone."""

    def __init__(self, node):
        self.node, self.honest = node, [Honest(way, node.base) for way in raw_clients.WAYS]
        for honest in self.honest:
            honest.start()
        self.wait_served()
        self.memory, self.files, self.children = node.memory(), node.files(), node.children()

    def failures(self):
        return [failure for honest in self.honest for failure in honest.failures]

    def wait_served(self):
        """Waits until each honest client has begun and ended a request of every kind, all without an error."""
        goals = [honest.done + len(honest.kinds()) + 1 for honest in self.honest]
        wait_for("the other clients are served", lambda: self.failures() or all(honest.done >= goal for honest, goal in zip(self.honest, goals)))
        assert not self.failures(), self.failures()

    @contextlib.contextmanager
    def attacker(self, name, ways, rate, turns):
        words = [name, self.node.base, self.node.marks, rate or rate_of(name), turns or ATTACKS[name].turns, *(ways or ATTACKS[name].ways)]
        with subprocess.Popen([sys.executable, hostile.__file__, *map(str, words)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                yield process
            except BaseException:
                process.kill()
                raise

    def endure(self, names, ways=None, rate=None, turns=None):
        """Runs the attacks together, and returns the p99 latency of the honest clients in ms."""
        self.node.forget_highest_memory()
        for honest in self.honest:
            honest.took, honest.due = [], max(honest.due, time.monotonic() + raw_clients.WAYS.index(honest.way) / HONEST_RATE)
        with contextlib.ExitStack() as stack:
            attackers = [stack.enter_context(self.attacker(name, ways, rate, turns)) for name in names]
            reports = {name: json.loads(attacker.stdout.readline()) for name, attacker in zip(names, attackers)}
            print(f"\n{json.dumps(reports)}\nRSS +{(self.node.memory('VmHWM') - self.memory) // MB} MB, files +{self.node.files() - self.files}")
            # The attackers still hold what they have got.
            self.wait_served()
        took = sorted(seconds for honest in self.honest for seconds in honest.took)
        growth = self.node.memory("VmHWM") - self.memory
        assert growth < GROWTH_MAX, f"the node has grown by {growth // MB} MB"
        for name, report in reports.items():
            assert_reached(name, report)
        wait_for("the attacker's connections are closed", lambda: not self.connections_of_attacker())
        assert not self.failures(), self.failures()
        return took[len(took) * 99 // 100] * 1000

    def connections_of_attacker(self):
        ports = f"( sport = :{self.node.base} or sport = :{self.node.base + raw_clients.TCP_OFFSET} )"
        words = ["ss", "-tnH", "exclude", "time-wait", f"( {ports} and dst {hostile.ADDRESS} )"]
        return subprocess.run(words, capture_output=True, text=True, check=True).stdout


def assert_reached(name, report):
    """The attack has had its effect in some way, and in every other way it has had it too or has met a limit."""
    proof = str(ATTACKS[name].proof)
    assert any(proof in outcomes for outcomes in report.values()), f"{name} has not reached the node"
    assert not any("stalled" in outcomes for outcomes in report.values()), f"the node has stopped reading or responding: {report}"
    for way, outcomes in report.items():
        assert proof in outcomes or any(map(is_refusal, outcomes)), f"{name} has not reached the node by {way}: {outcomes}"
        assert not outcomes.keys() & MISTAKES - {proof}, f"{name} is malformed by {way}: {outcomes}"


@contextlib.contextmanager
def new_place(directory, settings, **words):
    with busy_node(directory, settings, **words) as node:
        place = Place(node)
        try:
            yield place
        finally:
            for honest in place.honest:
                honest.over.set()
                honest.client.close()


@pytest.fixture(scope="module")
def shared_place(tmp_path_factory):
    with new_place(tmp_path_factory.mktemp("node"), SHORT_LIMITS, timeout_ms=20_000, idle_s=5) as place:
        yield place


@pytest.fixture
def place(tmp_path):
    with new_place(tmp_path, LONG_LIMITS) as place:
        yield place


@pytest.mark.parametrize(("names", "ways"), runs([name] for name in ALONE))
def test_no_call_of_another_client_fails_and_memory_stays_within_the_budgets_beside(names, ways, place):
    place.endure(names, ways)


@pytest.mark.parametrize(("names", "ways"), runs(TOGETHER))
def test_no_call_of_another_client_fails_and_memory_stays_within_the_budgets_at_one_node_beside(names, ways, shared_place):
    shared_place.endure(names, ways)


def test_the_node_has_freed_its_resources_after_the_attacks(shared_place):
    place, node = shared_place, shared_place.node
    # Each honest client may have one more connection to the node and two to upstreams than at the start.
    wait_for("open files as before", lambda: node.files() <= place.files + 3 * len(place.honest))
    wait_for("children as before", lambda: node.children() <= place.children)
    wait_for("memory as before", lambda: node.memory() - place.memory < LEFT_MAX)
    assert not place.failures()
