import asyncio
import os

import asyncpg
from pgqueuer import PgQueuer


async def main():
    queuer = PgQueuer.from_asyncpg_connection(await asyncpg.connect(os.environ["DATABASE_URL"]))

    @queuer.entrypoint("work")
    async def work(job):
        os.write(int(os.environ["ROWLOCK_EVENT_FD"]), b"job %s handled\n" % job.payload)

    await queuer.run()


asyncio.run(main())
