"""Nodes in separate network namespaces, so that a node can be cut off from the others while its clients still reach it.

Each node has one link for clients and one to a hub for the other nodes. Tests that use it need the fixture `root`.
"""

import contextlib
import ctypes
import os
import subprocess

from node import BINARY, SETTINGS, clean_environment, request, wait_for

# Nothing outside this machine sees them. Test processes that run side by side reach their nodes at addresses of their own.
CLIENTS, PEERS = f"10.{80 + int(os.environ.get('PYTEST_XDIST_WORKER', 'gw0')[2:])}", "10.78.0"

LIBC = ctypes.CDLL(None, use_errno=True)


def ip(*words, namespace=None):
    inside = ["-n", namespace] if namespace else []
    done = subprocess.run(["ip", *inside, *words], capture_output=True, text=True)
    assert done.returncode == 0, f"ip {' '.join(words)}: {done.stderr}"


@contextlib.contextmanager
def entered(namespace):
    """Moves this thread into a network namespace and back. A socket that it opens there stays there."""

    def enter(file):
        if LIBC.setns(file.fileno(), 0) != 0:
            raise OSError(f"setns {file.name}: {os.strerror(ctypes.get_errno())}")

    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        enter(other)
        try:
            yield
        finally:
            enter(own)


class Apart:
    """A cluster of nodes in namespaces."""

    def __init__(self, directory, nodes=4, extra_environment=None):
        self.directory, self.nodes, self.extra_environment = directory, nodes, extra_environment or {}
        self.tag = f"e{os.getpid() % 100_000}"
        self.hub = f"{self.tag}hub"
        self.processes = {}

    def ids(self):
        return range(1, self.nodes + 1)

    def namespace(self, node):
        return f"{self.tag}n{node}"

    def address(self, node):
        return f"{CLIENTS}.{node}.2"

    def url(self, node):
        return f"http://{self.address(node)}:8080"

    def lay(self):
        """Makes namespaces and links."""
        ip("netns", "add", self.hub)
        ip("link", "add", "bridge", "type", "bridge", namespace=self.hub)
        ip("link", "set", "bridge", "up", namespace=self.hub)
        for node in self.ids():
            own = self.namespace(node)
            # With a small table of sockets of its own (Linux 6.1), listing its connections takes much less time.
            add = f"echo 4096 >/proc/sys/net/ipv4/tcp_child_ehash_entries; ip netns add {own}"
            subprocess.run(["unshare", "--net", "sh", "-c", add], check=True)
            ip("link", "set", "lo", "up", namespace=own)
            # A netns' name is too long beside the rest of a link's.
            ip("link", "add", f"{self.tag}c{node}", "type", "veth", "peer", "name", "clients", "netns", own)
            ip("addr", "add", f"{CLIENTS}.{node}.1/30", "dev", f"{self.tag}c{node}")
            ip("link", "set", f"{self.tag}c{node}", "up")
            ip("addr", "add", f"{self.address(node)}/30", "dev", "clients", namespace=own)
            ip("link", "set", "clients", "up", namespace=own)
            ip("link", "add", f"p{node}", "netns", self.hub, "type", "veth", "peer", "name", "peers", "netns", own)
            ip("link", "set", f"p{node}", "master", "bridge", namespace=self.hub)
            ip("link", "set", f"p{node}", "up", namespace=self.hub)
            ip("addr", "add", f"{PEERS}.{node}/24", "dev", "peers", namespace=own)
            ip("link", "set", "peers", "up", namespace=own)

    def environment(self, node):
        own = {
            "ERLMCP_DATA_DIR": str(self.directory / "data"),
            "ERLMCP_CLUSTER_NODES": ",".join(f"{n}={PEERS}.{n}:9200" for n in self.ids()),
            "ERLMCP_HTTP_LISTEN": f"{self.address(node)}:8080",
            "ERLMCP_PEER_LISTEN": f"{PEERS}.{node}:9200",
            "ERLMCP_CONNECTIONS_INSECURE": "true",
            # All clients of a test have one address, and may fill a node.
            "ERLMCP_LIMITS_EXEMPT": "0.0.0.0/0",
            "ERLMCP_CONFIG": os.devnull,
            **SETTINGS,
        }
        return clean_environment() | own | self.extra_environment

    def start(self):
        for node in self.ids():
            done = subprocess.run([str(BINARY), "init", "--id", str(node)], env=self.environment(node), capture_output=True, text=True)
            assert done.returncode == 0, done.stdout + done.stderr
        for node in self.ids():
            self.launch(node)
        for node in self.ids():
            self.wait_ready(node)

    def launch(self, node):
        log = open(self.directory / f"node{node}.log", "ab")
        command = ["ip", "netns", "exec", self.namespace(node), str(BINARY), "start", "--id", str(node)]
        self.processes[node] = subprocess.Popen(command, env=self.environment(node), stdout=log, stderr=log)

    def wait_ready(self, node):
        wait_for(f"node {node} ready", lambda: request(f"{self.url(node)}/readyz")[0] == 200)

    def kill(self, node):
        self.processes[node].kill()
        self.processes[node].wait()

    def cut_off(self, node):
        """Takes the node's link to its peers away."""
        ip("link", "set", f"p{node}", "down", namespace=self.hub)

    def heal(self, node):
        ip("link", "set", f"p{node}", "up", namespace=self.hub)

    def mute(self, node):
        """Loses all that the node sends to its peers, while it still receives what they send."""
        for peer in self.ids():
            if peer != node:
                # Packets to this address reach no network card.
                nowhere = ("lladdr", "02:00:00:00:00:01", "dev", "peers", "nud", "permanent")
                ip("neigh", "replace", f"{PEERS}.{peer}", *nowhere, namespace=self.namespace(node))

    def unmute(self, node):
        for peer in self.ids():
            if peer != node:
                ip("neigh", "del", f"{PEERS}.{peer}", "dev", "peers", namespace=self.namespace(node))

    def refuse(self, node, only=None):
        """Loses all that the others, or `only` one, send to the node's peer port, as a firewall does. It reaches their ports."""
        own = self.namespace(node)
        # Addresses of its own come after this rule, and known connections take no shortcut.
        ip("rule", "add", "pref", "10", "lookup", "local", namespace=own)
        ip("rule", "del", "pref", "0", namespace=own)
        source = ["from", f"{PEERS}.{only}"] if only else []
        ip("rule", "add", "pref", "5", *source, "iif", "peers", "ipproto", "tcp", "dport", "9200", "blackhole", namespace=own)
        early = ["ip", "netns", "exec", own, "sysctl", "-qw", "net.ipv4.tcp_early_demux=0"]
        subprocess.run(early, check=True)

    def accept(self, node):
        """Ends `refuse`."""
        own = self.namespace(node)
        ip("rule", "add", "pref", "0", "lookup", "local", namespace=own)
        ip("rule", "del", "pref", "5", namespace=own)
        ip("rule", "del", "pref", "10", namespace=own)

    def log_text(self, node):
        return (self.directory / f"node{node}.log").read_text(errors="replace")

    def end(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
        for node in self.ids():
            subprocess.run(["ip", "netns", "del", self.namespace(node)], capture_output=True)
            subprocess.run(["ip", "link", "del", f"{self.tag}c{node}"], capture_output=True)
        subprocess.run(["ip", "netns", "del", self.hub], capture_output=True)
