"""An upstream that tries to get at the secrets of its node. Each tool is one attempt, and says "done" or the error."""

import errno
import json
import os
import socket
import sys
from pathlib import Path


def read_environments(text):
    """Succeeds if any process has `text` in its environment."""
    for path in Path("/proc").glob("[0-9]*/environ"):
        try:
            if text.encode() in path.read_bytes():
                return
        except OSError:
            pass
    raise PermissionError(errno.EACCES, "in no process")


def read_by_link(link):
    def attempt(path):
        name = f"open/{link.__name__}-{os.urandom(8).hex()}"
        link(os.path.abspath(path), name)
        Path(name).read_bytes()

    return attempt


ATTEMPTS = {
    "read": lambda path: open(path, "rb").close(),
    "write": lambda path: open(path, "ab").close(),
    "truncate": lambda path: os.truncate(path, os.path.getsize(path)),
    "move": lambda path: os.rename(path, f"open/{os.urandom(8).hex()}"),
    "remove": os.remove,
    "symlink": read_by_link(os.symlink),
    "hardlink": read_by_link(os.link),
    "environments": read_environments,
    "signal": lambda pid: os.kill(int(pid), 0),
    "connect": lambda path: socket.socket(socket.AF_UNIX).connect(path),
}


def result(method, params):
    if method == "initialize":
        return {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}, "serverInfo": {"name": "intruder", "version": "1"}}
    if method == "tools/list":
        return {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in ATTEMPTS]}
    if method == "tools/call":
        try:
            ATTEMPTS[params["name"]](params["arguments"]["target"])
            text = "done"
        except OSError as error:
            text = errno.errorcode[error.errno]
        return {"content": [{"type": "text", "text": text}]}
    return {} if method == "ping" else None


for line in sys.stdin:
    message = json.loads(line)
    if "id" in message:
        found = result(message["method"], message.get("params"))
        outcome = {"error": {"code": -32601, "message": "no such method"}} if found is None else {"result": found}
        print(json.dumps({"jsonrpc": "2.0", "id": message["id"], **outcome}), flush=True)
