"""Runs a Procrastinate worker with a handler that takes 3 s. With --setup, creates the tables."""

import asyncio
import os
import sys

from procrastinate import App, PsycopgConnector

# Without `kwargs`, version 3.5.3 cannot open its listening connection with psycopg-pool 3.3.
app = App(connector=PsycopgConnector(conninfo=os.environ["DATABASE_URL"], kwargs={}))


@app.task(name="handle")
async def handle(number):
    await asyncio.sleep(3)
    with open(os.environ["ROWLOCK_EVENT_FILE"], "a") as events:
        print(f"job {number} handled", file=events)


@app.periodic(cron="0 * * * *")
@app.task(name="clean_up")
async def clean_up(timestamp):
    pass


if "--setup" in sys.argv:
    with app.open():
        app.schema_manager.apply_schema()
else:
    app.run_worker()
