"""Clients that keep one legacy session while nodes come and go: a strict one, and the official SDKs as processes.

All have `call`, which returns the text of a result or raises `Failed`, and `updates`, which counts resources/updated by URI.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import socket
import subprocess
import threading
import time
import urllib.parse

from node import TIMEOUT
from raw_clients import CAPABILITIES, LEGACY

BROKEN = (OSError, http.client.HTTPException)
NUMBERS = itertools.count(1)


class Failed(AssertionError):
    """A call has no result."""


def new_mark():
    """An argument that no other call has."""
    return f"m{next(NUMBERS)}"


class Reply:
    """One HTTP exchange on a connection of its own. The request is sent at once, and the response is read on demand."""

    def __init__(self, url, method, headers, message=None):
        parts = urllib.parse.urlsplit(url)
        self.connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=TIMEOUT)
        self.connection.request(method, f"{parts.path}?{parts.query}".rstrip("?"), message and json.dumps(message).encode(), headers)
        self.socket, self.request = self.connection.sock, message
        self.response = self.event_id = self.retry_ms = None
        self.messages = self.read()

    @property
    def status(self):
        self.response = self.response or self.connection.getresponse()
        return self.response.status

    def read(self):
        """Yields the messages of the body. Raises one of `BROKEN` if its last chunk is missing."""
        if self.status != 200:
            raise Failed(f"status {self.status}: {self.response.read()[:300]!r}")
        if not self.response.headers["Content-Type"].startswith("text/event-stream"):
            yield json.loads(self.response.read())
            return
        text, deadline = b"", time.monotonic() + TIMEOUT
        while more := self.response.read1():
            # Comments prevent the timeout of the socket.
            assert time.monotonic() < deadline, f"no event within {TIMEOUT} s"
            *events, text = (text + more).split(b"\n\n")
            for event in events:
                fields = {name: value.strip() for name, _, value in (line.partition(":") for line in event.decode().split("\n"))}
                self.event_id = fields.get("id", self.event_id)
                self.retry_ms = int(fields["retry"]) if "retry" in fields else self.retry_ms
                if fields.get("data"):
                    yield json.loads(fields["data"])
                    deadline = time.monotonic() + TIMEOUT

    def rest(self):
        with contextlib.closing(self):
            return list(self.messages)

    def close(self):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.connection.close()


class Strict:
    """Sends `initialize` once, repeats nothing, and accepts only status 200 for a request. `at` is the URL for a single message."""

    def __init__(self, url, at=None, key=None):
        self.url, self.numbers, self.updates = url, itertools.count(1), collections.Counter()
        self.headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}
        self.headers |= {"Authorization": f"Bearer {key}"} if key else {}
        self.stream, self.stream_faults, self.closed = None, [], threading.Event()
        reply = self.send("initialize", at, protocolVersion=LEGACY, capabilities=CAPABILITIES, clientInfo={"name": "strict", "version": "1"})
        result_of(reply)
        self.id = reply.response.headers["Mcp-Session-Id"]
        self.headers |= {"Mcp-Session-Id": self.id, "MCP-Protocol-Version": LEGACY}
        self.tell(at, method="notifications/initialized")

    def send(self, method, at=None, **params):
        return Reply(at or self.url, "POST", self.headers, {"jsonrpc": "2.0", "id": next(self.numbers), "method": method, "params": params})

    def ask(self, method, at=None, **params):
        reply = self.send(method, at, **params)
        result = result_of(reply)
        assert reply.response.headers.get("Mcp-Session-Id", self.id) == self.id, "the session id has changed"
        return result

    def tell(self, at=None, **message):
        with contextlib.closing(Reply(at or self.url, "POST", self.headers, {"jsonrpc": "2.0", **message})) as reply:
            assert reply.status == 202, (reply.status, message)

    def start(self, tool, at=None, **members):
        """Sends a call. Its reply has its `mark`."""
        reply = self.send("tools/call", at, name=tool, arguments={"mark": (mark := new_mark())}, **members)
        reply.mark = mark
        return reply

    def call(self, tool, at=None):
        result = self.ask("tools/call", at, name=tool, arguments={"mark": new_mark()})
        if result.get("isError"):
            raise Failed(result)
        return result["content"][0]["text"]

    def subscribe(self, uri, at=None):
        self.ask("resources/subscribe", at, uri=uri)

    def get(self, at=None, after=None):
        return Reply(at or self.url, "GET", self.headers | ({"Last-Event-ID": after} if after else {}))

    def status_of(self, method, at=None):
        """The status of a GET, a DELETE, or the POST of a ping."""
        with contextlib.closing(self.send("ping", at) if method == "POST" else Reply(at or self.url, method, self.headers)) as reply:
            return reply.status

    def listen(self):
        """Keeps a GET stream open as the SDKs do. `stream_faults` gets each end that an SDK counts as a failure."""
        self.stream = self.get()
        assert self.stream.status == 200, self.stream.status
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self):
        event_id, is_open = None, True
        while not self.closed.is_set():
            try:
                self.stream = self.stream if is_open else self.get(after=event_id)
                for message in [] if self.closed.is_set() else self.stream.messages:
                    if message.get("method") == "notifications/resources/updated":
                        self.updates[message["params"]["uri"]] += 1
            except (*BROKEN, AssertionError) as error:
                self.stream_faults.append(repr(error))
            self.stream.close()
            event_id, is_open = self.stream.event_id or event_id, False
            self.closed.wait((self.stream.retry_ms or 1000) / 1000)

    def close(self):
        self.closed.set()
        # Only the thread that reads a connection may close it.
        with contextlib.suppress(AttributeError, OSError):
            self.stream.socket.shutdown(socket.SHUT_RDWR)


def result_of(reply):
    """The result with which a reply ends."""
    last = (reply.rest() or [{}])[-1]
    if "result" not in last or last["id"] != reply.request["id"]:
        raise Failed(json.dumps(last))
    return last["result"]


class Driver:
    """A process that takes orders as lines of JSON: tests/clients/driven.py with any number of sessions, or rmcp-client with one."""

    def __init__(self, *command):
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.waiting, self.lock = {}, threading.Lock()
        self.progress, self.updates = collections.Counter(), collections.defaultdict(collections.Counter)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for message in map(json.loads, self.process.stdout):
            if "updated" in message:
                self.updates[message["session"]][message["updated"]] += 1
            elif "progress" in message:
                self.progress[message.get("session")] += 1
            elif future := self.waiting.pop(message["id"], None):
                future.set_exception(Failed(message["text"])) if message.get("is_error") else future.set_result(message.get("text"))
        while self.waiting:
            self.waiting.popitem()[1].set_exception(Failed("the process of the client has ended"))

    def order(self, **order):
        """A future of the text of the response."""
        with self.lock:
            future = self.waiting[number := next(NUMBERS)] = concurrent.futures.Future()
            self.process.stdin.write(json.dumps({"id": number, **order}) + "\n")
        return future

    def close(self):
        self.process.kill()
        self.process.wait()


class Sdk:
    """One session of a driver. That of rmcp-client has no name, and cannot subscribe."""

    def __init__(self, driver, name=None):
        self.driver, self.name, self.updates = driver, name, driver.updates[name]

    def start(self, tool):
        return self.driver.order(session=self.name, tool=tool, arguments={"mark": new_mark()})

    def call(self, tool):
        return self.start(tool).result(TIMEOUT)

    def subscribe(self, uri):
        self.driver.order(session=self.name, subscribe=uri).result(TIMEOUT)

    def has_progress(self):
        return self.driver.progress[self.name] > 0

    def close(self):
        if self.name is None:
            return self.driver.close()
        self.driver.order(session=self.name, close=True).result(TIMEOUT)
