"""A worker that guards each job with an advisory lock, and deletes the job in another thread.

It looks for abandoned jobs only when it starts. With the argument `hasty`, it releases the lock
without waiting for the deletion, and does not retry a deletion that has failed.
"""

import contextlib
import os
import sys
import threading
import time

import psycopg

IS_HASTY = sys.argv[1] == "hasty"
TAKE = """UPDATE job SET due = now()
    WHERE (due IS NULL OR %s) AND pg_try_advisory_lock(id) RETURNING id"""


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def delete(job):
    for _ in range(1 if IS_HASTY else 2):
        with contextlib.suppress(psycopg.OperationalError), connect() as db:
            db.execute("DELETE FROM job WHERE id = %s", [job])
            return


locker = connect()
is_starting = True
while True:
    for (job,) in locker.execute(TAKE, [is_starting]).fetchall():
        with open(os.environ["ROWLOCK_EVENT_FILE"], "a") as events:
            print(f"job {job} handled", file=events)
        deletion = threading.Thread(target=delete, args=[job])
        deletion.start()
        deletion.join(timeout=5 if IS_HASTY else None)
    locker.execute("SELECT pg_advisory_unlock_all()")
    is_starting = False
    time.sleep(10)
