"""A legacy MCP server at a URL that runs in the test's process, so that the test sees its sessions and each call that it has run.

Each tool takes the argument `mark` and returns the id of its session. `echo` returns at once. `log` first logs at the levels debug and
error. `ask` first requests input. `hold` waits for `release` or for its cancellation, and first reports progress if that is wanted.
"""

import collections
import contextlib
import http.server
import itertools
import json
import socket
import threading

from node import RUN_TIMEOUT

TOOLS = ["echo", "log", "ask", "hold"]
CAPABILITIES = {"tools": {}, "resources": {"subscribe": True}, "logging": {}}


class Session:
    def __init__(self):
        self.subscribed, self.streams, self.marks = set(), [], {}
        self.level = self.level_at_call = None


class Upstream(http.server.ThreadingHTTPServer):
    """`runs` counts the calls of each mark, `cancelled` has marks, and `deleted` the ids of sessions."""

    request_queue_size = 1024

    def __init__(self, address="127.0.0.1"):
        super().__init__((address, 0), Exchange, bind_and_activate=False)
        # Not server_bind, which looks up the name of the address.
        self.socket.bind((address, 0))
        self.server_activate()
        self.url = f"http://{address}:{self.socket.getsockname()[1]}/mcp"
        self.sessions, self.numbers, self.ends = {}, itertools.count(1), {}
        self.marks, self.cancelled, self.deleted = [], set(), set()
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def server_close(self):
        self.shutdown()
        for mark in list(self.ends):
            self.release(mark)
        super().server_close()

    def runs(self):
        return collections.Counter(list(self.marks))

    def end_of(self, mark):
        return self.ends.setdefault(mark, threading.Event())

    def release(self, mark):
        self.end_of(mark).set()

    def update(self, uri):
        """Tells each subscriber, on the newest of its streams."""
        for session in list(self.sessions.values()):
            for stream in session.streams[-1:] if uri in session.subscribed else []:
                with contextlib.suppress(OSError, ValueError):
                    stream.event(method="notifications/resources/updated", params={"uri": uri})

    def forget(self, name):
        """Loses a session, as a restart does."""
        for stream in list(self.sessions.pop(name).streams):
            with contextlib.suppress(OSError):
                stream.connection.shutdown(socket.SHUT_RDWR)


class Exchange(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass

    def session(self):
        self.name, self.is_stream = self.headers["Mcp-Session-Id"], False
        return self.server.sessions.get(self.name)

    def do_GET(self):
        if not (session := self.session()):
            return self.respond(404)
        self.chunk(": open\n\n")
        session.streams.append(self)
        try:
            self.rfile.read()
        finally:
            session.streams.remove(self)

    def do_DELETE(self):
        session = self.session()
        self.server.deleted.add(self.name)
        if session:
            self.server.forget(self.name)
        self.respond(200 if session else 404)

    def do_POST(self):
        session, message = self.session(), json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        method, params = message.get("method"), message.get("params", {})
        if method == "initialize":
            name = f"s{next(self.server.numbers)}"
            self.server.sessions[name] = Session()
            result = {"protocolVersion": "2025-11-25", "capabilities": CAPABILITIES, "serverInfo": {"name": "web", "version": "1"}}
            return self.respond(200, f"Mcp-Session-Id: {name}\r\n", id=message["id"], result=result)
        if not session:
            return self.respond(404) if self.name else self.respond(400, id=message.get("id"), error={"code": -32000, "message": "no session"})
        if method and "id" in message:
            return self.respond(200, id=message["id"], result=self.serve(session, message["id"], method, params))
        if not method:
            self.server.release(message["id"])
        elif method == "notifications/cancelled" and (mark := session.marks.get(params["requestId"])):
            self.server.cancelled.add(mark)
            self.server.release(mark)
        self.respond(202)

    def serve(self, session, number, method, params):
        if method == "tools/call":
            self.call(session, number, params)
            return {"content": [{"type": "text", "text": self.name}]}
        if method == "logging/setLevel":
            session.level = params["level"]
        if method == "resources/subscribe":
            session.subscribed.add(params["uri"])
        if method == "resources/unsubscribe":
            session.subscribed.discard(params["uri"])
        lists = {
            "tools/list": {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in TOOLS]},
            "resources/list": {"resources": []},
            "resources/templates/list": {"resourceTemplates": [{"uriTemplate": "memo://{name}", "name": "memo"}]},
        }
        return lists.get(method, {})

    def call(self, session, number, params):
        tool, mark, token = params["name"], params["arguments"]["mark"], params.get("_meta", {}).get("progressToken")
        session.marks[number], session.level_at_call = mark, session.level
        self.server.marks.append(mark)
        if tool == "log":
            for level in ("debug", "error"):
                self.event(method="notifications/message", params={"level": level, "data": mark})
        if tool == "ask":
            self.event(id=mark, method="elicitation/create", params={"message": mark, "requestedSchema": {"type": "object", "properties": {}}})
        if tool == "hold" and token is not None:
            self.event(method="notifications/progress", params={"progressToken": token, "progress": 1})
        if tool in ("ask", "hold"):
            self.server.end_of(mark).wait(RUN_TIMEOUT)

    def chunk(self, text):
        head = "" if self.is_stream else "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.is_stream = True
        self.wfile.write(f"{head}{len(text):x}\r\n{text}\r\n".encode())

    def event(self, **message):
        self.chunk(f"data: {json.dumps({'jsonrpc': '2.0', **message})}\n\n")

    def respond(self, status, headers="", **message):
        if self.is_stream:
            self.event(**message)
            return self.chunk("")
        body = json.dumps({"jsonrpc": "2.0", **message}) if message else ""
        self.wfile.write(f"HTTP/1.1 {status} -\r\nContent-Type: application/json\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode())
