"""Installs the library's schema, and enqueues a job."""

import asyncio
import os

import asyncpg
from pgqueuer import AsyncpgDriver, Queries


async def main():
    queries = Queries(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))
    await queries.install()
    await queries.enqueue("handle", b"1")


asyncio.run(main())
