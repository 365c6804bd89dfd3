"""scripts/docker-cluster.sh: four containers behind HAProxy; one is drained, killed and cut off while clients call."""

import json
import os
import shutil
import socket
import subprocess
import threading
import time
import urllib.request

import pytest
from node import BINARY, ROOT, call_tool, free_port_base, request, wait_for
from test_conformance import expect_all
from websockets.sync.client import connect

SCRIPT = ROOT / "scripts" / "docker-cluster.sh"
HAPROXY = "haproxy:2.6"
PROJECT = "erlmcp-test"
NODES = 4
PER_NODE = 300
# A container that is killed leaves no address that would refuse: HAProxy has to find out.
NOTICED_S = 3.0
FIXTURE_PORT = 9399


def docker(*words, timeout=60):
    return subprocess.run(["docker", *words], capture_output=True, text=True, timeout=timeout)


def need_engine():
    try:
        answer = docker("version", "--format", "{{.Server.Version}}")
    except (FileNotFoundError, subprocess.TimeoutExpired) as error:
        pytest.skip(f"no Docker engine answers: {error}")
    if answer.returncode != 0:
        pytest.skip(f"no Docker engine answers: {answer.stderr.strip()}")
    if docker("compose", "version").returncode != 0 and shutil.which("docker-compose") is None:
        pytest.skip("neither the compose plugin nor docker-compose is there")


def need_haproxy():
    if docker("image", "inspect", HAPROXY).returncode == 0 or docker("pull", HAPROXY, timeout=120).returncode == 0:
        return
    made = subprocess.run([str(ROOT / "scripts" / "docker-bases.sh")], capture_output=True, text=True, timeout=300)
    # A machine that reaches neither a registry nor a mirror has no HAProxy to test with; a script that is wrong is another matter.
    if any(words in made.stderr for words in ("mmdebstrap failed", "mmdebstrap is missing", "needs root")):
        pytest.skip(f"{HAPROXY} can neither be pulled nor made: {made.stderr.strip()}")
    assert made.returncode == 0, f"{made.stdout}{made.stderr}"


class Containers:
    """The cluster of this file: its own project, ports and network."""

    def __init__(self, directory):
        self.directory = directory
        base = free_port_base(4)
        self.ports = {"ERLMCP_PROXY_PORT": base, "ERLMCP_HTTP_PORT": base + 1, "ERLMCP_STATS_PORT": base + 2, "ERLMCP_TCP_PORT": base + 3}
        self.prefix = free_prefix()
        self.url = f"http://localhost:{base}"
        self.config = directory / "cluster.toml"
        self.config.write_text(
            f'[[upstream]]\nname = "fixture"\n'
            f'url = "http://{self.prefix}.1:{FIXTURE_PORT}/mcp"\n'
            "[admin]\ntools = true\n"
            "[quota]\nlease_ms = 3000\n"
            # Silent clients keep a node full for as long as a test needs.
            f"[connections]\nper_node = {PER_NODE}\nmake_room_idle_ms = 600000\n"
            "[http]\nfirst_message_timeout_ms = 600000\n"
        )

    def environment(self):
        clean = {key: value for key, value in os.environ.items() if not key.startswith("ERLMCP_")}
        own = {
            "ERLMCP_BIN": str(BINARY),
            "ERLMCP_PROJECT": PROJECT,
            "ERLMCP_SUBNET": f"{self.prefix}.0/24",
            "ERLMCP_DATA_DIR": str(self.directory / "data"),
            "ERLMCP_CONFIG": str(self.config),
        }
        return clean | own | {name: str(port) for name, port in self.ports.items()}

    def script(self, *words, timeout=180, **environment):
        return subprocess.run(
            [str(SCRIPT), *words], env=self.environment() | environment, capture_output=True, text=True, timeout=timeout
        )

    def ok(self, *words, **more):
        done = self.script(*words, **more)
        assert done.returncode == 0, f"{words}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def status(self, node):
        done = docker("exec", name(node), "erlmcp-node", "status", "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def state(self, node):
        """State of a node for HAProxy: UP, NOLB (no new clients) or DOWN."""
        lines = request(f"http://localhost:{self.ports['ERLMCP_STATS_PORT']}/stats;csv")[2].decode().splitlines()
        return next(line.split(",")[17] for line in lines if line.startswith(f"nodes,n{node},"))

    def warnings(self):
        """Last log lines of all nodes, without those that are only information."""
        return "\n".join([line for line in self.script("logs").stdout.splitlines() if '"INFO"' not in line][-40:])

    def is_whole(self):
        return all(
            self.status(node)["node"]["ready"] and self.status(node)["cluster"]["health"] == "ok" for node in range(1, NODES + 1)
        )


def free_prefix():
    taken = docker("network", "inspect", *docker("network", "ls", "-q").stdout.split()).stdout
    return next(prefix for n in range(200, 250) if (prefix := f"172.29.{n}") not in taken)


def name(node):
    return f"{PROJECT}-node{node}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    need_engine()
    need_haproxy()
    containers = Containers(tmp_path_factory.mktemp("docker"))
    docker("image", "rm", f"{PROJECT}-node:local")
    begun = time.monotonic()
    try:
        printed = containers.ok("start")
        ready = next(line for line in printed.splitlines() if "formed and ready" in line)
        print(f"\nfrom nothing but the binary to: {ready}; image included {time.monotonic() - begun:.1f} s")
        containers.printed = printed
        yield containers
    finally:
        # Here the end of all tests looks for panics.
        (containers.directory / "containers.log").write_text(containers.script("logs").stdout)
        done = containers.script("stop", "--volumes")
        docker("image", "rm", f"{PROJECT}-node:local")
        assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def fixture(cluster):
    """The conformance fixture on this host, where the containers reach it."""
    binary = BINARY.parent / "conformance-fixture"
    words = [str(binary), "--host", f"{cluster.prefix}.1", "--port", str(FIXTURE_PORT)]
    process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    assert process.stdout.readline().startswith("http://")
    for node in range(1, NODES + 1):
        # Without this, a node waits up to 30 s before it tries an unavailable upstream again.
        assert docker("exec", name(node), "erlmcp-node", "reload").returncode == 0
        wait_for(f"the fixture behind node {node}", lambda: cluster.status(node)["upstreams"][0]["state"] == "ready", seconds=40)
    yield
    process.kill()
    process.wait()


class Caller(threading.Thread):
    """Modern calls through HAProxy, one after the other, each on a connection of its own."""

    def __init__(self, url):
        super().__init__(daemon=True)
        self.url, self.stopped, self.calls = url, threading.Event(), []

    def run(self):
        while not self.stopped.is_set():
            begun = time.monotonic()
            try:
                call_tool(self.url, "echo", {"text": "x"}, timeout=10)
                why = None
            except (OSError, AssertionError, ValueError) as error:
                why = repr(error)[:300]
            self.calls.append((begun, time.monotonic(), why))
            time.sleep(0.05)

    def failed(self, since=0.0):
        return [why for begun, _, why in self.calls if why and begun >= since]

    def longest_gap(self):
        ends = [end for _, end, why in self.calls if why is None]
        return max(later - earlier for earlier, later in zip(ends, ends[1:]))


@pytest.fixture
def callers(cluster):
    callers = [Caller(cluster.url) for _ in range(4)]
    for caller in callers:
        caller.start()
    wait_for("calls are answered", lambda: all(len(caller.calls) > 5 for caller in callers))
    yield callers
    for caller in callers:
        caller.stopped.set()
    for caller in callers:
        caller.join(20)


def test_nodes_are_small_ready_and_not_root(cluster):
    size = int(docker("image", "inspect", "--format", "{{.Size}}", f"{PROJECT}-node:local").stdout)
    states = docker("ps", "--filter", f"label=com.docker.compose.project={PROJECT}", "--format", "{{.Names}}").stdout.split()
    assert sorted(states) == [f"{PROJECT}-haproxy"] + [name(node) for node in range(1, NODES + 1)]
    for container in states:
        top = docker("top", container, "-eo", "pid,uid,args").stdout.splitlines()[1:]
        assert top and not [line for line in top if line.split()[1] == "0"], top
        inspected = json.loads(docker("inspect", container).stdout)[0]
        assert inspected["HostConfig"]["ReadonlyRootfs"] and not inspected["HostConfig"]["Privileged"]
    memory = docker("stats", "--no-stream", "--format", "{{.Name}} {{.MemUsage}}").stdout.strip().replace("\n", "; ")
    print(f"\nimage {size / 1e6:.0f} MB; memory {memory}")
    wait_for("all are healthy", lambda: all("(healthy)" in docker("ps", "--filter", f"name={name(n)}", "--format", "{{.Status}}").stdout
                                            for n in range(1, NODES + 1)), seconds=30)


def test_status_and_logs_print_the_state_of_the_cluster(cluster):
    status = cluster.ok("status")
    assert status.count(" ready ") == NODES and "172." in status and "formed" in status, status
    assert "started" in cluster.ok("logs", "2")
    assert cluster.script("logs", "9").returncode == 1
    other = [line for line in cluster.ok("logs", "1").splitlines() if not line.startswith("{")]
    assert not other, "\n".join(other)
    for line in ("/cluster/status", "/mcp", "docker exec", "stop"):
        assert line in cluster.printed, cluster.printed


def test_conflicts_over_ports_networks_and_state_are_named(cluster, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        other = {"ERLMCP_PROJECT": "erlmcp-other", "ERLMCP_DATA_DIR": str(tmp_path)}
        done = cluster.script("start", ERLMCP_PROXY_PORT=port, **other)
        assert done.returncode == 1 and f"port {port} is taken by" in done.stderr and f"pid {os.getpid()}" in done.stderr, done.stderr
    free = free_port_base(4)
    ports = {name: str(free + n) for n, name in enumerate(cluster.ports)}
    done = cluster.script("start", **other, **ports)
    assert done.returncode == 1 and f"taken by the Docker network {PROJECT}_net" in done.stderr, done.stderr
    done = cluster.script("start", ERLMCP_DATA_DIR=str(tmp_path))
    assert done.returncode == 1 and "have their state in" in done.stderr, done.stderr
    for wrong in (["start", "--nodes", "0"], ["begin"], ["stop", "--nodes", "2"]):
        assert cluster.script(*wrong).returncode == 2, wrong


def test_the_proxy_serves_status_and_refuses_orders(cluster):
    for port in (cluster.ports["ERLMCP_PROXY_PORT"], cluster.ports["ERLMCP_HTTP_PORT"]):
        status = json.loads(request(f"http://localhost:{port}/cluster/status")[2])
        assert status["cluster"]["formation"] == "formed"
    code, _, text = request(f"{cluster.url}/cluster/drain", {"node": 2, "draining": True})
    assert code == 403 and b"docker exec" in text
    assert [cluster.state(node) for node in range(1, NODES + 1)] == ["UP"] * NODES


def test_the_other_transports_are_served_through_the_proxy(cluster):
    ping = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
    with socket.create_connection(("localhost", cluster.ports["ERLMCP_TCP_PORT"]), timeout=10) as client:
        client.sendall(json.dumps(ping).encode() + b"\n")
        assert json.loads(client.makefile().readline())["result"] == {}
    with connect(f"{cluster.url.replace('http', 'ws')}/mcp/ws") as client:
        client.send(json.dumps(ping))
        assert json.loads(client.recv())["result"] == {}
    # The path that the stream names leads to the node that has the stream.
    for _ in range(NODES):
        with urllib.request.urlopen(f"{cluster.url}/mcp/sse", timeout=10) as stream:
            read = lambda: next(line for line in stream if line.startswith(b"data: "))[6:].decode().strip()
            path = read()
            assert request(f"{cluster.url}{path}", ping, {"Content-Type": "application/json"})[0] == 202
            assert json.loads(read())["result"] == {}


def test_a_full_node_stays_in_service(cluster):
    address = (f"{cluster.prefix}.3", 8080)
    refused = lambda: request(f"http://{address[0]}:8080/mcp", b"{}", {"Content-Type": "application/json"})[0] == 503
    # On a busy machine the silent clients may be gone too soon: they have ten seconds.
    for _ in range(3):
        clients = [socket.create_connection(address) for _ in range(PER_NODE)]
        try:
            # A question of HAProxy may have had a place while they came, so that one of them was refused.
            wait_for("node 2 is full", lambda: clients.append(socket.create_connection(address)) or refused())
            # HAProxy would notice after two checks, 0.5 s apart.
            end = time.monotonic() + 2
            while time.monotonic() < end:
                assert cluster.state(2) == "UP"
                time.sleep(0.1)
            if refused():
                return
        finally:
            for client in clients:
                client.close()
    pytest.fail("node 2 did not stay full for two seconds")


def test_clients_with_sessions_are_served_through_the_proxy(cluster, fixture, tmp_path):
    expect_all("2025-11-25", f"{cluster.url}/mcp", tmp_path / "out")


def test_a_drained_node_gets_no_new_clients_and_fails_none(cluster, callers):
    done = docker("exec", name(1), "erlmcp-node", "drain", "--id", "3")
    assert done.returncode == 0, f"{done.stderr}\n{cluster.warnings()}"
    wait_for("HAProxy holds it for leaving", lambda: cluster.state(3) == "NOLB")
    # What was on its way when HAProxy found out may be refused; from now on nothing is.
    since = time.monotonic()
    wait_for("calls go on", lambda: all(caller.calls[-1][0] > since + 0.5 for caller in callers))
    assert not [why for caller in callers for why in caller.failed(since)]
    assert docker("exec", name(3), "erlmcp-node", "undrain", "--id", "3").returncode == 0
    wait_for("HAProxy uses it again", lambda: cluster.state(3) == "UP")


def test_the_leader_killed_no_call_fails_after_three_seconds_and_it_comes_back(cluster, callers):
    leader = wait_for("a leader", lambda: cluster.status(1)["leader"])
    killed = time.monotonic()
    assert docker("kill", name(leader)).returncode == 0
    wait_for("calls long after the kill", lambda: all(caller.calls[-1][0] > killed + NOTICED_S + 2 for caller in callers))
    late = [why for caller in callers for why in caller.failed(killed + NOTICED_S)]
    early = [why for caller in callers for why in caller.failed()]
    print(f"\nleader killed: {len(early)} of {sum(len(c.calls) for c in callers)} calls failed, {len(late)} of them begun later than "
          f"{NOTICED_S} s; longest gap of a caller {max(c.longest_gap() for c in callers):.2f} s")
    assert not late
    others = [f"{PROJECT}-haproxy", *(name(node) for node in range(1, NODES + 1) if node != leader)]
    started = lambda: docker("inspect", "--format", "{{.Id}} {{.State.StartedAt}}", *others).stdout.splitlines()
    before = started()
    assert cluster.ok("start").count("replaced") == 1
    assert started() == before and len(before) == NODES, "a second start changes nothing that runs"
    wait_for("it has caught up", cluster.is_whole)


@pytest.mark.skipif("ERLMCP_DOCKER_FAULTS" not in os.environ, reason="ERLMCP_DOCKER_FAULTS=1 runs it; test_guaranteed.py is its short form")
def test_two_of_three_voters_killed_only_their_calls_fail(cluster, callers):
    """The default lease was 30 s when a whole service stopped after it; here three leases pass."""
    leader = wait_for("a leader", lambda: cluster.status(1)["leader"])
    voters = [member["id"] for member in cluster.status(leader)["members"] if member["role"] == "voter"]
    lost = [leader, next(node for node in voters if node != leader)]
    killed = time.monotonic()
    assert docker("kill", *map(name, lost)).returncode == 0
    wait_for("calls long after the kill", lambda: all(caller.calls[-1][0] > killed + NOTICED_S + 9 for caller in callers))
    late = [why for caller in callers for why in caller.failed(killed + NOTICED_S)]
    count = sum(len([1 for begun, _, _ in caller.calls if begun > killed + NOTICED_S]) for caller in callers)
    print(f"\nwithout a majority: {count} calls, {len(late)} failed")
    assert not late
    cluster.ok("start")
    wait_for("all are back", cluster.is_whole)


def test_a_node_that_was_cut_off_rejoins_and_the_others_serve(cluster, callers):
    address = f"{cluster.prefix}.3"
    cut = time.monotonic()
    assert docker("network", "disconnect", f"{PROJECT}_net", name(2)).returncode == 0
    # The leader knows; it may have been the one that was cut off.
    wait_for("the others miss it", lambda: any(member(cluster.status(node), 2)["healthy"] is False for node in (1, 3, 4)))
    wait_for("calls long after the cut", lambda: all(caller.calls[-1][0] > cut + NOTICED_S + 1 for caller in callers))
    assert not [why for caller in callers for why in caller.failed(cut + NOTICED_S)]
    assert docker("network", "connect", "--ip", address, "--alias", "node2", f"{PROJECT}_net", name(2)).returncode == 0
    wait_for("it is a member again", cluster.is_whole, seconds=30)


def member(status, node):
    return next(member for member in status["members"] if member["id"] == node)
