"""MCP servers of any revision and transport that run in the test's process, and one node in front of many of them.

A test sees each request that a server got, and scripts the responses. A program is a relay to such a server.
"""

import contextlib
import http.client
import itertools
import json
import socket
import sys
import threading
import time

import raw_clients
from node import ROOT, Node
from raw_clients import ACKNOWLEDGED, LEGACY, MODERN

RELAY = ROOT / "tests" / "upstream" / "fake_relay.py"
REVISIONS = ["2024-11-05", "2025-03-26", "2025-06-18", LEGACY, MODERN]
ERAS = ["http-legacy", "http-modern"]
CAPABILITIES = {"tools": {"listChanged": True}, "prompts": {}, "resources": {"subscribe": True}, "completions": {}}
CLIENT_CAPABILITIES = "io.modelcontextprotocol/clientCapabilities"
SUBSCRIPTION = "io.modelcontextprotocol/subscriptionId"
LISTS = {"tools/list": "tools", "prompts/list": "prompts", "resources/list": "resources", "resources/templates/list": "resourceTemplates"}


def tool(name, **members):
    return {"name": name, "inputSchema": {"type": "object"}, **members}


def text(words):
    return {"type": "text", "text": words}


class Session:
    """`write` sends bytes of JSON outside of a response, if the session has a stream for that."""

    def __init__(self, write=None):
        self.write, self.capabilities, self.subscribed = write, {}, set()


class Request:
    """One message or HTTP request that a server got, and the ways to respond to it. A program gets no verb, path and headers."""

    def __init__(self, upstream, connection, message, verb=None, path=None, headers=None, is_reused=False):
        self.upstream, self.connection, self.message, self.at = upstream, connection, message, time.monotonic()
        self.verb, self.path, self.headers, self.is_reused = verb, path, headers, is_reused
        self.id, self.method, self.params = message.get("id"), message.get("method"), message.get("params", {})
        self.meta, self.mark = self.params.get("_meta", {}), self.params.get("arguments", {}).get("mark")
        self.session = upstream.sessions.get(self.session_name())
        self.is_answered, self.is_stream, self.response_headers = False, False, {}

    def session_name(self):
        if self.upstream.transport == "http":
            return self.headers["Mcp-Session-Id"]
        return self.path.partition("s=")[2] if self.verb else self.connection

    def client_capabilities(self):
        return self.meta.get(CLIENT_CAPABILITIES) or (self.session.capabilities if self.session else {})

    def reply(self, status, body=b"", headers=None):
        """Sends a whole HTTP response."""
        fields = {"Content-Type": "application/json" if body.startswith(b"{") else "text/plain", "Content-Length": len(body)}
        self.connection.sendall(self.head(status, fields | (headers or {})) + body)

    def head(self, status, fields):
        self.is_answered = True
        lines = [f"HTTP/1.1 {status} -", *(f"{name}: {value}" for name, value in (self.response_headers | fields).items())]
        return ("\r\n".join(lines) + "\r\n\r\n").encode()

    def redirect(self, status, location):
        self.reply(status, headers={"Location": location})

    def chunk(self, data):
        """Sends a piece of an event stream. An empty one ends it."""
        head = b"" if self.is_stream else self.head(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
        self.is_stream = True
        self.connection.sendall(b"%s%x\r\n%s\r\n" % (head, len(data), data))

    def event(self, data):
        self.chunk(b"event: message\ndata: %s\n\n" % data)

    def drop(self):
        """Closes the connection."""
        self.is_answered = True
        self.connection.shutdown(socket.SHUT_RDWR)

    def send(self, **message):
        """Sends a notification or a request before the response."""
        (self.event if self.upstream.transport == "http" else self.session.write)(encode(message))

    def respond(self, data, status=200):
        """Sends bytes as the response."""
        self.is_answered = True
        if self.upstream.transport != "http":
            return self.session.write(data)
        self.reply(status, data)

    def encoded(self, result):
        is_cacheable = self.method in (*LISTS, "server/discover", "resources/read")
        modern = {"resultType": "complete"} | ({"ttlMs": 0, "cacheScope": "private"} if is_cacheable else {})
        return encode({"id": self.id, "result": result | (modern if self.upstream.revision == MODERN else {})})

    def result(self, result):
        self.respond(self.encoded(result))

    def error(self, code, message, status=200):
        self.respond(encode({"id": self.id, "error": {"code": code, "message": message}}), status)


def encode(message):
    return json.dumps({"jsonrpc": "2.0", **message}).encode()


class Upstream:
    """A server with the transport "http", "sse" or "stdio". `settings` are further lines of its section in the configuration.

    `script` sees each request first. If it does not respond, the server does: a call, a prompt and a read give the name of the server.
    """

    def __init__(self, name, revision=LEGACY, transport="http", script=None, settings="", path="/mcp", userinfo="", capabilities=None, **lists):
        self.name, self.revision, self.transport, self.script, self.settings = name, revision, transport, script, settings
        self.capabilities = capabilities or CAPABILITIES
        usual = {"tools": [tool("echo")], "prompts": [{"name": "greet"}], "resources": [{"uri": "memo://a", "name": name}]}
        self.lists = usual | {"resourceTemplates": []} | lists
        self.requests, self.sessions, self.listens, self.connections, self.numbers = [], {}, [], [], itertools.count(1)
        # The address for messages that the transport "sse" names.
        self.endpoint = "/message"
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.origin, self.url = f"http://127.0.0.1:{self.port}", f"http://{userinfo}127.0.0.1:{self.port}{path}"
        threading.Thread(target=self.accept, daemon=True).start()

    def section(self):
        program = f"command = {json.dumps(sys.executable)}\nargs = {json.dumps(['-S', str(RELAY), str(self.port)])}"
        place = {"http": f'url = "{self.url}"', "sse": f'url = "{self.url}"\ntransport = "sse"', "stdio": program}[self.transport]
        return f'[[upstream]]\nname = "{self.name}"\n{place}\n{self.settings}\n'

    def close(self):
        for each in (self.listener, *self.connections):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def got(self, method=None, **claims):
        """The requests with this method, and with these values of further attributes."""
        claims |= {"method": method} if method else {}
        return [request for request in list(self.requests) if all(getattr(request, name) == value for name, value in claims.items())]

    def on(self, method, script):
        """From now on, `script` sees the requests with this method. A dictionary is their result."""
        respond = script if callable(script) else lambda request: request.result(script)
        self.script = lambda request: request.method == method and respond(request)

    def update(self, uri):
        """Tells the subscribers of `uri`. Returns whether one of them has a stream."""
        method, is_told = "notifications/resources/updated", False
        for session in list(self.sessions.values()):
            if session.write and uri in session.subscribed:
                with contextlib.suppress(OSError):
                    session.write(encode({"method": method, "params": {"uri": uri}}))
                    is_told = True
        for listen in list(self.listens):
            if uri in listen.params["notifications"].get("resourceSubscriptions", []):
                with contextlib.suppress(OSError):
                    listen.send(method=method, params={"uri": uri, "_meta": {SUBSCRIPTION: listen.id}})
                    is_told = True
        return is_told

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection = self.listener.accept()[0]
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.connections.append(connection)
                threading.Thread(target=self.converse, args=(connection,), daemon=True).start()

    def converse(self, connection):
        read = self.lines if self.transport == "stdio" else self.http_requests
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as source:
            for request in read(connection, source):
                self.requests.append(request)
                if self.script:
                    self.script(request)
                if not request.is_answered:
                    self.serve_http(request) if request.verb else self.serve(request)

    def lines(self, connection, source):
        self.sessions[connection] = Session(lambda data: connection.sendall(data + b"\n"))
        for line in source:
            yield Request(self, connection, json.loads(line))

    def http_requests(self, connection, source):
        for count, line in enumerate(source):
            verb, path, _ = line.decode().split()
            headers = http.client.parse_headers(source)
            body = source.read(int(headers["Content-Length"] or 0))
            yield Request(self, connection, json.loads(body or "{}"), verb, path, headers, count > 0)

    def open_session(self, request):
        name = f"s{next(self.numbers)}"
        request.session = self.sessions[name] = Session()
        return name

    def serve_http(self, request):
        if self.transport == "sse":
            return self.serve_sse(request)
        if self.revision == MODERN:
            if request.verb != "POST":
                return request.reply(405)
        elif request.method == "initialize":
            request.response_headers["Mcp-Session-Id"] = self.open_session(request)
        elif not request.session:
            return request.reply(404) if request.session_name() else request.error(-32000, "initialize comes first", 400)
        if request.verb == "GET":
            request.chunk(b": open\n\n")
            request.session.write = request.event
        elif request.verb == "DELETE":
            self.sessions.pop(request.session_name(), None)
            request.reply(200)
        elif request.method and request.id is not None:
            self.serve(request)
        else:
            request.reply(202)

    def serve_sse(self, request):
        if request.verb == "GET":
            name = self.open_session(request)
            request.session.write = request.event
            return request.chunk(f"event: endpoint\ndata: {self.endpoint}?s={name}\n\n".encode())
        request.reply(202 if request.session else 404)
        if request.session:
            self.serve(request)

    def serve(self, request):
        method, params, is_modern = request.method, request.params, self.revision == MODERN
        if not method or request.id is None:
            return
        if method == "subscriptions/listen" and is_modern:
            request.send(method=ACKNOWLEDGED, params={"notifications": params["notifications"], "_meta": {SUBSCRIPTION: request.id}})
            return self.listens.append(request)
        if method == "initialize" and not is_modern:
            request.session.capabilities = params["capabilities"]
        if method == "resources/subscribe":
            request.session.subscribed.add(params["uri"])
        results = {
            **{name: {member: self.lists[member]} for name, member in LISTS.items()},
            "tools/call": {"content": [text(self.name)]},
            "prompts/get": {"messages": [{"role": "user", "content": text(self.name)}]},
            "resources/read": {"contents": [{"uri": params.get("uri"), "text": f"{self.name} has {params.get('uri')}"}]},
            "completion/complete": {"completion": {"values": [self.name]}},
        }
        if is_modern:
            results["server/discover"] = {"supportedVersions": [MODERN], "capabilities": self.capabilities}
        else:
            results |= dict.fromkeys(["ping", "resources/subscribe", "resources/unsubscribe"], {})
            about = {"name": self.name, "version": "1"}
            results["initialize"] = {"protocolVersion": self.revision, "capabilities": self.capabilities, "serverInfo": about}
        request.result(results[method]) if method in results else request.error(-32601, "no such method")


class Caller:
    """A client of the node with an open session, if its era has one. `raw` is its client of raw_clients.py."""

    def __init__(self, raw, capabilities):
        self.raw, self.capabilities = raw, capabilities or raw_clients.CAPABILITIES
        if not raw.is_modern:
            assert raw.ask(raw.initialize(capabilities=self.capabilities))["result"]["protocolVersion"] == raw.version
            raw.tell({"method": "notifications/initialized"})

    def response(self, method, **params):
        request = self.raw.request(method, params)
        if self.raw.is_modern:
            request["params"]["_meta"][CLIENT_CAPABILITIES] = self.capabilities
        return self.raw.ask(request)

    def result(self, method, **params):
        response = self.response(method, **params)
        assert "result" in response and not response["result"].get("isError"), response
        return response["result"]

    def call(self, upstream, tool="echo", **arguments):
        return self.result("tools/call", name=f"{upstream}__{tool}", arguments=arguments)

    def is_served(self, upstream, **arguments):
        """Whether a call gives the usual result of the upstream."""
        response = self.response("tools/call", name=f"{upstream}__echo", arguments=arguments)
        return response.get("result", {}).get("content") == [text(upstream)]

    def read(self, uri):
        return self.result("resources/read", uri=uri)["contents"][0]

    def listed(self, method):
        page = self.result(method)
        entries = page[LISTS[method]]
        while "nextCursor" in page:
            page = self.result(method, cursor=page["nextCursor"])
            entries += page[LISTS[method]]
        return entries

    def tools(self, upstream):
        """The tools of one upstream, by their own names."""
        return {each["name"].removeprefix(f"{upstream}__"): each for each in self.listed("tools/list") if each["name"].startswith(f"{upstream}__")}

    def address(self, name):
        """The URI of the listed resource with this name."""
        (uri,) = (each["uri"] for each in self.listed("resources/list") if each["name"] == name)
        return uri


class Gateway:
    """A running node and its upstreams, by name."""

    def __init__(self, node, upstreams):
        self.node, self.upstreams, self.clients = node, {upstream.name: upstream for upstream in upstreams}, []

    def __getitem__(self, name):
        return self.upstreams[name]

    def client(self, way="http-legacy", revision=LEGACY, headers=None, capabilities=None):
        self.clients.append(raw_clients.connect(way, self.node.base, legacy=revision, headers=headers))
        return Caller(self.clients[-1], capabilities)

    def report(self, name):
        """What `upstream list` says about one upstream: its row and its warnings."""
        lines = self.node.run("upstream", "list").stdout.splitlines()
        return "\n".join(line for line in lines if line.startswith((f"{name} ", f"warning: upstream {name}:")))


@contextlib.contextmanager
def gateway_of(directory, upstreams, **environment):
    """Starts a node without a collector in front of `upstreams`, and stops them all at the end."""
    config = directory / "cluster.toml"
    config.write_text("".join(upstream.section() for upstream in upstreams))
    gateway = Gateway(Node(directory, config=config, extra_environment={"ERLMCP_TELEMETRY_OTLP_ENDPOINT": "", **environment}), upstreams)
    try:
        gateway.node.init()
        gateway.node.start().wait_ready()
        yield gateway
    finally:
        if gateway.node.process:
            gateway.node.process.kill()
            gateway.node.process.wait()
        for each in (*gateway.clients, *upstreams):
            each.close()


def refusal_of(directory, sections):
    """What `config check` says against a configuration; empty if it accepts it."""
    config = directory / "cluster.toml"
    config.write_text(sections)
    done = Node(directory, config=config).run("config", "check")
    assert "unknown key" not in done.stderr, done.stderr
    return (done.stdout + done.stderr).replace(str(config), "") if done.returncode else ""
