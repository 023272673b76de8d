"""Polls for jobs forever, and delivers a job only if no other worker has taken over its lease."""

import os
import time

import psycopg

CLAIM = """
UPDATE job SET leased_until = now() + interval '30 seconds', attempt = attempt + 1
WHERE id = (SELECT id FROM job WHERE NOT done AND (leased_until IS NULL OR leased_until < now())
            ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
RETURNING id, attempt"""

FINISH = "UPDATE job SET done = true WHERE id = %s AND attempt = %s"


def finish(db, job_id, attempt):
    with db.transaction():
        if db.execute(FINISH, [job_id, attempt]).rowcount == 0:
            return  # Another worker has taken over the job.
        db.execute("INSERT INTO delivery VALUES (%s)", [job_id])


with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
    while True:
        if job := connection.execute(CLAIM).fetchone():
            finish(connection, *job)
        else:
            time.sleep(5)
