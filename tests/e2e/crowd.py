"""Many clients that compete for admission, and a count of the admitted ones that does not depend on the nodes.

A client counts as admitted if it got a result for its first request and the kernel shows its connection as established. The list of
clients is fixed before the kernel is read, so all counted connections existed at the same time: the count can be too low by clients that
just connected or left, but never too high.
"""

import contextlib
import errno
import heapq
import json
import math
import random
import select
import socket
import struct
import threading
import time

import netns
from node import MODERN_META, TIMEOUT

BODY = json.dumps(
    {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "tools/call",
        "params": {"name": "echo", "arguments": {"text": "x"}, "_meta": MODERN_META},
    }
).encode()
HEAD = (
    "POST /mcp HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAccept: application/json, text/event-stream\r\n"
    "MCP-Protocol-Version: 2026-07-28\r\nMcp-Method: tools/call\r\nMcp-Name: echo\r\nContent-Length: %d\r\n\r\n"
)
REQUEST = HEAD.encode() % len(BODY) + BODY
# A text message with a mask of zeros.
FRAME = b"\x81\xfe" + len(BODY).to_bytes(2, "big") + bytes(4) + BODY
TO_WEBSOCKET = (
    b"GET /mcp/ws HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)
# What a client of each transport sends first, and again.
REQUESTS = {
    "http": (REQUEST, REQUEST),
    "tcp": (BODY + b"\n", BODY + b"\n"),
    "websocket": (TO_WEBSOCKET + FRAME, FRAME),
    "sse": (b"GET /mcp/sse HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n", b""),
}
# From the port for HTTP to that for TCP.
TCP_OFFSET = 1021
# A client asks again after so many seconds, so that its connection is in use.
AGAIN_S = (3.0, 4.5)
# Before it had a first response a client gives up after this.
PATIENCE_S = 6.0


def answer(transport, text):
    """Whether the client was admitted, and the seconds after which it may come back; None while the response is not whole."""
    if transport == "tcp":
        return (b'"result"' in text, 1.0) if b"\n" in text else None
    head, found, rest = text.partition(b"\r\n\r\n")
    if transport != "http" and not text.startswith(b"HTTP"):
        found, rest = True, text
    elif found:
        fields = dict(line.lower().split(b": ", 1) for line in head.split(b"\r\n")[1:])
        status = int(head.split(b" ", 2)[1])
        if status not in (101, 200) or transport == "http":
            whole = len(rest) >= int(fields.get(b"content-length", b"0"))
            return (status == 200, float(fields.get(b"retry-after", b"1"))) if whole else None
    return (True, 0.0) if found and b"\n\n" in rest or b'"result"' in rest else None


class FairLock:
    """A lock that a thread in a tight loop cannot keep from the others: who waits is next."""

    def __init__(self):
        self.next, self.held = threading.Lock(), threading.Lock()

    def __enter__(self):
        with self.next:
            self.held.acquire()

    def __exit__(self, *_):
        self.held.release()


class Client:
    """One client of one node; it has one socket at a time."""

    __slots__ = ("node", "transport", "socket", "port", "admitted", "asked", "connected_at", "text", "turn")

    def __init__(self, node, transport):
        self.transport = transport
        self.node, self.socket, self.port, self.admitted, self.asked, self.connected_at = node, None, 0, False, False, 0.0
        self.text, self.turn = b"", 0


class Crowd(threading.Thread):
    """Clients in one thread. `addresses` names each node's (host, port).

    With `stay_s` an admitted client leaves after about so many seconds, and another comes. The transports are used in turn.
    """

    def __init__(self, addresses, stay_s=None, transports=("http",)):
        super().__init__(daemon=True)
        self.stay_s, self.transports = stay_s, transports
        self.addresses = addresses
        self.clients = {node: [] for node in addresses}
        self.wanted = {node: 0 for node in addresses}
        self.by_fd = {}
        self.timers = []
        self.order = 0
        self.poll = select.epoll()
        self.lock = FairLock()
        self.is_over = False
        self.refused = self.results = self.cut = self.arrivals = 0
        # node -> time: sockets of that node connected before must not hear a byte any more.
        self.silenced = {}
        self.broken_silence = []

    def want(self, **by_node):
        """Sets how many clients push at each node: `want(n1=100)`."""
        with self.lock:
            for name, count in by_node.items():
                self.wanted[int(name[1:])] = count

    def want_all(self, count):
        """The same for every node."""
        with self.lock:
            self.wanted = {node: count for node in self.wanted}

    def admitted(self, before=math.inf):
        """(its and the node's port, node) of each client that has had a result on the socket it has, connected before then."""
        with self.lock:
            everyone = [client for clients in self.clients.values() for client in clients if client.admitted]
            return {(client.port, client.node) for client in everyone if client.connected_at < before}

    def silence(self, node, before):
        with self.lock:
            self.silenced[node] = before

    def stop(self):
        self.is_over = True
        self.join(TIMEOUT)
        for clients in self.clients.values():
            for client in clients:
                self.close(client)

    def run(self):
        while not self.is_over:
            with self.lock:
                self.follow_wanted()
                now = time.monotonic()
                while self.timers and self.timers[0][0] <= now:
                    _, _, turn, act, client = heapq.heappop(self.timers)
                    if client.turn == turn:
                        act(client)
                for fd, _ in self.poll.poll(0):
                    if fd in self.by_fd:
                        self.ready(self.by_fd[fd])
            self.poll.poll(0.005, 1)

    def follow_wanted(self):
        for node, clients in self.clients.items():
            while len(clients) < self.wanted[node]:
                client = Client(node, self.transports[len(clients) % len(self.transports)])
                clients.append(client)
                # Not all in one moment: a listen queue is finite.
                self.after(random.random(), self.connect, client)
            while len(clients) > self.wanted[node]:
                self.close(clients.pop())

    def after(self, seconds, act, client):
        self.order += 1
        heapq.heappush(self.timers, (time.monotonic() + seconds, self.order, client.turn, act, client))

    def close(self, client):
        client.turn += 1
        client.admitted = client.asked = False
        client.text = b""
        if client.socket is not None:
            self.by_fd.pop(client.socket.fileno(), None)
            client.socket.close()
            client.socket = None

    def again(self, client, seconds):
        self.close(client)
        self.after(seconds, self.connect, client)

    def connect(self, client):
        own = socket.socket()
        own.setblocking(False)
        host, port = self.addresses[client.node]
        code = own.connect_ex((host, port + TCP_OFFSET if client.transport == "tcp" else port))
        if code not in (0, errno.EINPROGRESS):
            own.close()
            self.after(random.uniform(0.3, 1.0), self.connect, client)
            return
        client.socket, client.connected_at = own, time.monotonic()
        self.by_fd[own.fileno()] = client
        self.poll.register(own.fileno(), select.EPOLLOUT)
        self.after(PATIENCE_S, self.give_up, client)

    def give_up(self, client):
        if not client.admitted:
            self.again(client, random.random())

    def leave(self, client):
        if self.stay_s and not client.asked:
            self.again(client, random.random() / 10)

    def ask(self, client):
        try:
            client.socket.send(REQUESTS[client.transport][client.admitted])
        except OSError:
            self.lost(client)
            return
        client.asked = not (client.admitted and client.transport == "sse")

    def lost(self, client):
        self.cut += client.admitted
        self.again(client, random.uniform(0.2, 1.0))

    def ready(self, client):
        if not client.asked and not client.admitted:
            if client.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self.again(client, random.uniform(0.3, 1.0))
                return
            try:
                # Both, because connections to different ports of a node can have the same.
                client.port = (client.socket.getsockname()[1], client.socket.getpeername()[1])
            except OSError:
                # It was closed meanwhile.
                self.again(client, random.uniform(0.3, 1.0))
                return
            self.poll.modify(client.socket.fileno(), select.EPOLLIN)
            self.ask(client)
            return
        try:
            data = client.socket.recv(65536)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.lost(client)
            return
        if client.connected_at < self.silenced.get(client.node, 0):
            self.broken_silence.append((client.node, data[:80]))
        client.text += data
        self.read(client)

    def read(self, client):
        answered = answer(client.transport, client.text)
        if answered is None:
            return
        client.text, client.asked = b"", False
        is_admitted, retry_after_s = answered
        if is_admitted:
            self.results += 1
            if not client.admitted:
                self.arrivals += 1
                if self.stay_s:
                    self.after(random.uniform(0.5, 1.5) * self.stay_s, self.leave, client)
            client.admitted = True
            self.after(random.uniform(*AGAIN_S), self.ask, client)
        else:
            self.refused += 1
            self.again(client, retry_after_s + random.random())


def established_in(namespace):
    """(own port, peer's port) of each established TCP connection over IPv4 in a network namespace, from sock_diag(7).

    It takes a seventh of the time of /proc/net/tcp, which also lists all connections that were closed in the last minute.
    """
    sock_diag, by_family, dump_request, done, state_established = 4, 20, 0x301, 3, 1 << 1
    asked = struct.pack("=IHH8x BB2xI48x", 72, by_family, dump_request, socket.AF_INET, socket.IPPROTO_TCP, state_established)
    with netns.entered(namespace) if namespace else contextlib.nullcontext():
        kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, sock_diag)
    with kernel:
        kernel.send(asked)
        while True:
            messages, at = kernel.recv(65_536), 0
            while at < len(messages):
                length, kind = struct.unpack_from("=IH", messages, at)
                if kind == done:
                    return
                assert kind == by_family, "the kernel does not list TCP sockets; is the module tcp_diag missing?"
                yield struct.unpack_from("!HH", messages, at + 20)
                at += length


def established(ports, namespace=None):
    """(client's and node's port, node) of each connection that the kernel shows established at a node's port.

    `ports` is port -> node. Without a `namespace` the nodes run in that of the test.
    """
    return {((peer, own), ports[own]) for own, peer in established_in(namespace) if own in ports}


class Watch(threading.Thread):
    """Counts the admitted clients every 100 ms. `namespace_of(node)` is for nodes with network namespaces of their own."""

    def __init__(self, crowd, ports=None, namespace_of=None):
        super().__init__(daemon=True)
        self.crowd, self.ports, self.namespace_of = crowd, ports, namespace_of
        self.counts = []
        # node -> time from which its clients are not counted.
        self.excluded = {}
        self.is_over = False

    def connections(self):
        if not self.namespace_of:
            return established(self.ports)
        return set().union(*(established({port: node}, self.namespace_of(node)) for node, (_, port) in self.crowd.addresses.items()))

    def count(self):
        """How many are admitted now, by node."""
        had_results = self.crowd.admitted()
        pairs = had_results & self.connections()
        by_node = dict.fromkeys(self.crowd.addresses, 0)
        for _, node in pairs:
            by_node[node] += 1
        return by_node

    def older(self, node, before):
        """How many are admitted at the node since before then."""
        pairs = self.crowd.admitted(before) & self.connections()
        return sum(1 for _, of in pairs if of == node)

    def now(self):
        # A node is left out if it is excluded at any moment of the count, however long that takes.
        before = dict(self.excluded)
        by_node = self.count()
        ended = time.monotonic()
        excluded = {node for node, since in [*before.items(), *dict(self.excluded).items()] if since <= ended}
        return sum(count for node, count in by_node.items() if node not in excluded)

    def run(self):
        while not self.is_over:
            began = time.monotonic()
            self.counts.append((began, self.now()))
            time.sleep(max(0.0, began + 0.1 - time.monotonic()))

    def highest(self, since=0.0):
        """The highest count since then."""
        return max((count for at, count in list(self.counts) if at >= since), default=0)

    def stop(self):
        self.is_over = True
        self.join(TIMEOUT)
