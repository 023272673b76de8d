"""Applies a configuration while it holds an advisory lock, so that only one writer runs at a time."""

import os

import psycopg

LOCK = 42


def apply_configuration():
    """Stands for the writes to the destination, which has a connection of its own."""
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as destination:
        destination.execute("UPDATE config SET writers = writers + 1")
        destination.execute("UPDATE config SET version = version + 1, writers = writers - 1")


with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as guard:
    if guard.execute("SELECT pg_try_advisory_lock(%s)", [LOCK]).fetchone()[0]:
        apply_configuration()
        guard.execute("SELECT pg_advisory_unlock(%s)", [LOCK])
