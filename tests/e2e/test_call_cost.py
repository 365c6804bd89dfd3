"""Idle connections are small, and messages cross a node byte for byte, however the upstream frames its response."""

import http.client
import http.server
import json
import random
import subprocess
import sys
import threading

import pytest
from node import BINARY, ROOT, RUN_TIMEOUT, TIMEOUT, clean_environment, tool_request

PARTS = ["a", "é", "😀", "{[", "]}", r"\"", r"\\", r"\n", r"\u0000", r"\ud83d\ude00", "x" * 90]
IDS = ["0", "-7", "7.0", "123456789012345678901234567890", '""', r'"\u0041\"é"']


def test_an_idle_connection_of_each_kind_keeps_no_buffers():
    command = [sys.executable, ROOT / "scripts/call-cost.py", "idle", "--node", BINARY, "--json"]
    environment = clean_environment()
    # The allocator returns free memory at once, not within a second.
    environment["_RJEM_MALLOC_CONF"] = "dirty_decay_ms:0,tcache:false"
    command += ["--connections", "500", "--settle", "4", "--at-once"]
    (figures,) = json.loads(subprocess.check_output(command, env=environment, timeout=RUN_TIMEOUT))
    sizes = [size for name, size in figures.items() if name.endswith("KB each")]
    print(figures)
    # With its buffers a connection takes more than 8 KB. The bound leaves room for the noise of so few connections.
    assert len(sizes) == 5 and max(sizes) < 5, figures


def value(chance, depth=4):
    """Random JSON with escapes, repeated keys and numbers that a parser would round."""
    text = lambda: '"' + "".join(chance.choices(PARTS, k=chance.randrange(3))) + '"'
    items = [value(chance, depth - 1) for _ in range(chance.randrange(4) if depth else 0)]
    nested = ["[" + " ,".join(items) + "]", "{" + ",".join(f"{text()}: {item}" for item in items) + "}"]
    return chance.choice([text(), chance.choice([*IDS, "null", "1.50E+3"]), *nested, *nested])


class Mirror(http.server.BaseHTTPRequestHandler):
    """A server of the newest revision. Its tool returns the bytes between two marks, in one of three framings."""

    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_POST(self):
        text = self.rfile.read(int(self.headers["content-length"])).decode()
        asked = json.loads(text)
        outcome = {
            "server/discover": '"result":{"supportedVersions":["2026-07-28"],"capabilities":{"tools":{}}}',
            "tools/list": '"result":{"tools":[{"name":"mirror","inputSchema":{"type":"object"}}]}',
            "tools/call": '"result":{"content":[],"seen":["@' + text.partition("@")[2].partition("@")[0] + '@"]}',
        }.get(asked["method"], '"error":{"code":-32601,"message":"no"}')
        body = f'{{"jsonrpc":"2.0","id":{asked["id"]},{outcome}}}'.encode()
        chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (b"data: " + body[:9], body[9:] + b"\n\n", b""))
        framings = [
            b"application/json\r\n\r\n" + body,
            b"application/json\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body),
            b"text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n" + chunks,
        ]
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-type: " + framings[asked["id"] % 3])
        self.close_connection = asked["id"] % 3 == 0


@pytest.fixture
def mirror():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/mcp"
        server.shutdown()


def test_random_arguments_and_results_cross_the_node_byte_for_byte(new_node, mirror, tmp_path):
    config = tmp_path / "node.toml"
    config.write_text(f'[http]\nbody_bytes_max = 6000000\n[[upstream]]\nname = "up"\nprefix = "up"\nurl = "{mirror}"\n')
    node = new_node(config=config).start("--init").wait_ready()
    client, chance = http.client.HTTPConnection("localhost", node.base, timeout=TIMEOUT), random.Random(1)
    template, headers = tool_request("up__mirror", {"value": "VALUE"})
    extremes = 3 * ["[" * 60 + "]" * 60] + 3 * ['"' + "".join(PARTS) * 40_400 + '"']
    for sent in [value(chance) for _ in range(150)] + extremes:
        sent, id = f'["@",{sent},"@"]', chance.choice(IDS)
        client.request("POST", "/mcp", template.replace('"id": 1', f'"id": {id}').replace('"VALUE"', sent).encode(), headers)
        answer = client.getresponse().read().decode()
        is_same = answer.startswith(f'{{"jsonrpc":"2.0","id":{id},"result":{{"content":[],"seen":{sent},')
        assert is_same and json.loads(answer)["result"]["resultType"] == "complete", (sent[:500], answer[:500])
