"""Runs the requests of pools_test.go with asyncpg."""

import asyncio
import contextlib
import ssl
import sys

import asyncpg


async def request(pool, number, style):
    step, outcome = "acquire", "done"
    try:
        async with pool.acquire() as conn:
            step = "set"
            if "set" in style:
                await conn.execute(f"SET app.request = {number}")
            step = "write"
            async with conn.transaction() if "transaction" in style else contextlib.nullcontext():
                await conn.execute("INSERT INTO requests (id) VALUES ($1)", number)
            step = "reset"
    except (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError, asyncio.TimeoutError) as e:
        outcome = f"{step} {getattr(e, 'sqlstate', None) or '-'} {e!r}"
    print(number, outcome, flush=True)


async def main():
    # SNIPPET
    async with asyncio.TaskGroup() as requests:
        while line := await asyncio.to_thread(sys.stdin.readline):
            word, style = line.split()
            requests.create_task(request(pool, int(word), style))


asyncio.run(main())
