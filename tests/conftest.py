"""Fixtures of all Python tests: each test stops the nodes that it started, even if it fails."""

import contextlib
import os
import resource
import subprocess
import time

import pytest

from node import BINARY, Cluster, Node, need, running

# The longest files start first, so that all workers end at about the same time.
FIRST = ["quota_model", "docker", "load", "limit", "failover", "hostile", "half_broken", "load_balancer", "conformance", "forwarding", "keys", "faults", "session_state", "rolling_restart", "sdk", "quick_start", "removal"]


def pytest_collection_modifyitems(items):
    order = {f"test_{name}": place for place, name in enumerate(FIRST)}
    items.sort(key=lambda item: order.get(item.path.stem, len(FIRST)))


def pytest_configure():
    # Tests open thousands of sockets, and a shell usually starts with a limit of 1,024.
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


@pytest.fixture(scope="session")
def root():
    """For tests that make namespaces or mount file systems. In a container, even root may not be allowed to."""
    may = os.geteuid() == 0 and subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True).returncode == 0
    need(may, "no root: these tests make namespaces or mount file systems")


class Measured(dict):
    """Times and rates that a test has seen, by name. Only tests/bench asserts on them."""

    @contextlib.contextmanager
    def timed(self, name):
        """Keeps the seconds of the block; of several blocks with one name, the longest."""
        began = time.monotonic()
        yield
        self[name] = max(self.get(name, 0), time.monotonic() - began)


@pytest.fixture
def measured():
    return Measured()


@pytest.fixture(scope="session", autouse=True)
def _binary(tmp_path_factory):
    assert BINARY.exists(), f"{BINARY} is missing; build it: cargo build"
    yield
    # A node goes on after a panic in one of its tasks, so its test may pass.
    logs = {log: log.read_text(errors="replace") for log in tmp_path_factory.getbasetemp().rglob("*.log") if log.is_file()}
    panics = [f"{log}: {text[text.index('panicked at'):][:500]}" for log, text in logs.items() if "panicked at" in text]
    assert not panics, "\n".join(panics)


@pytest.fixture
def new_node(tmp_path):
    started = []

    def make(**words):
        node = Node(words.pop("directory", tmp_path), **words)
        started.append(node)
        return node

    yield make
    for node in started:
        if node.process is not None and node.process.poll() is None:
            node.process.kill()
            node.process.wait()


@pytest.fixture
def new_cluster(tmp_path):
    with contextlib.ExitStack() as started:
        yield lambda **words: started.enter_context(running(Cluster(tmp_path, **words)))
