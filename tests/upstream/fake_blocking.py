"""A legacy MCP server over stdio that serves one request at a time. Its tool `work` blocks for 10 ms. Standard library only."""
import json
import sys
import time

RESULTS = {
    "initialize": {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}, "serverInfo": {"name": "blocking", "version": "1"}},
    "ping": {},
    "tools/list": {"tools": [{"name": "work", "inputSchema": {"type": "object"}}]},
    "tools/call": {"content": [{"type": "text", "text": "done"}]},
}

for message in map(json.loads, sys.stdin):
    method = message.get("method")
    if method == "tools/call":
        time.sleep(0.01)
    if method and "id" in message:
        outcome = {"result": RESULTS[method]} if method in RESULTS else {"error": {"code": -32601, "message": "no such method"}}
        print(json.dumps({"jsonrpc": "2.0", "id": message["id"], **outcome}), flush=True)
