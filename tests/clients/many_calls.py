"""The Python SDK 1.x makes many calls of the conformance fixture in one session. Any error ends it with an exit code other than 0.

usage: many_calls.py http|sse|websocket URL CALLS_WITH_PROGRESS CALLS_THAT_ASK
"""

import asyncio
import sys

from mcp import ClientSession, types
from mcp.client.sse import sse_client
from mcp.client.streamable_http import streamablehttp_client
from mcp.client.websocket import websocket_client

CLIENTS = {"http": streamablehttp_client, "sse": sse_client, "websocket": websocket_client}
AT_ONCE = 20


async def on_input_request(context, params):
    return types.ElicitResult(action="accept", content={"response": f"re: {params.message}"})


async def with_progress(session, number):
    seen = []

    async def on_progress(done, total, message):
        seen.append(done)

    result = await session.call_tool("test_tool_with_progress", {}, progress_callback=on_progress)
    assert not result.isError and seen == [0, 50, 100], (number, seen, result)


async def with_input(session, number):
    result = await session.call_tool("test_elicitation", {"message": f"<{number}>"})
    assert not result.isError and f"re: <{number}>" in result.content[0].text, (number, result)


async def main(transport, url, progress_calls, input_calls):
    calls = iter([(with_progress, n) for n in range(int(progress_calls))] + [(with_input, n) for n in range(int(input_calls))])
    async with CLIENTS[transport](url) as (read, write, *_), ClientSession(read, write, elicitation_callback=on_input_request) as session:
        await session.initialize()
        await session.list_tools()

        async def work():
            for call, number in calls:
                await call(session, number)

        await asyncio.gather(*(work() for _ in range(AT_ONCE)))


asyncio.run(main(*sys.argv[1:]))
