"""More and more clients connect, and none is lost."""

import pytest


def held(cluster, row, wanted, small, nodes=None):
    size, why = cluster.size(wanted, small, nodes and len(nodes))
    words = ["--duration", 2, "--interval", 2, "--expect", "lost=0", "--expect", "errors=0"]
    report = cluster.load("hold", size, *words, nodes=nodes).report()
    assert report["open"] == size, report
    row(wanted, size, why, f"{report['connects_per_s']:.0f} admitted per second, p99 {report['p99_ms']:.1f} ms")


@pytest.mark.parametrize("wanted, small", [(100, 100), (1_000, 1_000), (10_000, 2_000), (100_000, 4_000)])
def test_the_cluster_holds_clients(whole, row, wanted, small):
    held(whole, row, wanted, small)


def test_one_node_holds_clients(whole, row):
    held(whole, row, 25_000, 2_000, nodes=[1])
