"""docs/guides/quick-start.md: its commands, as they stand there, print what the page shows."""

import re
import shutil
import subprocess
import sys
import time

import pytest

from node import BINARY, ROOT, TIMEOUT, clean_environment

PAGE = (ROOT / "docs/guides/quick-start.md").read_text()
# Commands, and the output below them if there is any.
STEPS = re.findall(r"^```sh\n(.*?)^```\n(?:```\n(.*?)^```$)?", PAGE, re.DOTALL | re.MULTILINE)
END = "end of the step"


def plain(line):
    """Without what differs from run to run."""
    line = re.sub(r"\b(leader|follower|learner)\b", "role", re.sub(r"\d+( \d+)*", "0", line))
    return re.sub(r"\s+", " ", line).strip()


def is_shown(expected, printed):
    """Whether `printed` has the lines of `expected` in their order; "..." stands for the rest of a line, or for lines."""
    rest = iter([plain(line) for line in printed.splitlines()])
    for line in map(plain, expected.splitlines()):
        start = line.removesuffix("...").strip()
        if start and not any(found == line or line.endswith("...") and found.startswith(start) for found in rest):
            return False
    return True


@pytest.fixture
def shell(root, tmp_path):
    """A shell in a copy of the project, in a network of its own, as the page uses the default ports."""
    for folder in ("scripts", "config", "tests/servers"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    # Without the upstreams that a user has appended.
    config = tmp_path / "config" / "cluster.toml"
    config.write_text(config.read_text().partition("\n[[upstream]]")[0])
    (tmp_path / "target").mkdir()
    (tmp_path / "target" / "release").symlink_to(BINARY.parent)
    # Without a network, pip accepts only packages that are there.
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    (packages,) = (tmp_path / "venv" / "lib").glob("python*/site-packages")
    (packages / "installed.pth").write_text(next(path for path in sys.path if path.endswith("site-packages")))
    environment = clean_environment()
    environment |= {"ERLMCP_BIN": str(BINARY), "ERLMCP_DRAIN_NOTICE_MS": "0"}
    words = ["unshare", "--net", "bash", "-c", "ip link set lo up; exec bash 2>&1"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(words, cwd=tmp_path, env=environment, **pipes) as process:
        yield process
        process.kill()
    subprocess.run([tmp_path / "scripts" / "start-cluster.sh", "stop"], env=environment, capture_output=True)


def test_the_commands_of_the_page_print_what_it_shows(shell):
    def run(commands):
        shell.stdin.write(f"{commands}\necho {END}\n")
        shell.stdin.flush()
        return "".join(iter(shell.stdout.readline, f"{END}\n"))

    assert len(STEPS) == 8
    for commands, expected in STEPS:
        printed, end = run(commands), time.monotonic() + TIMEOUT
        # Some answers need a few seconds, which people take to type the commands.
        while not is_shown(expected, printed) and commands.startswith(("call", "erlmcp-node")) and time.monotonic() < end:
            time.sleep(0.3)
            printed = run(commands)
        assert is_shown(expected, printed), f"{commands}\nprinted:\n{printed}\nexpected:\n{expected}"
