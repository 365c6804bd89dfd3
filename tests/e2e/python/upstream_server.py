"""An upstream written with the official Python SDK: what stands behind the node in the end-to-end tests.

    upstream_server.py --transport stdio
    upstream_server.py --transport http --port 0     prints its URL as the first line
    --only legacy|modern     refuse the other protocol era, as many servers do
"""

import argparse
import asyncio
import json
import os
import socket
import subprocess
import sys
from typing import Annotated

from mcp.server.mcpserver import Context, MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from mcp.server.mcpserver.resolve import Elicit, Resolve
from pydantic import BaseModel

server = MCPServer("python-upstream", instructions="Tools for tests.")


class Name(BaseModel):
    name: str


async def ask_name() -> Elicit[Name]:
    return Elicit("What is your name?", Name)


@server.tool()
def add(a: int, b: int) -> int:
    """Adds two integers."""
    return a + b


@server.tool()
def repeat(text: str, times: int) -> str:
    """The text, so many times."""
    return text * times


@server.tool()
def pid() -> int:
    """The process that serves."""
    return os.getpid()


@server.tool()
def fail(why: str) -> str:
    """Always fails."""
    raise ToolError(why)


@server.tool()
async def count(to: int, ctx: Context) -> str:
    """Counts and reports progress."""
    for step in range(1, to + 1):
        await ctx.report_progress(step, to, f"step {step}")
        await asyncio.sleep(0.01)
    return f"counted to {to}"


@server.tool()
async def greet(name: Annotated[Name, Resolve(ask_name)]) -> str:
    """Asks the client's user for a name."""
    return f"Hello, {name.name}!"


@server.tool()
async def sleep(seconds: float) -> str:
    """Takes its time."""
    await asyncio.sleep(seconds)
    return "awake"


@server.tool()
def context(ctx: Context) -> str:
    """The `_meta` of the request, as JSON."""
    return json.dumps(dict(ctx.request_context.meta or {}), default=str)


@server.tool()
async def log(ctx: Context) -> str:
    """Logs one line at level info, then responds."""
    await ctx.info("a line of log")
    return "logged"


@server.tool()
async def grow(name: str, ctx: Context) -> str:
    """Adds a tool and announces it, in the words of either era."""
    server.add_tool(lambda: name, name=name, description="grown")
    await ctx.notify_tools_changed()
    await ctx.session.send_tool_list_changed()
    return "grown"


@server.tool()
async def touch(uri: str, ctx: Context) -> str:
    """Says that a resource changed."""
    await ctx.notify_resource_updated(uri)
    return "touched"


@server.resource("note://static")
def static_note() -> str:
    """A note."""
    return "a static note"


@server.resource("note://{id}/text")
def note(id: str) -> str:
    """A note by id."""
    return f"note {id}"


@server.prompt()
def review(code: str) -> str:
    """Asks for a review."""
    return f"Review this: {code}"


REFUSED = {"legacy": "server/discover", "modern": "initialize"}
REFUSAL = {"code": -32601, "message": "Method not found"}


def only_over_stdio(refused):
    """The same server behind a filter that refuses the first message of the other era."""
    child = subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE, text=True)
    for line in sys.stdin:
        message = json.loads(line)
        if message.get("method") == refused:
            print(json.dumps({"jsonrpc": "2.0", "id": message["id"], "error": REFUSAL}), flush=True)
        else:
            child.stdin.write(line)
            child.stdin.flush()
    child.stdin.close()
    child.wait()


def only_over_http(is_modern, app):
    async def filtered(scope, receive, send):
        revision = dict(scope.get("headers", [])).get(b"mcp-protocol-version", b"")
        if scope["type"] != "http" or (revision >= b"2026-07-28") == is_modern:
            return await app(scope, receive, send)
        body = json.dumps({"jsonrpc": "2.0", "id": None, "error": REFUSAL}).encode()
        await send({"type": "http.response.start", "status": 400, "headers": [(b"content-type", b"application/json")]})
        await send({"type": "http.response.body", "body": body})

    return filtered


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--transport", choices=["stdio", "http"], default="stdio")
    parser.add_argument("--port", type=int, default=0)
    parser.add_argument("--only", choices=REFUSED)
    words = parser.parse_args()
    if endpoint := os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
        from opentelemetry import trace
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import SimpleSpanProcessor

        # The SDK makes spans by itself once there is somewhere to send them.
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{endpoint}/v1/traces")))
        trace.set_tracer_provider(provider)
    if words.transport == "stdio":
        return only_over_stdio(REFUSED[words.only]) if words.only else server.run("stdio")
    import uvicorn

    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("127.0.0.1", words.port))
    listener.listen(128)
    print(f"http://127.0.0.1:{listener.getsockname()[1]}/mcp", flush=True)
    app = server.streamable_http_app()
    if words.only:
        app = only_over_http(words.only == "modern", app)
    config = uvicorn.Config(app, log_level="warning")
    asyncio.run(uvicorn.Server(config).serve(sockets=[listener]))


if __name__ == "__main__":
    main()
