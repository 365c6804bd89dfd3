"""What an API key and roles cost a call."""

import statistics

from test_tls import started
from test_tls_costs import MEASURED_S, load

PAIRS = 5
RULES = [f'{{ upstream = "erlmcp", tools = ["other_{number}_*"] }}' for number in range(19)] + ['{ upstream = "erlmcp", tools = ["echo"] }']


def test_a_call_with_a_key_and_20_rules(new_node, tmp_path, measured, expect):
    (tmp_path / "open").mkdir()
    both = [started(new_node(directory=tmp_path / "open")), started(new_node(extra_environment={"ERLMCP_ACCESS_MODE": "required"}))]
    (tmp_path / "roles.toml").write_text(f'[[role]]\nname = "bench"\nmembers = ["key:*"]\nallow = [{", ".join(RULES)}]\n')
    assert both[1].run("access", "apply", "roles.toml").returncode == 0
    headers = {both[0]: [], both[1]: ["--header", f"Authorization: Bearer {both[1].run('key', 'add', 'bench').stdout.strip()}"]}
    words, ratios = ["--closed", "--connections", 64, "--duration", MEASURED_S], []
    for pair in range(PAIRS):
        order = both if pair % 2 else both[::-1]
        cpu = {node: load(node, "run", node.url, node.process.pid, *words, *headers[node])["server_cpu_us_per_request"] for node in order}
        ratios.append(cpu[both[1]] / cpu[both[0]])
    measured["CPU time against an open call"] = statistics.median(ratios)
    expect.at_most("CPU time against an open call", 1.10)
