"""The connection limit on the command line: show it, change it, and refuse invalid values and a wrong token."""

import json

from node import request, wait_for


def show(cluster, node):
    done = cluster.cli("quota", "show", "--json", "--id", str(node))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def put(cluster, *words):
    return cluster.cli("quota", "set", *words)


def test_the_limit_is_shown_and_set_through_any_node(new_cluster, tmp_path):
    cluster = new_cluster(nodes=2)
    cluster.script("start")
    first = show(cluster, 2)
    assert first == first | {"connections": 100_000, "lease_ms": 30_000, "is_over": False} and first["granted"] + first["free"] == 100_000
    assert [(node["node"], node["share_state"]) for node in first["nodes"]] == [(1, "live"), (2, "live")]
    assert [node["state"] for node in first["nodes"]] == [member["state"] for member in cluster.status(2)["members"]]
    assert first["granted"] == sum(node["granted"] for node in first["nodes"]) > 0, first

    # The response is read from the ledger that has it, so the node that took the request shows it at once.
    for node, limit in ((1, 50_000), (2, 40_000)):
        done = put(cluster, "--connections", str(limit), "--url", cluster.url(node))
        assert done.returncode == 0 and f"limit {limit} (was " in done.stdout, done
        assert show(cluster, node)["connections"] == limit
    words = ("--connections", "7", "--lease-ms", "8000", "--guaranteed-percent", "50")
    done = put(cluster, *words, "--json", "--url", cluster.url(2))
    change = json.loads(done.stdout)
    assert (change["connections_before"], change["connections"]) == (40_000, 7)
    assert (change["lease_ms_before"], change["lease_ms"]) == (30_000, 8_000)
    assert (change["guaranteed_percent_before"], change["guaranteed_percent"]) == (100, 50)
    assert show(cluster, 2)["lease_ms"] == 8_000 and cluster.status(2)["connections"]["limit"] == 7
    page = cluster.cli("quota", "show", "--verbose", "--id", "2").stdout
    assert page.startswith("limit 7: ") and "lease 8 s, 50 % guaranteed" in page.splitlines()[0] and "REASON" in page, page

    is_fresh = lambda share: 0 <= share["renewed_ago_ms"] < 10_000 and 0 < (share["expires_in_ms"] or 0) <= 31_200
    wait_for("the age and the end of each share", lambda: all(map(is_fresh, show(cluster, 2)["nodes"])))
    cluster.kill(1)
    cluster.script("start")
    wait_for("node 1 to have read the ledger", lambda: "in the configuration" in cluster.log_text(1))
    for key, configured, known in (
        ("connections.global", 100_000, 7),
        ("quota.lease_ms", 30_000, 8_000),
        ("quota.guaranteed_percent", 100, 50),
    ):
        assert f"{key} is {configured} in the configuration and {known} in the cluster" in cluster.log_text(1)

    refused = (
        (("--connections", "0"), "connections must be between 1 and 1000000000; 0 is not"),
        (("--connections", "5000000000"), "connections must be between 1 and 1000000000; 5000000000 is not"),
        (("--connections", "9", "--lease-ms", "2999"), "between 3000 and 3600000; 2999 is not"),
    )
    for words, why in refused:
        done = put(cluster, *words, "--url", cluster.url(2))
        assert done.returncode == 1 and why in done.stderr, done
    assert show(cluster, 2)["connections"] == 7, "nothing of a refused request is done"

    (tmp_path / "wrong").write_text("0123456789abcdef0123456789abcdef\n")
    (tmp_path / "wrong").chmod(0o600)
    done = put(cluster, "--connections", "8", "--url", cluster.url(2), "--token-file", str(tmp_path / "wrong"))
    assert done.returncode == 1 and "responded with 401" in done.stderr, done
    status, _, _ = request(f"{cluster.url(1)}/cluster/quota", {"connections": 8})
    assert status == 401 and show(cluster, 2)["connections"] == 7
