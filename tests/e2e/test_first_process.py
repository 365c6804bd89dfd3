"""The node as the first process of a container, where it must clean up after all programs that have ended."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from node import TIMEOUT, Node, call_tool, wait_for

SERVER = Path(__file__).parent.parent / "upstream" / "fake_stdio.py"


class FirstProcess(Node):
    """A node in a process namespace of its own."""

    def command(self, *words):
        return ["unshare", "--pid", "--fork", "--mount-proc", *super().command(*words)]

    def children_of(self, process):
        seen = subprocess.run(["ps", "--ppid", str(process), "-o", "pid=,stat="], capture_output=True, text=True).stdout
        return [line.split() for line in seen.splitlines()]


@pytest.mark.usefixtures("root")
def test_programs_that_outlive_an_upstream_are_removed_and_signals_reach_the_node(tmp_path):
    config = tmp_path / "cluster.toml"
    config.write_text(f'[[upstream]]\nname = "up"\ncommand = "{sys.executable}"\nargs = ["{SERVER}"]\n')
    node = FirstProcess(tmp_path, config=config)
    node.init()
    node.start().wait_ready()
    first = int(node.children_of(node.process.pid)[0][0])
    try:
        call_tool(node.url, "orphans", {"count": 20})
        ended = lambda: not [pid for pid, state in node.children_of(first) if state.startswith("Z")]
        wait_for("ended programs are removed", ended)
    finally:
        os.kill(first, signal.SIGTERM)
    assert node.process.wait(TIMEOUT) == 0
    assert "SIGTERM" in node.log_text()
