"""What several processes of one program gain for a tool that blocks."""

import concurrent.futures
import contextlib
import sys
import time

from node import ROOT
from raw_clients import connect

BLOCKING = ROOT / "tests" / "upstream" / "fake_blocking.py"
CLIENTS = 16
WARM_UP_S, MEASURED_S = 1, 3


def calls_per_second(node, tool, seconds):
    """Each client sends its next call when it has the result of the last one."""

    def calls(_):
        with contextlib.closing(connect("http-modern", node.base)) as client:
            done = 0
            while time.monotonic() < began + seconds:
                assert client.ask(client.call(tool))["result"]["content"][0]["text"] == "done"
                done += 1
            return done

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(calls, range(CLIENTS))) / (time.monotonic() - began)


def test_four_processes_for_a_tool_that_blocks_for_10_ms(new_node, tmp_path, measured, expect):
    config, program = tmp_path / "cluster.toml", f'command = "{sys.executable}"\nargs = ["{BLOCKING}"]\n'
    config.write_text(f'[[upstream]]\nname = "one"\n{program}[[upstream]]\nname = "four"\n{program}processes = 4\n')
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()
    calls_per_second(node, "four__work", WARM_UP_S)
    one, four = (calls_per_second(node, f"{name}__work", MEASURED_S) for name in ("one", "four"))
    ratio = f"{four:.0f} calls/s to {one:.0f} calls/s with one process"
    measured[ratio] = four / one
    expect.at_least(ratio, 3)
