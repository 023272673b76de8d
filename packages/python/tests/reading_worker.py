"""A worker whose handler reads on a connection of its own, which it never opens again."""

import os
import time
from collections import Counter

import psycopg

CLAIM = "SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED"

queue = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
application = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
failures = Counter()


def handle(job):
    """Returns whether the job is finished, which it also is after its tenth failure."""
    try:
        application.execute("SELECT count(*) FROM job")
    except psycopg.OperationalError:
        failures[job] += 1
        return failures[job] == 10
    os.write(3, f"job {job[0]} handled\n".encode())
    return True


while True:
    with queue.transaction():
        if (job := queue.execute(CLAIM).fetchone()) and handle(job):
            queue.execute("DELETE FROM job WHERE id = %s", job)
    time.sleep(20)
