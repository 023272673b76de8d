import asyncio
import os

import asyncpg
from pgqueuer import AsyncpgDriver, PgQueuer


async def main():
    queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))

    @queuer.entrypoint("handle")
    async def handle(job):
        os.write(int(os.environ["ROWLOCK_EVENT_FD"]), b"job %s handled\n" % job.payload)

    await queuer.run()


asyncio.run(main())
