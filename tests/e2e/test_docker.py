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
from node import BINARY, ROOT, RUN_TIMEOUT, TIMEOUT, call_tool, clean_environment, free_port_base, need, program, request, wait_for
from test_conformance import expect_all
from websockets.sync.client import connect

SCRIPT = ROOT / "scripts" / "docker-cluster.sh"
PROJECT = "erlmcp-test"
IMAGES = [f"{PROJECT}-node:local", f"{PROJECT}-haproxy:local"]
NODES = 4
PER_NODE = 300
FIXTURE_PORT = 9399


def docker(*words):
    return subprocess.run(["docker", *words], capture_output=True, text=True, timeout=TIMEOUT)


def need_engine():
    need(shutil.which("docker") and docker("version").returncode == 0, "no Docker: no engine responds to this user")
    need(docker("compose", "version").returncode == 0 or shutil.which("docker-compose"), "no Docker Compose")


class Containers:
    """The cluster of this file: its own project, ports and network. Its script has a strict umask, and an odd path for the data."""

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
            f"[connections]\nper_node = {PER_NODE}\nevict_idle_ms = 600000\n"
            "[limits]\nconnections_percent_per_address = 100\n"
            "[http]\nfirst_message_timeout_ms = 600000\nheader_timeout_ms = 600000\n"
        )
        self.config.chmod(0o644)

    def environment(self):
        own = {
            "ERLMCP_BIN": str(BINARY),
            "ERLMCP_PROJECT": PROJECT,
            "ERLMCP_SUBNET": f"{self.prefix}.0/24",
            "ERLMCP_DATA_DIR": str(self.directory / "it's #1 $data"),
            "ERLMCP_CONFIG": str(self.config),
        }
        return clean_environment() | own | {name: str(port) for name, port in self.ports.items()}

    def script(self, *words, **environment):
        return subprocess.run(
            [str(SCRIPT), *words], env=self.environment() | environment, capture_output=True, text=True, timeout=RUN_TIMEOUT, umask=0o077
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

    def wait_whole(self):
        """Waits until every node is ready and reports a healthy cluster. A failure names what is missing."""
        words = ["docker", "exec", name(1), "erlmcp-node", "status", "--json", "--wait", str(TIMEOUT)]
        done = subprocess.run(words, capture_output=True, text=True, timeout=RUN_TIMEOUT)
        assert done.returncode == 0, f"{done.stderr}\n{self.warnings()}"
        assert json.loads(done.stdout)["nodes"] == {"ready": NODES, "total": NODES}


def free_prefix():
    taken = docker("network", "inspect", *docker("network", "ls", "-q").stdout.split()).stdout
    return next(prefix for n in range(200, 250) if (prefix := f"172.29.{n}") not in taken)


def name(node):
    return f"{PROJECT}-node{node}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    need_engine()
    containers = Containers(tmp_path_factory.mktemp("docker"))
    docker("image", "rm", *IMAGES)
    try:
        done = containers.script("start")
        need("there is no image of HAProxy" not in done.stderr or "cannot fetch" not in done.stderr, "no HAProxy: neither a registry nor apt has it")
        assert done.returncode == 0, done.stdout + done.stderr
        containers.printed = done.stdout
        # What a user's curl gets next, from one node after the other.
        containers.first_health = [json.loads(request(f"http://{containers.prefix}.{node + 1}:8080/cluster/status")[2])["health"] for node in range(1, NODES + 1)]
        yield containers
    finally:
        # Here the end of all tests looks for panics.
        (containers.directory / "containers.log").write_text(containers.script("logs").stdout)
        done = containers.script("stop", "--volumes")
        docker("image", "rm", *IMAGES)
        assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def fixture(cluster):
    """The conformance fixture on this host, where the containers reach it."""
    words = [program("conformance-fixture"), "--host", f"{cluster.prefix}.1", "--port", str(FIXTURE_PORT)]
    process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    assert process.stdout.readline().startswith("http://")
    for node in range(1, NODES + 1):
        # Without this, a node waits up to 30 s before it tries an unavailable upstream again.
        assert docker("exec", name(node), "erlmcp-node", "reload").returncode == 0
        wait_for(f"the fixture behind node {node}", lambda: cluster.status(node)["upstreams"][0]["state"] == "ready")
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
                call_tool(self.url, "echo", {"text": "x"})
                why = None
            except (OSError, AssertionError, ValueError) as error:
                why = repr(error)[:300]
            self.calls.append((begun, why))
            time.sleep(0.05)

    def failed(self, since=0.0):
        return [why for begun, why in self.calls if why and begun >= since]


def are_served(callers, seconds=2):
    """No call that begins from now on fails, for at least so many seconds."""
    since = time.monotonic()
    wait_for("calls go on", lambda: all(caller.calls[-1][0] > since + seconds for caller in callers))
    assert not [why for caller in callers for why in caller.failed(since)]


def last_failure_s(callers, fault):
    """Seconds from the time `fault` to the begin of the last call that failed; 0 if none did."""
    return max([0, *(begun - fault for caller in callers for begun, why in caller.calls if why)])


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
        caller.join(TIMEOUT)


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
                                            for n in range(1, NODES + 1)))


def test_every_node_reports_a_healthy_cluster_when_the_script_ends(cluster):
    assert "health       ok" in cluster.printed and cluster.first_health == ["ok"] * NODES, cluster.printed


def test_without_a_registry_the_script_says_so_and_makes_the_image_of_haproxy(cluster):
    image = docker("inspect", "--format", "{{.Config.Image}}", f"{PROJECT}-haproxy").stdout.strip()
    is_pulled = docker("image", "inspect", "haproxy:3.2").returncode == 0
    assert image == ("haproxy:3.2" if is_pulled else IMAGES[1])
    assert is_pulled or "from this distribution's packages; nothing is installed" in cluster.printed, cluster.printed
    # An image that the user has named is never replaced by another.
    done = cluster.script("start", ERLMCP_HAPROXY_IMAGE="localhost:1/haproxy:none")
    assert done.returncode == 1 and "localhost:1/haproxy:none cannot be pulled" in done.stderr, done.stderr


def test_status_and_logs_print_the_state_of_the_cluster(cluster):
    status = cluster.ok("status")
    assert status.count(" ready ") == NODES and "172." in status and "health       ok" in status, status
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
    done = cluster.script("start", ERLMCP_DATA_DIR=str(tmp_path / "a:b"))
    assert done.returncode == 2 and "has a colon" in done.stderr, done.stderr
    (private := tmp_path / "private.toml").touch(0o600)
    if os.geteuid() == 0:
        done = cluster.script("start", ERLMCP_CONFIG=str(private))
        assert done.returncode == 1 and f"chown 10001 {private}" in done.stderr, done.stderr
    for wrong in (["start", "--nodes", "0"], ["begin"], ["stop", "--nodes", "2"]):
        assert cluster.script(*wrong).returncode == 2, wrong


def test_the_proxy_serves_status_and_refuses_admin_requests(cluster):
    for port in (cluster.ports["ERLMCP_PROXY_PORT"], cluster.ports["ERLMCP_HTTP_PORT"]):
        status = json.loads(request(f"http://localhost:{port}/cluster/status")[2])
        assert status["cluster"]["formation"] == "formed"
    code, _, text = request(f"{cluster.url}/cluster/drain", {"node": 2, "draining": True})
    assert code == 403 and b"docker exec" in text
    wait_for("HAProxy uses all nodes", lambda: [cluster.state(node) for node in range(1, NODES + 1)] == ["UP"] * NODES)


def test_the_other_transports_are_served_through_the_proxy(cluster):
    ping = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
    with socket.create_connection(("localhost", cluster.ports["ERLMCP_TCP_PORT"]), timeout=TIMEOUT) as client:
        client.sendall(json.dumps(ping).encode() + b"\n")
        assert json.loads(client.makefile().readline())["result"] == {}
    with connect(f"{cluster.url.replace('http', 'ws')}/mcp/ws") as client:
        client.send(json.dumps(ping))
        assert json.loads(client.recv())["result"] == {}
    # The path that the stream names leads to the node that has the stream.
    for _ in range(NODES):
        with urllib.request.urlopen(f"{cluster.url}/mcp/sse", timeout=TIMEOUT) as stream:
            read = lambda: next(line for line in stream if line.startswith(b"data: "))[6:].decode().strip()
            path = read()
            assert request(f"{cluster.url}{path}", ping, {"Content-Type": "application/json"})[0] == 202
            assert json.loads(read())["result"] == {}


def test_a_full_node_stays_in_service(cluster):
    address = (f"{cluster.prefix}.3", 8080)
    refused = lambda: request(f"http://{address[0]}:8080/mcp", b"{}", {"Content-Type": "application/json"})[0] == 503
    clients = [socket.create_connection(address) for _ in range(PER_NODE)]
    try:
        # A request of HAProxy may have had a slot while they came, so that one of them was refused.
        wait_for("node 2 is full", lambda: clients.append(socket.create_connection(address)) or refused())

        def stays_up():
            # HAProxy would notice after two checks, 0.5 s apart.
            for _ in range(20):
                if not cluster.state(2).startswith("UP"):
                    return False
                time.sleep(0.1)
            return clients.append(socket.create_connection(address)) or refused()

        # A full node is not ready while a renewal is late, and with a lease of 3 s a busy disk is enough for that.
        wait_for("node 2 is full and in service", stays_up)
    finally:
        for client in clients:
            client.close()


def test_clients_with_sessions_are_served_through_the_proxy(cluster, fixture, tmp_path):
    expect_all("2025-11-25", f"{cluster.url}/mcp", tmp_path / "out")


def test_a_drained_node_gets_no_new_clients_and_fails_none(cluster, callers):
    done = docker("exec", name(1), "erlmcp-node", "drain", "--id", "3")
    assert done.returncode == 0, f"{done.stderr}\n{cluster.warnings()}"
    wait_for("HAProxy holds it for leaving", lambda: cluster.state(3) == "NOLB")
    # What was on its way when HAProxy found out may be refused; from now on nothing is.
    are_served(callers)
    assert docker("exec", name(3), "erlmcp-node", "undrain", "--id", "3").returncode == 0
    wait_for("HAProxy uses it again", lambda: cluster.state(3) == "UP")


def test_the_leader_killed_no_call_fails_once_the_proxy_has_noticed_and_it_comes_back(cluster, callers, measured):
    leader = wait_for("a leader", lambda: cluster.status(1)["leader"])
    killed = time.monotonic()
    assert docker("kill", name(leader)).returncode == 0
    wait_for("HAProxy has noticed", lambda: cluster.state(leader) == "DOWN")
    are_served(callers)
    measured["last_failure_s"] = last_failure_s(callers, killed)
    others = [f"{PROJECT}-haproxy", *(name(node) for node in range(1, NODES + 1) if node != leader)]
    started = lambda: docker("inspect", "--format", "{{.Id}} {{.State.StartedAt}}", *others).stdout.splitlines()
    before = started()
    assert cluster.ok("start").count("replaced") == 1
    assert started() == before and len(before) == NODES, "a second start changes nothing that runs"
    cluster.wait_whole()


@pytest.mark.skipif("ERLMCP_DOCKER_FAULTS" not in os.environ, reason="optional: ERLMCP_DOCKER_FAULTS=1 kills two of three voters in containers")
def test_two_of_three_voters_killed_only_their_calls_fail(cluster, callers, measured):
    leader = wait_for("a leader", lambda: cluster.status(1)["leader"])
    voters = [member["id"] for member in cluster.status(leader)["members"] if member["role"] == "voter"]
    lost = [leader, next(node for node in voters if node != leader)]
    killed = time.monotonic()
    assert docker("kill", *map(name, lost)).returncode == 0
    wait_for("HAProxy has noticed", lambda: all(cluster.state(node) == "DOWN" for node in lost))
    # Three leases pass.
    are_served(callers, seconds=9)
    measured["last_failure_s"] = last_failure_s(callers, killed)
    cluster.ok("start")
    cluster.wait_whole()


def test_a_node_that_was_cut_off_rejoins_and_the_others_serve(cluster, callers, measured):
    address = f"{cluster.prefix}.3"
    cut = time.monotonic()
    assert docker("network", "disconnect", f"{PROJECT}_net", name(2)).returncode == 0
    # The leader knows; it may have been the one that was cut off.
    wait_for("the others miss it", lambda: any(member(cluster.status(node), 2)["healthy"] is False for node in (1, 3, 4)))
    wait_for("HAProxy has noticed", lambda: cluster.state(2) == "DOWN")
    are_served(callers)
    measured["last_failure_s"] = last_failure_s(callers, cut)
    assert docker("network", "connect", "--ip", address, "--alias", "node2", f"{PROJECT}_net", name(2)).returncode == 0
    cluster.wait_whole()


def member(status, node):
    return next(member for member in status["members"] if member["id"] == node)
