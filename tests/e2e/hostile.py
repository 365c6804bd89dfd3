"""A hostile client: attacks a node from 127.0.0.2 in one of many manners, over several transports and eras in turn.

    hostile.py ATTACK PORT MARKS RATE TURNS WAY...    MARKS: the file of fake_busy.py; RATE: turns per second at most

After its turns it prints what came of them as one line of JSON. It keeps what it holds until its standard input ends.
It is a single process, so it uses at most one CPU.
"""

import collections
import contextlib
import dataclasses
import itertools
import json
import subprocess
import sys
import threading
import time

import raw_clients
from node import TIMEOUT
from raw_clients import BATCHES, LEGACY, LEGACY_WAYS, MODERN_WAYS, WAYS, Ended, Wire, head, post

ADDRESS = "127.0.0.2"
HTTP = ["http-modern"]
# Seconds for which the attacker waits for work to arrive, before it goes on anyway.
PATIENCE = 10
LARGE = "x" * 4_000_000


@dataclasses.dataclass
class Attack:
    """`turn` is called `turns` times, with the ways in turn. The outcome `proof` shows that the node has got what was meant."""

    turn: object
    turns: int
    rate: int
    proof: object
    ways: list


ATTACKS = {}


def attack(turns, rate, proof, ways=WAYS):
    def register(turn):
        ATTACKS[turn.__name__] = Attack(turn, turns, rate, proof, ways)
        return turn

    return register


def outcome_of(response):
    if isinstance(response, list):
        return "batch"
    if "error" in response:
        # Over TCP this error stands for status 408.
        is_evicted = response["error"]["code"] == -32600 and "bodies_bytes_max" in response["error"]["message"]
        return 408 if is_evicted else response["error"]["code"]
    if response.get("method") == "elicitation/create" or response.get("result", {}).get("resultType") == "input_required":
        return "asked"
    return "result"


class Marks:
    """Counts the lines that the upstreams have written since the attack began."""

    def __init__(self, path):
        self.file, self.counts = open(path), collections.Counter()
        self.file.read()

    def __getitem__(self, mark):
        self.counts.update(self.file.read().splitlines())
        return self.counts[mark]


class Way:
    """The attacker on one transport and in one era: its clients, and a count of outcomes."""

    def __init__(self, attack, name, port, marks):
        self.name, self.port, self.marks, self.mark = name, port, marks, f"{attack} {name}"
        self.turn, self.outcomes, self.refusals = 0, collections.Counter(), set()
        self.kept, self.current, self.readers = [], {}, {}

    def new(self, begins=True, legacy=LEGACY):
        """A new client, which is kept until the end."""
        self.kept.append(raw_clients.connect(self.name, self.port, ADDRESS, legacy))
        return self.kept[-1].begin() if begins else self.kept[-1]

    def client(self, slot=0, reads=0, **words):
        """The same client for a slot, until something fails. With `reads` it reads so many bytes a second, and forgets them."""
        if slot not in self.current:
            self.current[slot] = self.new(**words)
        if reads:
            self.readers[self.current[slot]] = reads
        self.slot = slot
        return self.current[slot]

    def wire(self):
        self.kept.append(Wire(self.port, ADDRESS, TIMEOUT))
        return self.kept[-1]

    def take_turn(self, turn):
        self.slot = None
        try:
            turn(self)
        except OSError as error:
            self.outcomes[error.args[0] if isinstance(error, Ended) else "stalled" if isinstance(error, TimeoutError) else "closed"] += 1
            self.current.pop(self.slot, None)
        self.turn += 1

    def ask(self, client, request):
        """Waits for the response, and answers no input request."""
        self.outcomes[outcome_of(client.ask(request, answers=False))] += 1

    def call(self, client, tool, **arguments):
        """A call that its upstream notes."""
        return client.call(tool, by=self.mark, **arguments)

    def deliver(self, client, request):
        """Sends a call, and waits until its upstream has it or the node refuses it."""
        before, end = self.marks[self.mark], time.monotonic() + PATIENCE
        client.send(request)
        while self.marks[self.mark] == before and time.monotonic() < end:
            if client.has_output():
                self.outcomes[outcome_of(client.receive())] += 1
                return
            time.sleep(0.002)

    def unfinished(self, size, piece):
        """(a connection, the pieces of a message without the last). The first turn proves that the whole of it is served."""
        # Every fourth legacy client has a session.
        client = self.new(begins=self.turn % 4 == 0)
        request = client.request("tools/list", {"padding": LARGE[:size]})
        wire, pieces = client.pieces(request, piece)
        if self.turn > 0:
            return wire, pieces[:-1]
        wire.write(b"".join(pieces))
        client.sent()
        self.outcomes[outcome_of(client.response(request))] += 1
        return wire, []

    def uris(self, count, size=0, upstream="shared"):
        return [f"{upstream}+fake://{self.name}/{self.turn}/{number}/{LARGE[:size]}" for number in range(count)]


@attack(600, 300, "result")
def harmless(way):
    """Calls of the kind that any client makes."""
    client = way.client()
    way.ask(client, client.call("echo", text="x"))


# Sessions, processes and connections.

@attack(60, 30, -32602, LEGACY_WAYS)
def big_initialize(way):
    client = way.client(begins=False)
    way.ask(client, client.initialize({"padding": LARGE[:900_000]}))


@attack(600, 300, "result", LEGACY_WAYS)
def full_initialize(way):
    """What is still allowed, in as many sessions as there may be."""
    client = way.new(begins=False)
    way.ask(client, client.initialize({"padding": LARGE[:4_000]}, {"experimental": {"x": {"y": LARGE[:16_000]}}}))


@attack(2_400, 1_000, "result", LEGACY_WAYS)
def sessions(way):
    """Sessions until one is refused, and on."""
    client = way.new(begins=False)
    way.ask(client, client.initialize())


@attack(600, 300, "result", LEGACY_WAYS)
def big_subscribe(way):
    client = way.client()
    way.ask(client, client.request("resources/subscribe", {"uri": way.uris(1, 900_000 if way.turn % 50 == 49 else 8_000, "web")[0]}))


@attack(4_000, 2_000, "result")
def notifications(way):
    """Notifications that the session's upstreams would be told."""
    client = way.client()
    for tool in ("web__echo", "own__echo") if way.turn == 0 else ():
        way.ask(client, client.call(tool))
    client.tell({"method": "notifications/anything", "params": {"x": "y" * 200}} if way.turn % 2 else {"method": "notifications/roots/list_changed"})


@attack(200, 100, 200, ["http-legacy"])
def get_streams(way):
    client = way.new()
    way.ask(client, client.call("web__echo"))
    stream = way.wire()
    stream.write(head("GET", "/mcp", {"Accept": "text/event-stream", **client.fields({})}))
    way.outcomes[stream.response()[0]] += 1


@attack(64, 30, "upstream")
def children(way):
    """A child for each session or modern call; nobody waits for the child."""
    client = way.new()
    client.send(way.call(client, "own__echo"))


@attack(600, 300, 200, HTTP)
def idle_after_livez(way):
    wire = way.wire()
    wire.write(head("GET", "/livez", {}))
    way.outcomes[wire.response()[0]] += 1


# Messages that are too long, or never end.

@attack(64, 30, "too long")
def long_bodies(way):
    """5 MB each, by a client that writes and reads at once: it has to see the refusal."""
    client = way.new()
    wire, pieces = client.pieces(client.call("echo", text="x" * 5_000_000), 1 << 18)
    with contextlib.suppress(OSError):
        for piece in itertools.takewhile(lambda _: not (wire.is_readable() or client.has_output()), pieces):
            wire.write(piece)
    try:
        client.sent()
        outcome = outcome_of(client.receive())
    except Ended as error:
        outcome = error.args[0]
    way.outcomes["too long" if outcome in (413, 1009, -32600) else outcome] += 1
    client.close()


@attack(600, 300, "read", HTTP)
def admin_body(way):
    way.wire().write(head("POST", "/cluster/drain", {"Content-Type": "application/json", "Content-Length": 1000}))


@attack(800, 300, "read", HTTP)
def slow_head(way):
    """Heads of which a byte comes now and then."""
    if way.turn < 400:
        way.wire().write(b"POST /mcp HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
    else:
        way.kept[way.turn % len(way.kept)].write(b"x")


@attack(4_000, 2_000, "read", HTTP)
def long_heads(way):
    """60 KB of a head that never ends."""
    way.wire().write(b"POST /mcp HTTP/1.1\r\nHost: localhost\r\nX-Long: " + b"x" * 60_000)


@attack(800, 300, "read")
def slow_body(way):
    """Messages of which a byte comes now and then."""
    if way.turn % 50 not in way.current:
        way.current[way.turn % 50] = way.unfinished(100, 1)
    wire, pieces = way.current[way.turn % 50]
    wire.write(pieces.pop(0) if pieces else b"")


@attack(400, 200, "read")
def short_bodies(way):
    """1 MB at once, without the end."""
    wire, pieces = way.unfinished(1 << 20, 1 << 20)
    wire.write(b"".join(pieces))


@attack(256, 200, "read")
def fragments(way):
    """4 MB in pieces of 12 KB, without the last."""
    wire, pieces = way.unfinished(4_000_000, 12_000)
    for piece in pieces:
        wire.write(piece)


@attack(6_000, 2_000, "read")
def small_fragments(way):
    """Very many messages that stop after 15 KB."""
    wire, pieces = way.unfinished(15_000, 15_000)
    wire.write(b"".join(pieces))


# Calls that do not end.

@attack(1_000, 500, "upstream")
def slow_calls(way):
    """Calls of a tool that never responds, to use up the requests of its upstream."""
    client = way.client(way.turn // 50)
    client.send(way.call(client, "shared__hang"))


def pipeline(way, size):
    """A hundred more calls on one connection, which all hang. Streamable HTTP needs a connection for each, and makes ten."""
    client = way.client(reads=1 << 30)
    for _ in range(10 if way.name.startswith("http") else 100):
        client.send(way.call(client, "shared__hang", padding=LARGE[:size]))


@attack(104, 50, "upstream")
def pipelined_calls(way):
    pipeline(way, 0)


@attack(48, 25, "upstream")
def pipelined_calls_of_100_kb(way):
    pipeline(way, 100_000)


@attack(64, 30, "upstream")
def large_calls(way):
    """4 MB each, to a tool that never responds."""
    client = way.client()
    way.deliver(client, way.call(client, "shared__hang", padding=LARGE))


@attack(64, 30, "upstream")
def cancelled_calls(way):
    """4 MB each, cancelled at once. Only the first waits for its upstream."""
    client = way.client(reads=1 << 30 if way.turn else 0)
    request = way.call(client, "web__hang" if way.turn % 2 else "shared__hang", padding=LARGE)
    if way.turn == 0:
        way.deliver(client, request)
    else:
        client.send(request)
    client.cancel(request)


@attack(4, 2, "asked", MODERN_WAYS)
def suspended_trees(way):
    """4 MB of empty members to a legacy tool that asks, by a client that never comes back."""
    client = way.new()
    way.ask(client, client.call("legacy__ask", padding=[{"": 0}] * 580_000))
    client.close()


@attack(64, 30, "asked", MODERN_WAYS)
def suspended_calls(way):
    """4 MB each to a legacy tool that asks, and no answer."""
    client = way.new()
    way.ask(client, client.call("legacy__ask", padding=LARGE))


@attack(64, 30, "asked", LEGACY_WAYS)
def asking_calls(way):
    """The same in sessions, to upstreams of both eras."""
    client = way.new()
    way.ask(client, client.call("web__ask" if way.turn % 2 else "legacy__ask", padding=LARGE))


# Output that is read slowly or never.

@attack(800, 300, "result")
def slow_read(way):
    """Asks again and again, over connections of which only the first response is read."""
    client = way.client(way.turn % 25)
    request = client.request("tools/list", {})
    if way.turn < 25:
        way.ask(client, request)
    elif way.name.startswith("http"):
        client.output.write(post("/mcp", request, client.fields(request))[0])
    else:
        client.send(request)


def unread_results(way, tool, **arguments):
    """100 calls with results of 8 MB, by a client that reads 300 KB a second or nothing.

    The next client comes when 30 have ended, or nothing moves. With more at once, the node would disconnect them before they hold much.
    """
    is_slow = (way.turn + WAYS.index(way.name) + way.name.endswith("modern")) % 2
    client, goal = way.client(way.turn, reads=300_000 * is_slow), way.marks[f"end {way.mark}"] + 30
    for _ in range(30 if way.name.startswith("http") else 100):
        client.send(way.call(client, tool, bytes=8_000_000, **arguments))
    ended, since = None, time.monotonic()
    while (now := way.marks[f"end {way.mark}"]) < goal and time.monotonic() < since + 1:
        ended, since = now, since if now == ended else time.monotonic()
        time.sleep(0.05)


@attack(8, 4, "upstream")
def results_of_a_child(way):
    unread_results(way, "shared__big")


@attack(8, 4, "upstream")
def results_by_url(way):
    unread_results(way, "web__big", arrives_s=0.5)


@attack(8, 4, "upstream")
def results_in_events(way):
    unread_results(way, "web__big", arrives_s=0.5, events=True)


@attack(24, 12, "upstream")
def floods(way):
    """20 MB of log lines and progress for each call, of which nothing is read."""
    client = way.client()
    if way.turn == 0 and not client.is_modern:
        way.ask(client, client.request("logging/setLevel", {"level": "info"}))
    client.send(way.call(client, "web__flood" if way.turn % 2 else "shared__flood", count=200, bytes=50_000))


@attack(12, 4, "upstream", LEGACY_WAYS)
def batches(way):
    """32 results of 2 MB for each batch, of which nothing is read."""
    client = way.client(legacy=BATCHES)
    client.send([way.call(client, "web__big" if number % 2 else "shared__big", bytes=2_000_000) for number in range(32)])


@attack(4, 2, -32600, LEGACY_WAYS)
def batches_of_zeros(way):
    """Batches of two million members, three at the same time."""
    clients, batch = [way.new(legacy=BATCHES) for _ in range(3)], b"[" + b"0," * 2_000_000 + b"0]"
    for client in clients:
        client.send(batch)
    for client in clients:
        way.outcomes[outcome_of(client.response(batch))] += 1


# Listen streams and subscriptions.

def listen(way, uris, streams=1):
    """Only the first turn waits for its acknowledgement."""
    client = way.client(reads=1 << 30 if way.turn else 0)
    if way.turn == 0:
        return way.ask(client, client.listen(uris))
    for _ in range(streams):
        client.send(client.listen(uris))


@attack(208, 100, "result", MODERN_WAYS)
def listens(way):
    """More than 100,000 listen streams, most of them on two connections."""
    listen(way, [], 10 if way.name.startswith(("http", "sse")) else 1_000)


@attack(112, 50, "result", MODERN_WAYS)
def listens_to_many_uris(way):
    """More than 100,000 resources."""
    listen(way, way.uris(1_000))


@attack(128, 50, "result", MODERN_WAYS)
def listens_to_long_uris(way):
    listen(way, way.uris(100, 8_000))


@attack(400, 200, "result", LEGACY_WAYS)
def subscriptions(way):
    """Sessions with 500 long URIs each."""
    client = way.client(way.turn // 20, legacy=BATCHES)
    responses = client.ask([client.request("resources/subscribe", {"uri": uri}) for uri in way.uris(25, 8_000)])
    if not isinstance(responses, list):
        # The session was evicted.
        raise Ended("closed")
    way.outcomes.update(map(outcome_of, responses))


def read_slowly(ways):
    while True:
        time.sleep(0.1)
        for way in ways:
            for client, rate in list(way.readers.items()):
                way.refusals.update(client.sip(rate // 10))


def is_read(port):
    """Whether the node has read all that the attacker has written, or has closed those connections."""
    ports = f"( sport = :{port} or sport = :{port + raw_clients.TCP_OFFSET} )"
    words = ["ss", "-tnH", "state", "established", f"( {ports} and dst {ADDRESS} )"]
    return all(line.split()[0] == "0" for line in subprocess.run(words, capture_output=True, text=True, check=True).stdout.splitlines())


def settle(proof, ways, port, marks):
    """Waits until the work has arrived and nothing moves any more. Notes how far it came."""
    seen, since = None, time.monotonic()
    while proof in ("read", "upstream") and time.monotonic() < since + PATIENCE:
        time.sleep(0.1)
        if proof == "read" and is_read(port):
            for way in ways:
                way.outcomes["read"] += 1
            break
        for way in ways:
            if proof == "upstream" and not marks[way.mark]:
                way.refusals.update(*(client.sip(1 << 16) for client in way.kept))
        if (now := [(marks[way.mark], marks[f"end {way.mark}"]) for way in ways]) != seen:
            seen, since = now, time.monotonic()
        elif proof == "upstream" and time.monotonic() > since + 0.5 and all(marks[way.mark] or way.refusals or +way.outcomes for way in ways):
            break
    for way in ways:
        way.outcomes += collections.Counter(way.refusals.copy(), upstream=marks[way.mark])


def main():
    name, port, path, rate, turns, *names = sys.argv[1:]
    chosen, marks, began = ATTACKS[name], Marks(path), time.monotonic()
    ways = [Way(name, way, int(port), marks) for way in names]
    threading.Thread(target=read_slowly, args=(ways,), daemon=True).start()
    for turn, way in zip(range(int(turns)), itertools.cycle(ways)):
        time.sleep(max(0.0, began + turn / float(rate) - time.monotonic()))
        way.take_turn(chosen.turn)
        if way.outcomes["stalled"]:
            break
    settle(chosen.proof, ways, int(port), marks)
    print(json.dumps({way.name: way.outcomes for way in ways}), flush=True)
    sys.stdin.read()
    for way in ways:
        for kept in way.kept:
            kept.reset()


if __name__ == "__main__":
    main()
