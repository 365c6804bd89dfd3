"""On a machine that lacks a tool, each script names it in one sentence before it begins a build."""

import os
import subprocess
from pathlib import Path

import pytest
from node import ROOT, TIMEOUT, clean_environment

# Stands in for cargo, and notes a build in place of running it.
CARGO = '#!/bin/sh\n[ "$1" = --version ] && echo "cargo {version} (0 2026-01-01)" && exit\necho "$@" >>{built}\nexit 1\n'
BUILDING = ["scripts/start-cluster.sh start", "scripts/run-cluster-benchmark.sh --quick --out out", "scripts/hold-100k.sh --connections 10"]
TESTING = ["scripts/test.sh", "scripts/check.sh", "tests/e2e/run.sh", "tests/bench/run.sh", "tests/cluster_stress/run.sh --full"]
CASES = [
    *[(command, "cargo", "install Rust 1.") for command in BUILDING + TESTING],
    *[(command, "cc", "install build-essential") for command in BUILDING + TESTING],
    *[(command, "python3", "install the packages python3 and python3-venv") for command in TESTING],
    ("scripts/start-cluster.sh start", "make", "install the package make"),
    ("scripts/run-cluster-benchmark.sh --quick --out out", "curl", "install the package curl"),
    ("scripts/hold-100k.sh --connections 10", "ss", "install the package iproute2"),
    ("scripts/test.sh", "ss", "install the package iproute2"),
    ("scripts/docker-cluster.sh start", "docker", "install Docker Engine"),
]


def run(command, directory, without=None, version="9.0.0", **more):
    """Runs a script with all programs of PATH but one. Returns its exit code and its lines; it must not have built anything."""
    programs, built = directory / "bin", directory / "built"
    programs.mkdir()
    if without != "cargo":
        (programs / "cargo").write_text(CARGO.format(version=version, built=built))
        (programs / "cargo").chmod(0o755)
    folders = [Path(folder).absolute() for folder in os.get_exec_path() if os.path.isdir(folder)]
    found = {file.name: file for folder in reversed(folders) for file in folder.iterdir()}
    for name in found.keys() - {"cargo", without}:
        (programs / name).symlink_to(found[name])
    own = {"PATH": str(programs), "ERLMCP_DATA_DIR": str(directory / "data"), "ERLMCP_LOG_DIR": str(directory / "logs")}
    script, *words = command.split()
    done = subprocess.run([ROOT / script, *words], env=clean_environment() | own | more, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT)
    assert not built.exists(), built.read_text()
    return done.returncode, done.stderr.splitlines()


@pytest.mark.parametrize("command, without, advice", CASES)
def test_a_missing_tool_is_named_before_a_build(command, without, advice, tmp_path):
    code, lines = run(command, tmp_path, without)
    assert code != 0 and len(lines) == 1 and advice in lines[0], lines


def test_an_old_rust_is_named_before_a_build(tmp_path):
    code, lines = run("scripts/start-cluster.sh start", tmp_path, version="1.9.0")
    assert code == 1 and len(lines) == 1 and "Rust 1.9.0 is too old" in lines[0], lines


def test_an_unknown_profile_is_refused_with_the_known_ones(tmp_path):
    code, lines = run("scripts/start-cluster.sh start", tmp_path, ERLMCP_PROFILE="fast")
    assert (code, lines) == (2, ['build: ERLMCP_PROFILE is "fast"; it must be release or dist'])
