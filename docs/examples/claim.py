"""Claims one job with the strategy that its argument names, and delivers it."""

import os
import sys

import psycopg


def deliver(db, job):
    with db.transaction():
        db.execute("INSERT INTO delivery VALUES (%s)", job)
        db.execute("DELETE FROM job WHERE id = %s", job)


def row_lock(db):
    with db.transaction():
        if job := db.execute("SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED").fetchone():
            deliver(db, job)


def lease(db):
    claim = """
        UPDATE job SET leased_until = now() + interval '30 seconds'
        WHERE id = (SELECT id FROM job WHERE leased_until IS NULL OR leased_until < now()
                    LIMIT 1 FOR UPDATE SKIP LOCKED)
        RETURNING id"""
    if job := db.execute(claim).fetchone():
        deliver(db, job)


def advisory(db):
    job = db.execute("SELECT id FROM job LIMIT 1").fetchone()
    if job and db.execute("SELECT pg_try_advisory_lock(%s)", job).fetchone()[0]:
        # Another worker may have delivered the job before this one got the lock.
        if db.execute("SELECT id FROM job WHERE id = %s", job).fetchone():
            deliver(db, job)
        db.execute("SELECT pg_advisory_unlock(%s)", job)


strategy = {"row-lock": row_lock, "lease": lease, "advisory": advisory}[sys.argv[1]]
with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
    strategy(connection)
