"""An MCP server of both eras over stdio with a given catalog. It accepts every name, listed or not, and records what it gets.

usage: fake_catalog.py NAME CATALOG RECORD
CATALOG is a JSON file: {"tools": {NAME: READ_ONLY}, "prompts": [NAME], "resources": [URI], "templates": [URI_TEMPLATE]}.
RECORD gets one line of JSON for each message but those about the lists. A call with the argument `touch` announces a change of that URI.
"""
import json
import sys

NAME, CATALOG, RECORD = sys.argv[1], json.load(open(sys.argv[2])), open(sys.argv[3], "ab", buffering=0)
CAPABILITIES = {"tools": {}, "prompts": {}, "resources": {"subscribe": True}, "completions": {}, "logging": {}}
ABOUT = {"capabilities": CAPABILITIES, "instructions": f"instructions of {NAME}"}
LISTS = {
    "server/discover": {"supportedVersions": ["2026-07-28"], **ABOUT},
    "initialize": {"protocolVersion": "2025-11-25", "serverInfo": {"name": NAME, "version": "1"}, **ABOUT},
    "ping": {},
    "tools/list": {"tools": [{"name": name, "inputSchema": {"type": "object"}, "annotations": {"readOnlyHint": hint}} for name, hint in CATALOG["tools"].items()]},
    "prompts/list": {"prompts": [{"name": name} for name in CATALOG["prompts"]]},
    "resources/list": {"resources": [{"uri": uri, "name": uri} for uri in CATALOG["resources"]]},
    "resources/templates/list": {"resourceTemplates": [{"uriTemplate": uri, "name": uri} for uri in CATALOG["templates"]]},
}


def send(**members):
    print(json.dumps({"jsonrpc": "2.0", **members}), flush=True)


for message in map(json.loads, sys.stdin):
    method, params = message.get("method"), message.get("params", {})
    is_modern = "io.modelcontextprotocol/protocolVersion" in params.get("_meta", {})
    if method not in LISTS and method not in ("notifications/initialized", "notifications/cancelled", "subscriptions/listen"):
        RECORD.write(json.dumps({"upstream": NAME, "method": method, "params": params}).encode() + b"\n")
    if uri := params.get("arguments", {}).get("touch"):
        send(method="notifications/resources/updated", params={"uri": uri})
    if method == "subscriptions/listen":
        tag = {"io.modelcontextprotocol/subscriptionId": message["id"]}
        send(method="notifications/subscriptions/acknowledged", params={"notifications": params["notifications"], "_meta": tag})
    elif "id" in message:
        contents = [{"uri": params.get("uri"), "text": NAME}]
        other = {"content": [], "messages": [], "completion": {"values": []}, "contents": contents, "cacheScope": "public", "served_by": NAME}
        send(id=message["id"], result=LISTS.get(method, other) | ({"resultType": "complete"} if is_modern else {}))
