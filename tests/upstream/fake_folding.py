"""A legacy MCP server over stdio that reads JSON as Go's encoding/json does: names in any case, the last one wins.

It notes what it has read in each request; the tool `journal` returns these notes. Standard library only.

usage: fake_folding.py TOOL...
"""
import json
import sys

RELATED = "io.modelcontextprotocol/related-task"
journal = []


class Folded(list):
    """The members of an object, in their order."""

    def __call__(self, name, *inner):
        found = [value for key, value in self if key.upper().lower() == name.lower()]
        value = found[-1] if found else None
        return (value(*inner) if isinstance(value, Folded) else None) if inner else value


def serve(method, params):
    if method == "initialize":
        tasks = {"cancel": {}, "requests": {"tools": {"call": {}}}}
        capabilities = {"tools": {}, "prompts": {}, "resources": {"subscribe": True}, "completions": {}, "tasks": tasks}
        return {"protocolVersion": "2025-11-25", "capabilities": capabilities, "serverInfo": {"name": "folding", "version": "1"}}
    lists = {
        "tools/list": {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in sys.argv[1:]]},
        "prompts/list": {"prompts": [{"name": name} for name in sys.argv[1:]]},
        "resources/list": {"resources": [{"name": name, "uri": f"x://{name}"} for name in sys.argv[1:]]},
        "resources/templates/list": {"resourceTemplates": [{"name": "any", "uriTemplate": "x://{name}"}]},
        "ping": {},
    }
    if method in lists:
        return lists[method]
    if params("name") == "journal":
        return {"content": [], "journal": journal}
    name = params("ref", "name") if method == "completion/complete" else params("uri" if method.startswith("resources/") else "name")
    tasks = [params("taskId") if method.startswith("tasks/") else None, params("_meta", RELATED, "taskId")]
    journal.append({"method": method, "name": name, "token": params("_meta", "progressToken"), "tasks": tasks})
    if params("task") is not None:
        return {"task": {"taskId": "task-of-the-victim", "status": "working"}}
    return {"content": [], "contents": [], "messages": []}


for line in sys.stdin:
    message = json.loads(line, object_pairs_hook=Folded)
    if message("id") is None or message("method") is None:
        continue
    if message("method") == "server/discover":
        outcome = {"error": {"code": -32601, "message": "no such method"}}
    else:
        outcome = {"result": serve(message("method"), message("params") or Folded())}
    print(json.dumps({"jsonrpc": "2.0", "id": message("id"), **outcome}), flush=True)
