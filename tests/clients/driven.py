"""Sessions of the Python SDK, 1.x or 2.x in legacy mode, driven over standard input like rmcp-client.

Reads one JSON object a line, each with "id" and "session", and one of: "open": URL; "tool": NAME with "arguments"; "subscribe": URI;
"close": true. Responds with the id, "is_error" and "text". Prints {"session", "progress"} and {"session", "updated"} for notifications.
"""

import asyncio
import contextlib
import importlib.metadata
import json
import sys
import warnings

# SDK 2.x warns of each method that the modern protocol does not have.
warnings.simplefilter("ignore")


def say(**message):
    print(json.dumps(message), flush=True)


@contextlib.asynccontextmanager
async def sdk1(url, on_message):
    from mcp import ClientSession
    from mcp.client.streamable_http import streamablehttp_client

    async with streamablehttp_client(url) as (read, write, _), ClientSession(read, write, message_handler=on_message) as session:
        await session.initialize()
        yield session


def sdk2(url, on_message):
    from mcp import Client

    return Client(url, mode="legacy", message_handler=on_message)


def reason(error):
    """The innermost error of task groups, with the data of a JSON-RPC error."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error} {json.dumps(getattr(getattr(error, 'error', None), 'data', None))}"


async def obey(client, order):
    async def on_progress(done, total=None, message=None):
        say(session=order["session"], progress=done)

    try:
        if "subscribe" in order:
            await client.subscribe_resource(order["subscribe"])
            return say(id=order["id"], is_error=False, text="")
        result = (await client.call_tool(order["tool"], order["arguments"], progress_callback=on_progress)).model_dump(by_alias=True)
        say(id=order["id"], is_error=result["isError"], text="".join(part["text"] for part in result["content"]))
    except Exception as error:
        say(id=order["id"], is_error=True, text=reason(error))


async def serve(order, orders):
    """One session. If the SDK ends it, each open and each later order gets the reason."""
    name, running = order["session"], {order["id"]: None}

    async def on_message(message):
        message = getattr(message, "root", message)
        if getattr(message, "method", None) == "notifications/resources/updated":
            say(session=name, updated=str(message.params.uri))

    try:
        async with (sdk1 if importlib.metadata.version("mcp").startswith("1.") else sdk2)(order["open"], on_message) as client:
            say(id=running.popitem()[0], is_error=False, text="")
            while "close" not in (order := await orders.get()):
                running[order["id"]] = asyncio.create_task(obey(client, order))
    except Exception as error:
        text = f"the client has ended: {reason(error)}"
        for number, task in running.items():
            if task is None or task.cancel():
                say(id=number, is_error=True, text=text)
        while "close" not in order and "close" not in (order := await orders.get()):
            say(id=order["id"], is_error=True, text=text)
    say(id=order["id"], is_error=False, text="")


async def main():
    queues, tasks = {}, []
    while line := await asyncio.to_thread(sys.stdin.readline):
        order = json.loads(line)
        if "open" in order:
            queues[order["session"]] = asyncio.Queue()
            tasks.append(asyncio.create_task(serve(order, queues[order["session"]])))
        else:
            queues[order["session"]].put_nowait(order)


asyncio.run(main())
