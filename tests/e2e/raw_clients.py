"""One small client on raw sockets for each transport, all with the same methods. They read and write only when they are told to.

A way is a transport and an era, such as "tcp-modern".
"""

import contextlib
import itertools
import json
import re
import select
import socket
import struct

from node import MODERN_META, TIMEOUT

MODERN, LEGACY, BATCHES = "2026-07-28", "2025-11-25", "2025-03-26"
CAPABILITIES = {"elicitation": {}}
META = {**MODERN_META, "io.modelcontextprotocol/clientCapabilities": CAPABILITIES, "io.modelcontextprotocol/logLevel": "info"}
ANSWER = {"action": "accept", "content": {}}
ACKNOWLEDGED = "notifications/subscriptions/acknowledged"
TCP_OFFSET = 1021
IP_BIND_ADDRESS_NO_PORT = 24


class Ended(ConnectionError):
    """The node has ended or refused something. The argument is a status, a close code, an error code, or "closed"."""


def encode(message):
    return message if isinstance(message, bytes) else json.dumps(message, separators=(",", ":")).encode()


def cut(data, size):
    return [data[at : at + size] for at in range(0, len(data), size)] if size else [data]


def head(verb, path, fields):
    lines = [f"{verb} {path} HTTP/1.1", "Host: localhost", *(f"{name}: {value}" for name, value in fields.items())]
    return ("\r\n".join(lines) + "\r\n\r\n").encode()


def post(path, message, fields, size=None):
    """The pieces of a POST."""
    data = encode(message)
    first, *rest = cut(data, size)
    usual = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream", "Content-Length": len(data)}
    return [head("POST", path, usual | fields) + first, *rest]


class Wire:
    """One connection, with what has been read of it."""

    def __init__(self, port, address, timeout):
        self.socket, self.buffer = socket.socket(), bytearray()
        self.socket.settimeout(timeout)
        self.socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        self.socket.bind((address, 0))
        self.socket.connect(("127.0.0.1", port))
        self.write, self.close = self.socket.sendall, self.socket.close

    def reset(self):
        """Closes the connection so that the node cannot take it for a closed sending side."""
        with contextlib.suppress(OSError):
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def is_readable(self):
        waiting = select.poll()
        waiting.register(self.socket, select.POLLIN)
        return bool(self.buffer or waiting.poll(0))

    def fill(self):
        more = self.socket.recv(1 << 18)
        if not more:
            raise Ended("closed")
        self.buffer += more

    def read(self, size):
        while len(self.buffer) < size:
            self.fill()
        data = bytes(self.buffer[:size])
        del self.buffer[:size]
        return data

    def line(self):
        searched = 0
        while (end := self.buffer.find(b"\n", searched)) < 0:
            searched = len(self.buffer)
            self.fill()
        return self.read(end + 1).strip()

    def response(self):
        """(status, headers) of an HTTP response."""
        status = int(self.line().split()[1])
        return status, {name.lower(): value for name, value in (line.decode().split(": ", 1) for line in iter(self.line, b""))}

    def body(self, fields):
        """Yields the body of a response, or the data of each of its events."""
        if "content-length" in fields:
            yield self.read(int(fields["content-length"]))
            return
        text = bytearray()
        while size := int(self.line(), 16):
            text += self.read(size + 2)[:-2]
            if b"\n" in text[-size:]:
                *lines, text = text.split(b"\n")
                yield from (bytes(line[5:].strip()) for line in lines if line.startswith(b"data:") and line[5:].strip())
        self.line()
        if text:
            yield bytes(text)


class Client:
    """What all transports share. Each has `pieces`, which frames a message, and `receive`, which waits for the next one."""

    def __init__(self, port, version, address, timeout, key=None, endpoint=None, headers=None):
        self.key, self.endpoint, self.root = key, endpoint, f"/mcp/{endpoint}" if endpoint else "/mcp"
        self.headers = ({"Authorization": f"Bearer {key}"} if key else {}) | (headers or {})
        self.port, self.version, self.address, self.timeout = port, version, address, timeout
        self.is_modern, self.ids, self.wires = version == MODERN, itertools.count(1), []
        self.open()

    def connect(self, offset=0):
        self.wires.append(Wire(self.port + offset, self.address, self.timeout))
        return self.wires[-1]

    def request(self, method, params):
        """Makes a request of the client's era."""
        number = next(self.ids)
        meta = (META if self.is_modern else {}) | ({"progressToken": number} if params.get("name", "").endswith("flood") else {})
        return {"jsonrpc": "2.0", "id": number, "method": method, "params": params | ({"_meta": meta} if meta else {})}

    def call(self, tool, **arguments):
        return self.request("tools/call", {"name": tool, "arguments": arguments})

    def listen(self, uris):
        return self.request("subscriptions/listen", {"notifications": {"toolsListChanged": True, "resourceSubscriptions": uris}})

    def initialize(self, info=None, capabilities=None):
        about = {"name": "raw", "version": "1", **(info or {})}
        return self.request("initialize", {"protocolVersion": self.version, "capabilities": capabilities or CAPABILITIES, "clientInfo": about})

    def begin(self):
        """Opens the session, if the era has one."""
        if not self.is_modern:
            response = self.ask(self.initialize())
            if "error" in response:
                raise Ended(response["error"]["code"])
            self.tell({"method": "notifications/initialized"})
        return self

    def send(self, message):
        """Sends a message and does not wait for its response."""
        wire, pieces = self.pieces(message)
        wire.write(b"".join(pieces))
        self.sent()

    def sent(self):
        """The last piece of a message is written."""

    def tell(self, message):
        """Sends a notification or a response."""
        self.send({"jsonrpc": "2.0", **message})

    def cancel(self, request):
        self.tell({"method": "notifications/cancelled", "params": {"requestId": request["id"]}})

    def response(self, request, answers=True):
        """Reads up to the response, or the acknowledgement of a listen stream. An input request is answered, or else returned."""
        number = request["id"] if isinstance(request, dict) else None
        while True:
            message = self.receive()
            if isinstance(message, list):
                if number is None:
                    return message
            elif "method" not in message:
                if message.get("id") in (number, None):
                    return message
            elif message["method"] == ACKNOWLEDGED:
                if message["params"]["_meta"]["io.modelcontextprotocol/subscriptionId"] == number:
                    return message
            elif "id" in message:
                if not answers:
                    return message
                self.tell({"id": message["id"], "result": ANSWER})

    def ask(self, request, answers=True):
        """Sends a request and returns its response. With `answers` it responds to input requests, in the manner of its era."""
        self.send(request)
        response = self.response(request, answers)
        result = response.get("result", {}) if isinstance(response, dict) else {}
        if not answers or result.get("resultType") != "input_required":
            return response
        state = {"requestState": result["requestState"]} if "requestState" in result else {}
        again = {**request["params"], **state, "inputResponses": dict.fromkeys(result["inputRequests"], ANSWER)}
        return self.ask(self.request(request["method"], again))

    def has_output(self):
        return self.output.is_readable()

    def sip(self, size):
        """Reads up to `size` bytes of each connection with output, and returns the codes of refusals in them. It spoils `receive`."""
        codes = set()
        for wire in self.outputs():
            with contextlib.suppress(OSError, ValueError):
                left = size
                wire.buffer.clear()
                while left > 0 and wire.is_readable():
                    data = wire.socket.recv(min(left, 1 << 18))
                    codes.update(map(int, re.findall(rb'"code":((?:429|503)\d\d)', data)))
                    left -= len(data) or left
        return codes

    def outputs(self):
        return [self.output]

    def close(self):
        for wire in self.wires:
            wire.close()

    def reset(self):
        for wire in self.wires:
            wire.reset()


class Tcp(Client):
    def open(self):
        self.output = self.connect(TCP_OFFSET)
        self.first = {"erlmcp/authorization": f"Bearer {self.key}"} if self.key else {}
        self.first |= {"erlmcp/endpoint": self.endpoint} if self.endpoint else {}

    def pieces(self, message, size=None):
        """(the connection, what to write to it): the message in pieces of `size` bytes."""
        if first := self.first:
            self.first, params = {}, message.get("params", {})
            message = message | {"params": params | {"_meta": params.get("_meta", {}) | first}}
        return self.output, cut(encode(message) + b"\n", size)

    def receive(self):
        return json.loads(self.output.line())


class WebSocket(Client):
    """Its mask is zero. A pong follows each fragment but the last."""

    def open(self):
        self.output = self.connect()
        fields = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": 13, "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}
        self.output.write(head("GET", f"{self.root}/ws", fields | self.headers))
        if (status := self.output.response()[0]) != 101:
            raise Ended(status)

    @staticmethod
    def frame(first, data):
        size = len(data)
        length = bytes([0x80 | size]) if size < 126 else b"\xfe" + size.to_bytes(2, "big") if size < 65_536 else b"\xff" + size.to_bytes(8, "big")
        return bytes([first]) + length + bytes(4) + data

    def pieces(self, message, size=None):
        *parts, last = cut(encode(message), size)
        fragments = [self.frame(0 if at else 1, part) + self.frame(0x8A, b"") for at, part in enumerate(parts)]
        return self.output, [*fragments, self.frame(0x80 if parts else 0x81, last)]

    def receive(self):
        parts = []
        while True:
            first, size = self.output.read(2)
            data = self.output.read(size if size < 126 else int.from_bytes(self.output.read(2 if size == 126 else 8), "big"))
            if first == 0x88:
                raise Ended(int.from_bytes(data[:2], "big"))
            if first == 0x89:
                self.output.write(self.frame(0x8A, data))
            elif first != 0x8A:
                parts.append(data)
                if first & 0x80:
                    return json.loads(b"".join(parts))


class Posting(Client):
    """A client that sends by POST."""

    idle = None

    def free_wire(self):
        """The connection of the last POST if that has ended and the node has kept it, or else a new one."""
        wire, self.idle = self.idle, None
        return wire if wire and not wire.is_readable() else self.connect()

    def accepted(self, wire):
        status, fields = wire.response()
        list(wire.body(fields))
        if status != 202:
            raise Ended(status)
        self.idle = None if fields.get("connection") == "close" else wire


class Sse(Posting):
    def open(self):
        self.output = self.connect()
        self.output.write(head("GET", f"{self.root}/sse", {"Accept": "text/event-stream", **self.headers}))
        status, fields = self.output.response()
        if status != 200:
            raise Ended(status)
        self.events = self.output.body(fields)
        self.path = next(self.events).decode()

    def pieces(self, message, size=None):
        self.posting = self.free_wire()
        return self.posting, post(self.path, message, self.headers, size)

    def sent(self):
        self.accepted(self.posting)

    def receive(self):
        for data in self.events:
            return json.loads(data)
        raise Ended("closed")


class Http(Posting):
    """Streamable HTTP. Each request in flight has a connection, and `receive` reads that of the last one."""

    def open(self):
        self.session, self.flying = {}, {}

    def fields(self, message):
        fields = {"MCP-Protocol-Version": self.version, **self.session, **self.headers}
        if self.is_modern and isinstance(message, dict):
            name = next(filter(None, map(message.get("params", {}).get, ("name", "uri", "taskId"))), None)
            fields |= {"Mcp-Method": message["method"]} | ({"Mcp-Name": name} if name else {})
        return fields

    def pieces(self, message, size=None):
        number = message["id"] if isinstance(message, dict) else next(self.ids)
        self.output = self.flying[number] = self.free_wire()
        self.incoming = self.messages(number, self.output)
        return self.output, post(self.root, message, self.fields(message), size)

    def messages(self, number, wire):
        status, fields = wire.response()
        if "mcp-session-id" in fields:
            self.session = {"Mcp-Session-Id": fields["mcp-session-id"]}
        if status in (408, 413, 431):
            raise Ended(status)
        body = wire.body(fields)
        for message in map(json.loads, body):
            if "method" not in message:
                list(body)
                self.idle = None if fields.get("connection") == "close" else wire
                del self.flying[number]
            yield message

    def receive(self):
        for message in self.incoming:
            return message
        raise Ended("closed")

    def tell(self, message):
        wire = self.free_wire()
        wire.write(post(self.root, {"jsonrpc": "2.0", **message}, self.fields(message))[0])
        self.accepted(wire)

    def cancel(self, request):
        if not self.is_modern:
            super().cancel(request)
        if wire := self.flying.pop(request["id"], None):
            wire.close()
            self.wires.remove(wire)

    def outputs(self):
        return list(self.flying.values())


TRANSPORTS = {"http": Http, "tcp": Tcp, "websocket": WebSocket, "sse": Sse}
WAYS = [f"{transport}-{era}" for era in ("legacy", "modern") for transport in TRANSPORTS]
LEGACY_WAYS, MODERN_WAYS = WAYS[:4], WAYS[4:]


def connect(way, port, address="127.0.0.1", legacy=LEGACY, timeout=TIMEOUT, key=None, endpoint=None, headers=None):
    """A client without a session yet; see `begin`."""
    transport, era = way.split("-")
    return TRANSPORTS[transport](port, MODERN if era == "modern" else legacy, address, timeout, key, endpoint, headers)
