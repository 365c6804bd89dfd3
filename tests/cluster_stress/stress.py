"""A cluster under load, on this machine, and the fixtures of the cases."""

import json
import os
import resource
import subprocess
import threading

import pytest
from crowd import TCP_OFFSET
from node import ROOT, TIMEOUT, Cluster, program, running, wait_for

FULL = bool(os.environ.get("ERLMCP_STRESS_FULL"))
# Files that a node needs beside its connections.
RESERVED_FILES = 600
LIMIT = 100_000
# Of the table at the end.
ROWS = []


class Stress(Cluster):
    """A cluster under load."""

    def __init__(self, directory):
        # Clients of other nodes are refused until the nodes have shared out the limit, so it is twice what is needed.
        settings = {"ERLMCP_CONNECTIONS_GLOBAL": str(2 * LIMIT), "ERLMCP_QUOTA_LEASE_MS": "8000"}
        self.per_node = resource.getrlimit(resource.RLIMIT_NOFILE)[1] - RESERVED_FILES
        nodes = max(4, -(-LIMIT // self.per_node)) if FULL else 4
        config = ROOT / "config" / "bench.toml"
        super().__init__(directory, nodes=nodes, config=config, extra_environment=settings)
        self.loads = []

    def size(self, wanted, small, nodes=None):
        """The largest number of clients up to `wanted` that is possible here, with the reason if it is less."""
        possible = self.per_node * (nodes or self.nodes)
        if not FULL:
            return min(wanted, small), "small form" if small < wanted else ""
        return min(wanted, possible), f"{self.per_node} open files for each node" if possible < wanted else ""

    def targets(self, nodes=None):
        return [f"tcp://127.0.0.1:{self.base + TCP_OFFSET + node - 1}" for node in nodes or self.ids()]

    def connected(self):
        """Clients of all nodes, as node 1 counts them."""
        return self.status(1)["connections"]["in_use"]

    def load(self, verb, size, *words, nodes=None):
        """Starts load on the cluster; ask the result for `report`."""
        command = [program("erlmcp-load"), verb, "--json", *self.targets(nodes), "--connections", size, *words]
        self.loads.append(Load([str(word) for word in command]))
        return self.loads[-1]


class Load:
    """Load that runs."""

    def __init__(self, command):
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.lines = []
        self.reader = threading.Thread(target=lambda: [self.lines.append(line) for line in self.process.stderr], daemon=True)
        self.reader.start()

    def wait_until_open(self, size):
        """Waits for a second, after this call, at whose end `size` clients are connected."""
        seen = len(self.lines)
        # The first line may be about a second that had ended before.
        is_open = lambda: any(f": {size} open," in line for line in [line for line in self.lines[seen:] if " open," in line][1:])
        wait_for(f"{size} clients are connected", is_open)

    def stop_when_back(self, size):
        """Ends the load once all clients are connected again, and returns its report."""
        self.wait_until_open(size)
        self.process.terminate()
        return self.report()

    def report(self):
        """Waits for the end; a failed request or an expectation that was not met fails the test."""
        printed = self.process.stdout.read()
        self.reader.join(TIMEOUT)
        assert self.process.wait(TIMEOUT) == 0, f"{''.join(self.lines[-20:])}\n{printed[:2000]}"
        return json.loads(printed)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(Stress(tmp_path_factory.mktemp("stress"))) as cluster:
        cluster.script("start")
        yield cluster


@pytest.fixture
def row(request):
    """Adds a row to the table: row(wanted, size, why it is less, result)."""
    name = request.node.name.removeprefix("test_").split("[")[0].replace("_", " ")
    yield lambda *cells: ROWS.append((name, *cells))


@pytest.fixture
def whole(cluster):
    """The cluster, once all nodes are ready and no client is left."""

    def is_whole():
        answers = [cluster.status(node) for node in cluster.ids()]
        is_complete = all(one["node"]["ready"] and not one["cluster"]["missing_nodes"] for one in answers)
        # The requests of this test are connections too.
        return is_complete and cluster.connected() <= cluster.nodes

    # A case that failed may have left a node behind.
    cluster.script("start")
    wait_for("all nodes are ready, without clients", is_whole, every=0.1)
    yield cluster
    while cluster.loads:
        cluster.loads.pop().process.kill()
