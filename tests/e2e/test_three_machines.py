"""docs/guides/cluster-setup.md: the commands for three machines, a fourth and a lost one, as they stand there, in network namespaces."""

import json
import os
import re
import shutil
import subprocess

import pytest

from netns import ip
from node import BINARY, ROOT, SETTINGS, TIMEOUT, clean_environment, wait_for

PAGE = (ROOT / "docs/guides/cluster-setup.md").read_text().split("\n## As a service")[0]
MACHINES = {1: "10.0.0.1", 2: "10.0.0.2", 3: "10.0.0.3", 4: "10.0.0.4"}
# Stands in for ssh and scp: the other machine is a directory beside this one.
REMOTE = """#!/bin/sh
set -e
case $0 in
    */ssh) host=$1; shift; cd ../$host && exec "$@" ;;
    */scp) exec cp "$1" "$2" "../${3%%:*}/${3#*:}" ;;
esac
"""


class Machines:
    """Four namespaces on one bridge; each has its own directory, and root's rights there."""

    def __init__(self, directory):
        self.directory, self.tag, self.started = directory, f"m{os.getpid() % 100_000}", {}
        tools = directory / "bin"
        tools.mkdir()
        (tools / "erlmcp-node").symlink_to(BINARY)
        for name in ("ssh", "scp"):
            (tools / name).write_text(REMOTE)
            (tools / name).chmod(0o755)
        self.environment = clean_environment() | SETTINGS | {"PATH": f"{tools}:{os.environ['PATH']}"}

    def lay(self):
        ip("netns", "add", f"{self.tag}hub")
        ip("link", "add", "bridge", "type", "bridge", namespace=f"{self.tag}hub")
        ip("link", "set", "bridge", "up", namespace=f"{self.tag}hub")
        for machine, address in MACHINES.items():
            own = f"{self.tag}n{machine}"
            ip("netns", "add", own)
            ip("link", "set", "lo", "up", namespace=own)
            ip("link", "add", f"p{machine}", "netns", f"{self.tag}hub", "type", "veth", "peer", "name", "net", "netns", own)
            ip("link", "set", f"p{machine}", "master", "bridge", namespace=f"{self.tag}hub")
            ip("link", "set", f"p{machine}", "up", namespace=f"{self.tag}hub")
            ip("addr", "add", f"{address}/24", "dev", "net", namespace=own)
            ip("link", "set", "net", "up", namespace=own)
            (self.directory / address).mkdir()

    def words(self, machine, script):
        return ["ip", "netns", "exec", f"{self.tag}n{machine}", "sh", "-ec", script]

    def run(self, machine, script, **words):
        """Runs `script` on a machine to its end; returns its output."""
        cwd = self.directory / MACHINES[machine]
        done = subprocess.run(self.words(machine, script), cwd=cwd, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT, **words)
        if done.returncode != 0:
            # Not an assertion: a node may not respond yet, and `wait_for` asks again.
            raise OSError(f"{script}: {done.stdout}{done.stderr}")
        return done.stdout

    def start(self, machine, script):
        log = open(self.directory / f"node{machine}.log", "ab")
        # exec: the process that is killed later is the node.
        script = re.sub(r"^(erlmcp-node start)", r"exec \1", script, flags=re.MULTILINE)
        cwd = self.directory / MACHINES[machine]
        self.started[machine] = subprocess.Popen(self.words(machine, script), cwd=cwd, env=self.environment, stdout=log, stderr=log)

    def lose(self, machine):
        self.started[machine].kill()
        self.started[machine].wait()

    def end(self):
        for machine in self.started:
            self.lose(machine)
        for name in [f"{self.tag}n{machine}" for machine in MACHINES] + [f"{self.tag}hub"]:
            subprocess.run(["ip", "netns", "del", name], capture_output=True)


@pytest.mark.usefixtures("root")
def test_the_commands_of_the_page_form_a_cluster_add_a_machine_and_replace_a_lost_one(tmp_path):
    everywhere, first, second, *fourth, lost = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    lines = [line for block in (everywhere, first, second) for line in block.splitlines()]
    assert len(lines) <= 15, "the page promises a short way"
    machines = Machines(tmp_path)

    def status(machine):
        return json.loads(machines.run(machine, everywhere + "erlmcp-node status --json"))

    def wait_formed(among, members):
        for machine in among:
            formed = lambda machine=machine: status(machine)["cluster"]["formation"] == "formed" and status(machine)["node"]["ready"]
            wait_for(f"machine {machine} shows a formed cluster", formed, every=0.3)
            wait_for(f"machine {machine} shows {members}", lambda machine=machine: [one["id"] for one in status(machine)["members"]] == members)
            assert status(machine)["node"]["id"] == machine

    try:
        machines.lay()
        machines.start(1, everywhere + first)
        for machine in (2, 3):
            secret = tmp_path / MACHINES[machine] / "data" / "cluster.secret"
            wait_for("the secret is copied", secret.exists)
            machines.start(machine, everywhere + second.replace("--id 2", f"--id {machine}"))
        wait_formed((1, 2, 3), [1, 2, 3])
        copy, start = fourth
        machines.run(1, copy)
        machines.start(4, start)
        wait_formed((1, 2, 3, 4), [1, 2, 3, 4])

        machines.lose(2)
        for machine, other in ((1, 3), (3, 4), (4, 1)):
            # Each of the others can be reached by its address, and serves.
            ready = lambda machine=machine, other=other: machines.run(machine, f"curl -fs http://{MACHINES[other]}:9300/readyz") == "ready\n"
            wait_for(f"machine {other} is ready", ready, every=0.3)
            wait_for("another machine leads", lambda machine=machine: status(machine)["leader"] in (1, 3, 4), every=0.3)
        shutil.rmtree(tmp_path / MACHINES[2] / "data")
        machines.run(1, everywhere + lost)
        machines.start(2, everywhere + second)
        wait_formed((1, 2, 3, 4), [1, 2, 3, 4])
    finally:
        machines.end()
