"""Runs a Procrastinate worker until it finds no job. With --setup, defers two jobs with one lock."""

import os
import sys

from procrastinate import AiopgConnector, App

app = App(connector=AiopgConnector(dsn=os.environ["DATABASE_URL"]))


@app.task(name="edit")
def edit(revision):
    pass


if "--setup" in sys.argv:
    app.schema_manager.apply_schema()
    edit.configure(lock="document").defer(revision=1)
    edit.configure(lock="document").defer(revision=2)
else:
    app.run_worker(wait=False)
