"""What every client library does against a node: one line of JSON a step, on stdout. Run by matrix.py in the library's environment.

usage: story.py sdk1|sdk2-legacy|sdk2-auto|fastmcp|rmcp-legacy|rmcp-auto|(a function of frameworks.py) URL
At the step "restart" it prints {"step": "restart"} and goes on when it reads a line: the node was restarted meanwhile.
"""

import asyncio
import contextlib
import json
import os
import sys

import frameworks
from frameworks import text_of

# Libraries print on stdout too.
STEPS = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)

BIG = 5 << 20
# Upstream whose tools the common steps use.
MAIN = "python__"
# A call for each real server that may stand behind the node.
ASKED = {
    "time__get_current_time": {"timezone": "Europe/Zurich"},
    "git__git_log": {"repo_path": ".", "max_count": 1},
    "sqlite__list_tables": {},
    "fetch__fetch": {"url": "http://127.0.0.1:1/"},
    "proxy__get_current_time": {"timezone": "Europe/Zurich"},
    "fast__shout": {"text": "hello"},
}
# Upstreams that speak one protocol era only.
ONE_ERA = ["legacy", "legacyweb", "modern", "modernweb"]


@contextlib.asynccontextmanager
async def sdk1(url):
    """SDK 1.x."""
    from mcp import ClientSession
    from mcp.client.streamable_http import streamablehttp_client

    async with streamablehttp_client(url) as (read, write, _), ClientSession(read, write) as session:
        await session.initialize()

        async def names():
            return [tool.name for tool in (await session.list_tools()).tools]

        async def call(name, arguments, on_progress=None):
            result = await session.call_tool(name, arguments, progress_callback=on_progress)
            return result.isError, text_of(result.content)

        yield names, call


@contextlib.asynccontextmanager
async def sdk2(url, mode):
    """SDK 2.x."""
    from mcp import Client

    async with Client(url, mode=mode, read_timeout_seconds=30) as client:

        async def names():
            return [tool.name for tool in (await client.list_tools()).tools]

        async def call(name, arguments, on_progress=None):
            result = await client.call_tool(name, arguments, progress_callback=on_progress)
            return result.is_error, text_of(result.content)

        yield names, call


@contextlib.asynccontextmanager
async def fastmcp(url):
    """fastmcp, 2.x to 4.x."""
    from fastmcp import Client

    async with Client(url) as client:

        async def names():
            return [tool.name for tool in await client.list_tools()]

        async def call(name, arguments, on_progress=None):
            words = {"progress_handler": on_progress} if on_progress else {}
            result = await client.call_tool(name, arguments, raise_on_error=False, **words)
            return result.is_error, text_of(result.content)

        yield names, call


@contextlib.asynccontextmanager
async def rmcp(url, mode):
    """The official Rust SDK, as a program that takes and answers lines of JSON."""
    program = await asyncio.create_subprocess_exec(
        os.environ["RMCP_CLIENT"], url, mode, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, limit=2 * BIG
    )
    answers = {}

    async def read():
        while line := await program.stdout.readline():
            answer = json.loads(line)
            if "id" in answer:
                answers.pop(answer["id"]).set_result(answer)

    async def ask(order):
        number = ask.last = ask.last + 1
        answers[number] = asyncio.get_running_loop().create_future()
        program.stdin.write(json.dumps({"id": number, **order}).encode() + b"\n")
        return await answers[number]

    ask.last = 0

    async def names():
        return (await ask({}))["names"]

    async def call(name, arguments):
        answer = await ask({"tool": name, "arguments": arguments})
        return answer["is_error"], answer["text"]

    reading = asyncio.create_task(read())
    try:
        yield names, call
    finally:
        program.kill()
        reading.cancel()


def say(step, right, seen=""):
    print(json.dumps({"step": step, "right": bool(right), "seen": str(seen)[:200]}), file=STEPS, flush=True)


def reason(error):
    """The innermost of the groups that task groups raise."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"


async def serves(call, has_progress, name):
    """Whether all common kinds of calls work at this upstream."""

    def ask(tool, arguments, *rest):
        return call(f"{name}__{tool}", arguments, *rest)

    is_error, text = await ask("fail", {"why": "on purpose"})
    right = is_error and "on purpose" in text
    _, text = await ask("repeat", {"text": "x" * 1024, "times": BIG // 1024})
    right = right and len(text) == BIG
    if has_progress:
        seen = []

        async def on_progress(done, total=None, message=None):
            seen.append(done)

        await ask("count", {"to": 5}, on_progress)
        right = right and seen == [1, 2, 3, 4, 5]
        # A call that is given up must not disturb the others.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.3):
                await ask("sleep", {"seconds": 30})
    answers = await asyncio.gather(*(ask("add", {"a": n, "b": 1000}) for n in range(50)))
    return right and answers == [(False, str(n + 1000)) for n in range(50)]


async def steps(names, call, has_progress):
    found = await names()
    say("list", any(name.endswith("add") for name in found), f"{len(found)} tools")
    say("call", await call(MAIN + "add", {"a": 2, "b": 40}) == (False, "42"))
    answered = [name for name in sorted(ASKED) if name in found and (await call(name, ASKED[name]))[1]]
    say("servers", answered == [name for name in sorted(ASKED) if name in found], " ".join(n.split("__")[0] for n in answered))
    say("unicode", await call(MAIN + "repeat", {"text": "Zürich ✓ \u2028", "times": 1}) == (False, "Zürich ✓ \u2028"))
    is_error, text = await call(MAIN + "repeat", {"text": "x" * 1024, "times": BIG // 1024})
    say("5 MiB", not is_error and len(text) == BIG, len(text))
    is_error, text = await call(MAIN + "fail", {"why": "on purpose"})
    say("error", is_error and "on purpose" in text, text)
    if has_progress:
        seen = []

        async def on_progress(done, total=None, message=None):
            seen.append(done)

        await call(MAIN + "count", {"to": 5}, on_progress)
        say("progress", seen == [1, 2, 3, 4, 5], seen)
    answers = await asyncio.gather(*(call(MAIN + "add", {"a": n, "b": 1000}) for n in range(50)))
    say("50 at once", answers == [(False, str(n + 1000)) for n in range(50)])
    of_one_era = [name for name in ONE_ERA if f"{name}__add" in found and await serves(call, has_progress, name)]
    say("one era", of_one_era == ONE_ERA, " ".join(of_one_era))
    print(json.dumps({"step": "restart"}), file=STEPS, flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    try:
        async with asyncio.timeout(15):
            answer = await call(MAIN + "add", {"a": 2, "b": 40})
            say("after restart", answer == (False, "42"), "well" if answer == (False, "42") else answer[1])
    except Exception as error:
        say("after restart", False, reason(error))


async def main(library, url):
    sdks = {
        "sdk1": sdk1, "sdk2-legacy": lambda url: sdk2(url, "legacy"), "sdk2-auto": lambda url: sdk2(url, "auto"),
        "fastmcp": fastmcp,
    }
    others = {"rmcp-legacy": lambda url: rmcp(url, "legacy"), "rmcp-auto": lambda url: rmcp(url, "auto")}
    open_client = sdks.get(library) or others.get(library) or getattr(frameworks, library)
    done = False
    try:
        async with open_client(url) as (names, call):
            await steps(names, call, library in sdks)
            done = True
    except BaseException as error:
        # Some libraries fail when they close a session that is gone; that was told already.
        if not done:
            say("connect", False, reason(error))


asyncio.run(main(*sys.argv[1:]))
