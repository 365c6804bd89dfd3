"""A legacy MCP server over stdio with one tool, whose lines look as the first argument says. Standard library only.

usage: fake_quirks.py text-ids | float-ids | batches | byte-order-mark | late-list | bad-lists | nan | php | null-errors
"""
import json
import os
import sys
import time

quirk = sys.argv[1]
lists = 0


def result_of(request):
    global lists
    method = request["method"]
    if method == "initialize":
        lists_offered = {"tools": {}} | ({"prompts": {}, "resources": {}} if quirk == "bad-lists" else {})
        lists_offered = [] if quirk == "php" else lists_offered
        return {"protocolVersion": "2025-03-26", "capabilities": lists_offered, "serverInfo": {"name": "q", "version": "1"}}
    if method == "tools/call" and "work_until" in request["params"].get("arguments", {}):
        # One thing at a time; whatever else comes waits in its standard input.
        while not os.path.exists(request["params"]["arguments"]["work_until"]):
            params = {"progressToken": request["params"]["_meta"]["progressToken"], "progress": time.monotonic()}
            print(json.dumps({"jsonrpc": "2.0", "method": "notifications/progress", "params": params}), flush=True)
            time.sleep(0.01)
    if method == "tools/list":
        lists += 1
        if quirk == "late-list" and lists == 1:
            return None
        schema = {"type": "object"}
        if quirk == "nan":
            schema["properties"] = {"x": {"default": float("nan"), "maximum": float("inf")}}
        if quirk == "php":
            schema["properties"] = {"filter": {"type": "object", "properties": []}}
        return {"tools": [{"name": "echo", "inputSchema": schema}]}
    if method == "resources/list":
        return {"resources": {}}
    if method == "tools/call":
        text = request["params"].get("arguments", {}).get("text") or json.dumps(dict(os.environ))
        result = {"content": [{"type": "text", "text": text}]}
        return result | {"nan": {"mean": float("nan")}, "php": {"_meta": []}}.get(quirk, {})
    return None


for line in sys.stdin:
    request = json.loads(line)
    if "id" not in request or "method" not in request:
        continue
    if request["method"] == "prompts/list":
        continue  # never answered
    response = {"jsonrpc": "2.0", "id": str(request["id"]) if quirk == "text-ids" else request["id"]}
    if quirk == "float-ids":
        response["id"] = float(request["id"])
    result = result_of(request)
    if quirk == "null-errors" and request["method"] == "tools/call":
        response |= {"id": None, "error": {"code": -32600, "message": "what was that?"}}
    elif result is None:
        response["error"] = {"code": -32603, "message": "database is starting"}
    else:
        response["result"] = result
    separators = (",", ":") if quirk == "php" else None
    text = json.dumps([response] if quirk == "batches" else response, separators=separators)
    print("\ufeff" + text if quirk == "byte-order-mark" else text, flush=True)
