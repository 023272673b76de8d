"""Installs the library's schema, and enqueues as many jobs as the argument says."""

import asyncio
import os
import sys

import asyncpg
from pgqueuer import AsyncpgDriver, Queries


async def main():
    queries = Queries(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))
    await queries.install()
    for number in range(1, int(sys.argv[1]) + 1):
        await queries.enqueue("work", str(number).encode())


asyncio.run(main())
