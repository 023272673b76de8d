"""Waits until the heartbeat of a dead worker is stale, retries its jobs, and empties the queue."""

import asyncio

from jobs import app


async def main():
    await asyncio.sleep(35)
    async with app.open_async():
        for job in await app.job_manager.get_stalled_jobs():
            await app.job_manager.retry_job(job)
        await app.run_worker_async(name="rescuer", wait=False, listen_notify=False)


asyncio.run(main())
