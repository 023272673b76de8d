"""A worker that takes over the jobs of dead workers, but never a job whose owner is alive.

With the argument `busy`, it polls without sleeping.
"""

import contextlib
import os
import sys
import time
import uuid

import psycopg

HEARTBEAT = "INSERT INTO node VALUES (%s, now()) ON CONFLICT (id) DO UPDATE SET seen = now()"
RESCUE = """UPDATE job SET owner = NULL
    WHERE owner IN (SELECT id FROM node WHERE seen < now() - interval '1 minute')"""
CLAIM = """UPDATE job SET owner = %s WHERE id = (
    SELECT id FROM job WHERE owner IS NULL LIMIT 1 FOR UPDATE SKIP LOCKED
) RETURNING id"""

node = uuid.uuid4()
while True:
    db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
    with contextlib.suppress(psycopg.OperationalError):
        while True:
            db.execute(HEARTBEAT, [node])
            db.execute(RESCUE)
            if job := db.execute(CLAIM, [node]).fetchone():
                os.write(3, f"job {job[0]} handled\n".encode())
                db.execute("DELETE FROM job WHERE id = %s", job)
            if "busy" not in sys.argv:
                time.sleep(10)
