"""One hostile client at 127.0.0.2 must not make a call of another client at 127.0.0.1 fail, and the node must free its resources afterwards.

The attacks of `hostile.py` run for 2 s, most in pairs. `ERLMCP_HOSTILE_S=30` sets another time, `-k` selects attacks. Memory, open files and
child processes are read from the kernel. The latency of the other client is checked in tests/bench.
"""

import json
import os
import resource
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import hostile
from node import ROOT, TIMEOUT, Node, request, wait_for

SECONDS = float(os.environ.get("ERLMCP_HOSTILE_S", "2"))
HONEST_RATE = 100
RSS_MAX, RSS_LEFT_MAX = 350 << 20, 50 << 20
# Requests, connections or sessions per second, as many as a program that is not optimised can bear on a slow machine. More than 15 large calls
# (1 MB each) can keep one busy in the upstream alone.
RATES = {
    "big_initialize": 30, "full_initialize": 300, "big_subscribe": 300, "short_bodies": 300, "notifications": 2000, "get_streams": 100, "children": 30, "sessions": 1000, "slow_calls": 500,
    "large_calls": 15, "slow_head": 300, "slow_body": 300, "slow_read": 300, "idle_after_livez": 300, "admin_body": 300,
    "long_bodies": 30,
}
# Attacks that run together; neither takes the effect of the other away. The last two need much CPU time.
TOGETHER = [
    ("big_initialize", "slow_calls"), ("full_initialize", "short_bodies"), ("big_subscribe", "slow_body"), ("notifications", "long_bodies"),
    ("get_streams", "admin_body"), ("sessions", "slow_read"), ("idle_after_livez", "slow_head"), ("children",), ("large_calls",),
]
assert sorted(sum(TOGETHER, ())) == sorted(each.__name__ for each in hostile.ATTACKS)
STDIO = ROOT / "tests" / "upstream" / "fake_stdio.py"


def rate_of(name):
    """Children are started in Python: on a slow machine so few that the starts alone take at most one CPU."""
    if name != "children":
        return RATES[name]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, str(STDIO)], stdin=subprocess.DEVNULL, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return min(RATES[name], int(1 / (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)))


CONFIG = """
[connections]
idle_timeout_s = 5
[http]
header_timeout_ms = 5000
first_message_timeout_ms = 5000
request_timeout_ms = 20000
[session]
idle_s = 5
per_node_max = 2000
[[upstream]]
name = "shared"
command = "{python}"
args = ["{stdio}"]
timeout_ms = 20000
[[upstream]]
name = "own"
command = "{python}"
args = ["{stdio}"]
instances = "session"
timeout_ms = 20000
idle_s = 5
[[upstream]]
name = "web"
url = "{url}/mcp"
timeout_ms = 20000
"""


class Honest(threading.Thread):
    """Calls at a steady rate, of every kind in turn; a latency counts from the moment at which the call was due."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.port, self.over, self.failures, self.took = port, threading.Event(), [], []
        self.own = self.connect()
        self.session = self.begin()
        self.kinds = [
            hostile.call("echo", {"text": "x"}),
            hostile.call("shared__echo", {"text": "x"}),
            hostile.call("web__echo", {"text": "x"}),
            hostile.in_session(self.session, "tools/call", {"name": "own__echo", "arguments": {"text": "x"}}),
        ]
        for kind in self.kinds:
            wait_for("each kind of call works", lambda kind=kind: b'"result"' in self.ask(kind)[2])

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.port), timeout=TIMEOUT)

    def begin(self):
        session = self.ask(hostile.initialize())[1][b"mcp-session-id"].decode()
        assert self.ask(hostile.in_session(session, "notifications/initialized", {}, None))[0] == 202
        return session

    def ask(self, data):
        self.own.sendall(data)
        return hostile.receive(self.own)

    def run(self):
        due, turn = time.monotonic(), 0
        while not self.over.is_set():
            time.sleep(max(0.0, due - time.monotonic()))
            kind = turn % len(self.kinds)
            try:
                answer = self.ask(self.kinds[kind])
            except OSError as error:
                answer = None
                self.failures.append((kind, repr(error)))
            if answer is None:
                self.failures.append((kind, "closed"))
                self.own = self.connect()
            elif answer[0] != 200 or b'"result"' not in answer[2]:
                self.failures.append((kind, answer[0], answer[2][:300]))
            self.took.append(time.monotonic() - due)
            due, turn = due + 1 / HONEST_RATE, turn + 1

    def p99(self):
        """In ms, since they were last taken."""
        took = sorted(self.took)
        return took[len(took) * 99 // 100] * 1000 if took else 0.0

    def take(self):
        """(failures, p99 in ms) since it was last asked."""
        failures, p99 = self.failures, self.p99()
        self.failures, self.took = [], []
        return failures, p99

    def stop(self):
        self.over.set()
        self.join(TIMEOUT)
        self.own.close()


class Observed(threading.Thread):
    """A process from outside; keeps the highest of what it uses."""

    def __init__(self, pid):
        super().__init__(daemon=True)
        self.pid, self.over, self.rss_max, self.files_max = pid, threading.Event(), 0, 0

    def rss(self):
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def files(self):
        return len(os.listdir(f"/proc/{self.pid}/fd"))

    def children(self):
        return len(subprocess.run(["ps", "--ppid", str(self.pid), "-o", "pid="], capture_output=True, text=True).stdout.split())

    def run(self):
        while not self.over.wait(0.1):
            self.rss_max, self.files_max = max(self.rss_max, self.rss()), max(self.files_max, self.files())

    def take(self):
        """(highest RSS, most open files) since it was last asked."""
        found, self.rss_max, self.files_max = (self.rss_max, self.files_max), 0, 0
        return found


def attack(name, port, rate, seconds=SECONDS):
    command = [sys.executable, str(Path(hostile.__file__)), name, str(port), str(seconds), str(rate)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=seconds + TIMEOUT)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def connections_of_attacker(port):
    words = ["ss", "-tnH", "exclude", "time-wait", "src", f"127.0.0.1:{port}", "dst", hostile.ADDRESS]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    """A node with three upstreams that are all in use: (the node, the honest client, the node from outside)."""
    web = Node(tmp_path_factory.mktemp("web"))
    web.init()
    web.start().wait_ready()
    directory = tmp_path_factory.mktemp("node")
    config = directory / "cluster.toml"
    config.write_text(CONFIG.format(python=sys.executable, stdio=STDIO, url=web.url))
    node = Node(directory, config=config)
    node.init()
    node.start().wait_ready()
    honest = Honest(node.base)
    observed = Observed(node.process.pid)
    observed.start()
    honest.start()
    yield node, honest, observed
    honest.stop()
    observed.over.set()
    assert node.stop() == 0
    assert web.stop() == 0


@pytest.fixture(scope="module")
def before(place):
    """What the node uses before any attack, after a warm-up."""
    node, _, observed = place
    attack("harmless", node.base, 300, 2)
    return observed.rss(), observed.files(), observed.children()


def endure(names, place, before, rate=None):
    """Runs the attacks together, and returns the other client's p99 latency in ms. None of its calls may fail."""
    node, honest, observed = place
    rates = [rate or rate_of(name) for name in names]
    honest.take()
    observed.take()
    with ThreadPoolExecutor() as threads:
        done = list(threads.map(lambda name, rate: attack(name, node.base, rate), names, rates))
    (failures, p99), (rss, files) = honest.take(), observed.take()
    print(f"\n{json.dumps(done)}; RSS +{(rss - before[0]) >> 20} MB, files +{files - before[1]}")
    wait_for("the attacker's connections are closed", lambda: not connections_of_attacker(node.base))
    # A call that was under way when the attack ended counts too.
    wait_for("the other client is served", lambda: len(honest.took) > len(honest.kinds))
    assert not failures + honest.failures, (failures + honest.failures)[:3]
    assert rss - before[0] < RSS_MAX
    return p99


@pytest.mark.parametrize("names", TOGETHER, ids="-".join)
def test_no_call_of_another_client_fails_and_memory_is_bounded_beside(names, place, before):
    endure(names, place, before)


def test_the_node_has_freed_its_resources_after_the_attacks(place, before):
    node, _, observed = place
    wait_for("open files as before", lambda: observed.files() <= before[1] + 2)
    wait_for("children as before", lambda: observed.children() <= before[2])
    wait_for("memory as before", lambda: observed.rss() - before[0] < RSS_LEFT_MAX)
    status = json.loads(request(f"{node.url}/cluster/status")[2])
    print(f"\nRSS {(observed.rss() - before[0]) >> 20:+} MB, files {observed.files() - before[1]:+}; "
          f"serving {json.dumps(status['serving'])}")
