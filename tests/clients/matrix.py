#!/usr/bin/env python3
"""Client libraries from PyPI against a node with real servers behind it: a table of what works.

usage: tests/clients/matrix.py [LIBRARY ...]        all, or those of the list: python3 tests/clients/matrix.py --list
Environments are made below target/clients and kept. Needs the built programs (cargo build --workspace). Exit code 1 if anything
differs from what is expected; every client must go on after a restart of its node.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "e2e"))

from node import Node, free_port_base, program, request, wait_for  # noqa: E402

# Name: what pip installs, and the story's way to speak.
LIBRARIES = {
    "mcp-1.9": (["mcp==1.9.4", "pydantic==2.11.*"], "sdk1"),
    "mcp-1.14": (["mcp==1.14.1", "pydantic==2.11.*"], "sdk1"),
    "mcp-1.26": (["mcp==1.26.0"], "sdk1"),
    "mcp-1.30": (["mcp==1.30.0"], "sdk1"),
    "mcp-2-legacy": (["mcp==2.3.0"], "sdk2-legacy"),
    "mcp-2": (["mcp==2.3.0"], "sdk2-auto"),
    "rmcp-legacy": ([], "rmcp-legacy"),
    "rmcp": ([], "rmcp-auto"),
    "fastmcp-2": (["fastmcp==2.14.*"], "fastmcp"),
    "fastmcp-4": (["fastmcp==4.2.*"], "fastmcp"),
    "langchain": (["langchain-mcp-adapters==0.3.*", "mcp==1.30.0"], "langchain"),
    "pydantic-ai": (["pydantic-ai-slim[mcp]==2.*", "mcp==2.3.0"], "pydantic_ai"),
    "openai-agents": (["openai-agents==0.24.*", "mcp==2.3.0"], "openai_agents"),
    "mcp-use": (["mcp-use==1.7.*", "mcp==1.30.0"], "mcp_use"),
    "google-adk": (["google-adk==2.13.*", "mcp==2.3.0"], "google_adk"),
    "smolagents": (["smolagents==1.26.*", "mcpadapt==0.1.19", "mcp[ws]==1.30.0"], "smolagents"),
}
SERVERS_OF_SDK_1 = ["mcp==1.30.0", "mcp-proxy", "mcp-server-time==2025.9.25", "mcp-server-sqlite==2025.4.25"]
SERVERS_OF_SDK_2 = ["mcp==2.3.0", "mcp-server-git", "mcp-server-fetch"]
SERVERS = "fast fetch git proxy sqlite time"
SDK_SERVER = ROOT / "tests" / "e2e" / "python" / "upstream_server.py"
FASTMCP_SERVER = """
from fastmcp import FastMCP
server = FastMCP("fast")
@server.tool
def shout(text: str) -> str:
    return text.upper()
"""


def environment(name, packages):
    """The Python of an environment with `packages`."""
    place = ROOT / "target" / "clients" / name
    mark = place / ".installed"
    if not mark.exists() or mark.read_text() != " ".join(packages):
        subprocess.run([sys.executable, "-m", "venv", "--clear", place], check=True)
        pip = [place / "bin" / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, *packages], check=True)
        mark.write_text(" ".join(packages))
    return place / "bin" / "python"


def upstream(name, command, *args):
    return f'[[upstream]]\nname = "{name}"\ncommand = "{command}"\nargs = {json.dumps([str(arg) for arg in args])}\n'


def real_servers(folder):
    """Upstreams of SDK 1.x and 2.x and of fastmcp, over stdio and HTTP, four of them restricted to one protocol era; and the processes of those with a URL."""
    older, newer = environment("servers-1", SERVERS_OF_SDK_1).parent, environment("servers-2", SERVERS_OF_SDK_2).parent
    sdk2 = newer / "python"
    fastmcp = environment("fastmcp-4", ["fastmcp==4.2.*"]).parent / "fastmcp"
    (folder / "fast.py").write_text(FASTMCP_SERVER)
    base = free_port_base(2)
    def http(*only):
        command = [sdk2, SDK_SERVER, "--transport", "http", *only]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)

    web, *of_one_era = http(), http("--only", "legacy"), http("--only", "modern")
    proxy = [older / "mcp-proxy", "--port", str(base), "--", older / "mcp-server-time"]
    fast = [fastmcp, "run", folder / "fast.py", "--transport", "http", "--port", str(base + 1), "--no-banner"]
    parts = [
        upstream("python", sdk2, SDK_SERVER, "--transport", "stdio"),
        upstream("time", older / "mcp-server-time"),
        upstream("git", newer / "mcp-server-git", "--repository", ROOT),
        upstream("sqlite", older / "mcp-server-sqlite", "--db-path", folder / "test.db"),
        upstream("fetch", newer / "mcp-server-fetch"),
        f'[[upstream]]\nname = "proxy"\nurl = "http://127.0.0.1:{base}/mcp"\n',
        f'[[upstream]]\nname = "fast"\nurl = "http://127.0.0.1:{base + 1}/mcp"\n',
        # Its tools have the names of the first one: only that one's are reached by them.
        f'[[upstream]]\nname = "web"\nurl = "{web.stdout.readline().strip()}"\ndeny = ["*"]\n',
    ]
    for era, process in zip(("legacy", "modern"), of_one_era):
        parts.append(upstream(era, sdk2, SDK_SERVER, "--only", era))
        parts.append(f'[[upstream]]\nname = "{era}web"\nurl = "{process.stdout.readline().strip()}"\n')
    # A dozen servers in Python take long to start on a small machine.
    parts.insert(0, "[gateway]\nstart_wait_ms = 60000\n")
    return "\n".join(parts), [web, *of_one_era, *(subprocess.Popen(each, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for each in (proxy, fast))]


def try_library(name, node, python=None):
    """Steps that went another way than expected, and all steps."""
    packages, way = LIBRARIES[name]
    python = python or (environment(name, packages) if packages else sys.executable)
    story = [python, Path(__file__).with_name("story.py"), way, f"{node.url}/mcp"]
    env = {**os.environ, "RMCP_CLIENT": str(program("rmcp-client"))} if way.startswith("rmcp") else None
    process = subprocess.Popen(story, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=env)
    steps, wrong = {}, []
    for line in process.stdout:
        step = json.loads(line)
        if step["step"] == "restart":
            assert node.stop() == 0
            node.start().wait_ready()
            process.stdin.write("\n")
            process.stdin.flush()
            continue
        steps[step["step"]] = step["seen"] or ("well" if step["right"] else "wrong")
        is_right = "well" in step["seen"] if step["step"] == "after restart" else step["right"]
        if not is_right:
            wrong.append(step)
    _, log = process.communicate(timeout=30)
    if "after restart" not in steps:
        wrong.append({"step": "end", "seen": log[-2000:]})
    return wrong, steps


def upstreams(node):
    return json.loads(request(f"{node.url}/cluster/status")[2])["upstreams"]


def main(names):
    if names == ["--list"]:
        return print("\n".join(LIBRARIES))
    unknown = [name for name in names if name not in LIBRARIES]
    if unknown:
        sys.exit(f"no library {unknown[0]!r}; there are: {', '.join(LIBRARIES)}")
    failed = False
    with tempfile.TemporaryDirectory() as folder:
        folder = Path(folder)
        config, processes = real_servers(folder)
        (folder / "cluster.toml").write_text(config)
        node = Node(folder, config=folder / "cluster.toml")
        try:
            node.init()
            node.start().wait_ready()
            wait_for("all upstreams", lambda: all(each["state"] == "ready" for each in upstreams(node)))
            for name in names or LIBRARIES:
                wrong, steps = try_library(name, node)
                if steps.get("servers") != SERVERS:
                    wrong.append({"step": "servers", "expected": SERVERS})
                failed = failed or bool(wrong)
                print(f"{'WRONG' if wrong else 'well '} {name:13} " + ", ".join(f"{k}: {v}" for k, v in steps.items()))
                for step in wrong:
                    print(f"      {step}")
        finally:
            node.stop()
            for process in processes:
                process.kill()
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main(sys.argv[1:])
