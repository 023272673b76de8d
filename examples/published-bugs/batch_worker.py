"""Runs a pgqueuer worker that stops on SIGTERM. With --setup, creates the tables."""

import asyncio
import os
import signal
import sys

import asyncpg
from pgqueuer import AsyncpgDriver, PgQueuer, Queries


async def main():
    driver = AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"]))
    if "--setup" in sys.argv:
        await Queries(driver).install()
        return
    queuer = PgQueuer(driver)

    @queuer.entrypoint("handle")
    async def handle(job):
        await asyncio.sleep(3)
        with open(os.environ["ROWLOCK_EVENT_FILE"], "a") as events:
            print(f"job {job.payload.decode()} handled", file=events)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, queuer.shutdown.set)
    await queuer.run()


asyncio.run(main())
