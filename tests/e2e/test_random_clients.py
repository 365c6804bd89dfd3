"""Clients do random things over all transports and in both eras, and leave. Then the node must hold nothing for them.

`ERLMCP_RANDOM_SEED` repeats the choices of a run, though not their timing. `ERLMCP_RANDOM_S=600` makes it longer.
"""

import collections
import contextlib
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import raw_clients
from busy_node import busy_node
from node import wait_for
from raw_clients import BATCHES, WAYS

SEED = int(os.environ.get("ERLMCP_RANDOM_SEED") or random.randrange(1 << 32))
SECONDS = float(os.environ.get("ERLMCP_RANDOM_S", "10"))
SHORT_LIMITS = {
    "connections.idle_timeout_s": 2, "http.first_message_timeout_ms": 2000, "http.header_timeout_ms": 2000, "http.request_timeout_ms": 3000,
    "http.request_max_ms": 3000, "http.sse_keepalive_ms": 1000, "session.idle_s": 2, "session.elicitation_timeout_s": 2,
    "gateway.input_timeout_ms": 2000, "limits.requests_in_flight": 8,
    # Connections that wait for the next call would hide files that are never closed.
    "gateway.pool_connections": 1,
}
CHARGES = [f'erlmcp_client_memory_bytes{{budget="{name}"}}' for name in ("requests", "responses", "sessions", "listeners")]


class Visit:
    """One client from its arrival until it leaves. Each step sends something, and most do not wait for what comes of it."""

    def __init__(self, chance, client):
        self.chance, self.client, self.sent = chance, client, []

    def call(self, tool, **arguments):
        # A modern call of `own` starts a process.
        upstream = self.chance.choices(["shared", "web", "legacy", "own"], [4, 4, 4, 1])[0]
        return self.client.call(f"{upstream}__{tool}", **arguments)

    def send(self, request):
        self.client.send(request)
        self.sent.append(request)

    def size(self, most):
        return int(most ** self.chance.uniform(0.6, 1))

    def result(self, most):
        return self.call("big", bytes=self.size(most), events=self.chance.random() < 0.5, arrives_s=self.chance.choice([0, 0.3]))

    def small_call(self):
        self.client.ask(self.call("echo"))

    def large_message(self):
        self.send(self.call(self.chance.choice(["echo", "hang", "ask"]), padding="x" * self.size(4_500_000)))

    def unread_result(self):
        self.send(self.result(15_000_000))

    def answered_input_request(self):
        self.client.ask(self.call("ask"))

    def abandoned_input_request(self):
        self.client.ask(self.call("ask", padding="x" * self.size(1_000_000)), answers=False)

    def pipelined_calls(self):
        for _ in range(self.chance.randrange(20)):
            self.send(self.call("sleep", s=self.chance.choice([0, 0.2, 60])))

    def batch(self):
        """A modern client gets an error."""
        self.client.send([self.result(2_000_000) if self.chance.random() < 0.8 else self.call("hang") for _ in range(self.chance.randint(1, 8))])

    def flood(self):
        self.send(self.call("flood", count=self.chance.randrange(100), bytes=self.size(50_000)))

    def subscription(self):
        uris = [f"{self.chance.choice(['shared', 'web', 'legacy'])}+fake://{self.chance.randrange(50)}/{'x' * self.size(8_000)}" for _ in range(3)]
        if self.client.is_modern:
            return self.send(self.client.listen(uris[: self.chance.randrange(4)]))
        for uri in uris:
            self.send(self.client.request(self.chance.choice(["resources/subscribe"] * 3 + ["resources/unsubscribe"]), {"uri": uri}))

    def cancellation(self):
        self.send(self.call("hang"))
        self.client.cancel(self.chance.choice(self.sent))

    STEPS = [small_call, large_message, unread_result, answered_input_request, abandoned_input_request, pipelined_calls, batch, flood, subscription, cancellation]

    def read_slowly(self):
        self.send(self.result(15_000_000))
        for _ in range(3):
            time.sleep(0.1)
            self.client.sip(30_000)

    def stop_within_a_message(self):
        wire, pieces = self.client.pieces(self.call("echo", padding="x" * self.size(4_000_000)), 5_000)
        wire.write(b"".join(pieces[:-1]))

    def just_leave(self):
        pass

    ENDS = [read_slowly, stop_within_a_message, just_leave]


def visit_again_and_again(way, port, is_over):
    """Returns how often each step was made. A client leaves by a close or a reset, at once or a few visits later."""
    chance, made, staying = random.Random(f"{SEED} {way}"), collections.Counter(), []
    while not is_over():
        steps, address = [*chance.choices(Visit.STEPS, k=chance.randint(1, 5)), chance.choice(Visit.ENDS)], f"127.0.0.{chance.randint(2, 4)}"
        own_chance, leave, stays = random.Random(chance.random()), chance.choice(["close", "reset"]), chance.random() < 0.5
        # The node may refuse or disconnect any of these clients.
        with contextlib.suppress(OSError):
            client = raw_clients.connect(way, port, address, BATCHES, timeout=1)
            staying.insert(0 if stays else len(staying), getattr(client, leave))
            visit = Visit(own_chance, client.begin())
            for step in steps:
                step(visit)
                made[step.__name__] += 1
        if staying and (not stays or len(staying) > 3):
            staying.pop()()
    for leave in staying:
        leave()
    return made


def held(node):
    """All that the node holds for clients, by name."""
    metrics = node.metrics()
    found = {name: metrics[name] for name in [*CHARGES, "erlmcp_calls_in_flight", "erlmcp_sessions_open"]}
    found |= {name: value for name, value in metrics.items() if name.startswith("erlmcp_connections_open")}
    # The connection that asks for the metrics.
    found['erlmcp_connections_open{transport="http"}'] = max(0, found['erlmcp_connections_open{transport="http"}'] - 1)
    return found | {f"{upstream['name']}: {key}": upstream[key] for upstream in node.upstreams() for key in ("in_flight", "sessions")}


def test_every_charge_permit_and_slot_is_back_to_zero_after_random_clients(tmp_path):
    print(f"\nERLMCP_RANDOM_SEED={SEED}")
    with busy_node(tmp_path, SHORT_LIMITS, timeout_ms=3000, idle_s=2) as node:
        wait_for("the gauges are there", lambda: held(node))
        files, children = node.files(), node.children()
        end, used, is_over = time.monotonic() + SECONDS, set(), False

        def all_were_used():
            used.update(name for name, value in held(node).items() if value)
            return used >= {*CHARGES, "erlmcp_calls_in_flight", "erlmcp_sessions_open", "own: sessions", "web: in_flight"}

        with ThreadPoolExecutor(len(WAYS)) as threads:
            visitors = [threads.submit(visit_again_and_again, way, node.base, lambda: is_over) for way in WAYS]
            try:
                while time.monotonic() < end:
                    all_were_used()
                    time.sleep(0.25)
                wait_for("every budget was in use", all_were_used)
            finally:
                is_over = True
        made = sum((visitor.result() for visitor in visitors), collections.Counter())
        print(dict(made))
        assert all(made[step.__name__] for step in Visit.STEPS + Visit.ENDS)

        def is_free():
            # An upstream by URL may keep one idle connection in each era.
            more = {"children": node.children() - children, "files": node.files() - files - 4}
            if left := {name: value for name, value in (held(node) | more).items() if value > 0}:
                raise ValueError(left)
            return True

        wait_for("nothing is held", is_free, every=0.25)
        for way in WAYS:
            with contextlib.closing(raw_clients.connect(way, node.base).begin()) as client:
                for tool in ("shared__echo", "web__echo", "legacy__ask"):
                    assert "result" in (response := client.ask(client.call(tool))), response
