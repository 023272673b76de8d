"""Claims pgqueuer jobs as a worker does, with a limit of one. With --setup, enqueues two."""

import asyncio
import os
import sys
from datetime import timedelta
from uuid import uuid4

import asyncpg
import pgqueuer
from pgqueuer.ports.repository import EntrypointExecutionParameter


async def main():
    connection = await asyncpg.connect(os.environ["DATABASE_URL"])
    queries = pgqueuer.Queries(pgqueuer.AsyncpgDriver(connection))
    if "--setup" in sys.argv:
        await queries.install()
        for payload in (b"January", b"February"):
            await queries.enqueue("export", payload)
    else:
        limits = {"export": EntrypointExecutionParameter(concurrency_limit=1)}
        await queries.dequeue(2, limits, uuid4(), None, timedelta(minutes=1))
    await connection.close()


asyncio.run(main())
