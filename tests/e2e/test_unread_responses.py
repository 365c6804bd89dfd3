"""Clients that do not read their responses cannot use up the memory of the node. `ERLMCP_UNREAD_CLIENTS=300` is the full form."""

import json
import os
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from node import MODERN_META, call_tool

CLIENTS = int(os.environ.get("ERLMCP_UNREAD_CLIENTS", "60"))
ANSWER = b"x" * 15_000_000
GROWTH_MAX = 350_000_000


class Upstream(BaseHTTPRequestHandler):
    """A server of 2026-07-28 whose tool `big` returns 15 MB."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        tools = [{"name": name, "inputSchema": {"type": "object"}} for name in ("big", "small")]
        results = {
            "server/discover": {"resultType": "complete", "supportedVersions": ["2026-07-28"], "capabilities": {"tools": {}}},
            "tools/list": {"resultType": "complete", "ttlMs": 0, "cacheScope": "private", "tools": tools},
            "tools/call": {"resultType": "complete", "content": [{"type": "text", "text": "@"}]},
        }
        if request["method"] not in results:
            answer = {"error": {"code": -32601, "message": "unknown method"}}
        else:
            answer = {"result": results[request["method"]]}
        text = json.dumps({"jsonrpc": "2.0", "id": request.get("id"), **answer}).encode()
        is_big = request["method"] == "tools/call" and request["params"]["name"] == "big"
        head, at, tail = text.partition(b"@") if is_big else (text, b"", b"")
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(head) + len(tail) + (len(ANSWER) if at else 0)))
        self.end_headers()
        for part in (head, ANSWER if at else b"", tail):
            self.wfile.write(part)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 1024
    daemon_threads = True

    def handle_error(self, *_):
        pass


def resident(node):
    with open(f"/proc/{node.process.pid}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmRSS"))


def ask_without_reading(node):
    """A client that asks for 15 MB and reads nothing."""
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "big", "arguments": {}, "_meta": MODERN_META}})
    own = socket.socket()
    own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    own.connect(("127.0.0.1", node.base))
    own.sendall(
        f"POST /mcp HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAccept: application/json\r\n"
        f"MCP-Protocol-Version: 2026-07-28\r\nMcp-Method: tools/call\r\nMcp-Name: big\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    return own


def test_clients_that_do_not_read_large_responses_take_a_bounded_part_of_the_memory(new_node, tmp_path):
    server = Server(("127.0.0.1", 0), Upstream)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    config = tmp_path / "cluster.toml"
    config.write_text(f'[[upstream]]\nname = "up"\nurl = "http://127.0.0.1:{server.server_address[1]}/mcp"\n')
    node = new_node(config=config)
    node.init()
    node.start().wait_ready()
    assert call_tool(node.url, "small", {})
    before = resident(node)
    sockets = [ask_without_reading(node) for _ in range(CLIENTS)]
    highest, end = before, time.monotonic() + 8
    while time.monotonic() < end:
        highest = max(highest, resident(node))
        time.sleep(0.02)
    assert call_tool(node.url, "small", {}), "others are served meanwhile"
    for own in sockets:
        own.close()
    server.shutdown()
    print(f"\n{CLIENTS} clients that do not read 15 MB each: {before / 1e6:.0f} MB before, {highest / 1e6:.0f} MB at most")
    assert highest - before <= GROWTH_MAX
    assert node.stop() == 0
