"""Fixtures: each test stops the nodes that it started, even if it fails."""

import contextlib

import pytest

from node import BINARY, Cluster, Node, running

# The longest files start first, so that all workers end at about the same time.
FIRST = ["docker", "load", "half_broken", "conformance", "faults", "session_state", "rolling_restart", "sdk", "quick_start", "removal"]


def pytest_collection_modifyitems(items):
    order = {f"test_{name}": place for place, name in enumerate(FIRST)}
    items.sort(key=lambda item: order.get(item.path.stem, len(FIRST)))


def pytest_configure(config):
    config.addinivalue_line("markers", "alone: measures time, so no other test runs beside it")
    config.addinivalue_line("markers", "latency: compares milliseconds, so not even work of the lowest priority runs beside it")
    config.addinivalue_line("markers", "computes: keeps all processors busy for minutes, so it gets only the time that others leave")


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
