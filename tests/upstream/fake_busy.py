"""An MCP server of both eras that serves many calls at once, so that no client waits for another here. Standard library only.

usage: fake_busy.py [--http PORT] [--marks FILE] [--legacy]
Without --http it speaks stdio, with --legacy only that era. Over HTTP, the path /legacy knows only the legacy era.
--marks: the argument `by` of a call is appended to this file when the call arrives, and again with "end " before it at its end.
"""
import argparse
import contextlib
import itertools
import json
import os
import select
import socketserver
import sys
import threading
import time

parser = argparse.ArgumentParser()
parser.add_argument("--http", type=int)
parser.add_argument("--marks", default=os.devnull)
parser.add_argument("--legacy", action="store_true")
options = parser.parse_args()
MARKS = open(options.marks, "ab", buffering=0)
MODERN = "io.modelcontextprotocol/protocolVersion"
CAPABILITIES = {"tools": {}, "resources": {"subscribe": True}, "logging": {}}
TOOLS = [{"name": name, "inputSchema": {"type": "object"}} for name in ("echo", "big", "sleep", "hang", "ask", "flood")]
FORM = {"method": "elicitation/create", "params": {"message": "who?", "requestedSchema": {"type": "object", "properties": {}}}}
FILLING = memoryview(b"x" * 16_000_000)
NUMBERS = itertools.count()
ANSWERS = {}


def parse(text):
    """Long lists of empty members are left out, because reading them would stop all threads."""
    return json.loads(text.replace(b'{"":0},', b""))


def encode(**members):
    return json.dumps({"jsonrpc": "2.0", **members}).encode()


def serve(message, peer, eras):
    """Serves one request. `peer` has `send` for the response, `tell` for messages before it, and `wait`, which is false once the caller has left."""
    method, params = message["method"], message.get("params", {})
    meta, arguments = params.get("_meta", {}), params.get("arguments", {})
    is_modern, tool = MODERN in meta, params.get("name")

    def result(size=0, **members):
        text = encode(id=message["id"], result={**({"resultType": "complete"} if is_modern else {}), **members})
        head, _, tail = text.partition(b"@@")
        peer.send([head, FILLING[:size], tail], arguments)

    def done(size=0):
        result(size, content=[{"type": "text", "text": "@@"}])

    if is_modern and "modern" not in eras:
        peer.send([encode(id=message["id"], error={"code": -32601, "message": "not in this era"})], {})
    elif method == "server/discover":
        result(supportedVersions=["2026-07-28"], capabilities=CAPABILITIES, ttlMs=0, cacheScope="private")
    elif method == "initialize":
        result(protocolVersion="2025-11-25", capabilities=CAPABILITIES, serverInfo={"name": "busy", "version": "1"})
    elif method.endswith("/list"):
        result(**{"tools/list": {"tools": TOOLS}, "resources/list": {"resources": []}}.get(method, {"resourceTemplates": []}))
    elif method == "subscriptions/listen":
        accepted = {"notifications": params["notifications"], "_meta": {"io.modelcontextprotocol/subscriptionId": message["id"]}}
        peer.tell(encode(method="notifications/subscriptions/acknowledged", params=accepted))
        peer.hang()
    elif method != "tools/call":
        result()
    elif tool == "hang":
        peer.hang()
    elif tool == "ask" and is_modern and "inputResponses" not in params:
        result(resultType="input_required", inputRequests={"who": FORM})
    elif tool == "ask" and not is_modern:
        key = f"ask-{next(NUMBERS)}"
        answered = ANSWERS[key] = threading.Event()
        peer.tell(encode(id=key, **FORM))
        while not answered.wait(0.5):
            if not peer.wait(0):
                return
        if arguments.get("then_wait"):
            peer.tell(encode(method="notifications/progress", params={"progressToken": meta["progressToken"], "progress": 1}))
            # It responds to its cancellation, so that the node knows to whom the next input request belongs.
            peer.wait(600)
            peer.cancelled.clear()
        done()
    elif tool == "flood":
        text = "y" * arguments["bytes"]
        for step in range(arguments["count"]):
            if not peer.wait(0):
                return
            peer.tell(encode(method="notifications/message", params={"level": "error", "data": text}))
            peer.tell(encode(method="notifications/progress", params={"progressToken": meta.get("progressToken"), "progress": step, "message": text}))
        done()
    elif peer.wait(arguments.get("s", 0)):
        while os.path.exists(arguments.get("while_file", "")):
            time.sleep(0.1)
        done(arguments.get("bytes", 0))


def take(message, peer, eras=("legacy", "modern")):
    """Serves a request between its two marks."""
    arguments = message.get("params", {}).get("arguments", {})
    arguments.pop("padding", None)
    by = arguments.get("by")
    MARKS.write(f"{by}\n".encode() if by else b"")
    with contextlib.suppress(OSError):
        serve(message, peer, eras)
    MARKS.write(f"end {by}\n".encode() if by else b"")


def is_request(message):
    if "method" not in message and message.get("id") in ANSWERS:
        ANSWERS.pop(message["id"]).set()
    return "method" in message and "id" in message


class Pipe:
    """One call over stdio. Large results take turns, so that a small one waits for at most one of them."""

    writing, large, running = threading.Lock(), threading.Lock(), {}

    def __init__(self, message):
        self.cancelled = self.running[message["id"]] = threading.Event()
        threading.Thread(target=self.run, args=(message,), daemon=True).start()

    def run(self, message):
        take(message, self, ["legacy"] if options.legacy else ["legacy", "modern"])
        self.running.pop(message["id"], None)

    def send(self, parts, arguments):
        with self.large if arguments.get("bytes", 0) > 1_000_000 else contextlib.nullcontext(), self.writing:
            if not self.cancelled.is_set():
                sys.stdout.buffer.writelines([*parts, b"\n"])
                sys.stdout.buffer.flush()

    def tell(self, text):
        self.send([text], {})

    def wait(self, seconds):
        return not self.cancelled.wait(seconds)

    def hang(self):
        pass


class Http(socketserver.StreamRequestHandler):
    """One connection. The argument `events` asks for an event stream, and `arrives_s` for a response that takes this time."""

    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(OSError, ValueError):
            while line := self.rfile.readline():
                verb, path, _ = line.split()
                fields = dict(field.lower().split(b":", 1) for field in iter(lambda: self.rfile.readline().strip(), b""))
                self.is_stream, self.session = False, ""
                self.respond(verb, path, parse(self.rfile.read(int(fields.get(b"content-length", 0))) or b"{}"))
                if self.is_stream:
                    self.wfile.write(b"0\r\n\r\n")

    def respond(self, verb, path, message):
        if verb == b"GET":
            self.event([b": open"])
            self.hang()
        elif is_request(message):
            if message["method"] == "initialize":
                self.session = f"Mcp-Session-Id: s{next(NUMBERS)}\r\n"
            take(message, self, ["legacy"] if path == b"/legacy" else ["legacy", "modern"])
        else:
            self.wfile.write(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")

    def write(self, parts, seconds):
        for part in parts:
            for at in range(0, len(part), 500_000):
                self.wfile.write(part[at : at + 500_000])
                if seconds:
                    time.sleep(seconds * min(500_000, len(part)) / sum(map(len, parts)))

    def event(self, parts, seconds=0):
        head = b"" if self.is_stream else b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.is_stream = True
        self.write([head + b"%x\r\n" % (sum(map(len, parts)) + 2), *parts, b"\n\n\r\n"], seconds)

    def send(self, parts, arguments):
        seconds = arguments.get("arrives_s", 0)
        if self.is_stream or arguments.get("events"):
            return self.event([b"data: ", *parts], seconds)
        head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n{self.session}Content-Length: {sum(map(len, parts))}\r\n\r\n"
        self.write([head.encode(), *parts], seconds)

    def tell(self, text):
        self.event([b"data: " + text])

    def wait(self, seconds):
        closed = select.poll()
        closed.register(self.connection, select.POLLIN)
        return not closed.poll(seconds * 1000)

    def hang(self):
        self.wait(86_400)


class Server(socketserver.ThreadingTCPServer):
    request_queue_size, daemon_threads, allow_reuse_address = 1024, True, True


if options.http:
    Server(("127.0.0.1", options.http), Http).serve_forever()
for incoming in map(parse, open(0, "rb", buffering=1 << 20)):
    if is_request(incoming):
        Pipe(incoming)
    elif incoming.get("method") == "notifications/cancelled":
        Pipe.running.get(incoming["params"]["requestId"], threading.Event()).set()
os._exit(0)
