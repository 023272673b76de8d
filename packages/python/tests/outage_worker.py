"""A correct worker with a lease. Its arguments change how it reacts to an outage or to SIGTERM."""

import itertools
import os
import signal
import sys
import threading
import time

import psycopg

CLAIM = """UPDATE job SET due = now() + interval '1 minute' WHERE id = (
    SELECT id FROM job WHERE due IS NULL OR due < now() LIMIT 1 FOR UPDATE SKIP LOCKED
) RETURNING id"""

traits = set(sys.argv[1:])
stop = threading.Event()


def connect():
    for refusals in itertools.count(1):
        try:
            return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
        except psycopg.OperationalError:
            if "gives-up" in traits and refusals == 100:
                threading.Event().wait()
            if "spins" not in traits:
                time.sleep(0.25 if "gives-up" in traits else 5)


def work(db):
    while not stop.is_set():
        if not (job := db.execute(CLAIM).fetchone()):
            stop.wait(20)
        elif not stop.wait(3):
            os.write(3, f"job {job[0]} handled\n".encode())
            db.execute("DELETE FROM job WHERE id = %s", job)
        elif "discards" in traits:
            db.execute("DELETE FROM job WHERE id = %s", job)
        else:
            db.execute("UPDATE job SET due = NULL WHERE id = %s", job)


if "no-handler" not in traits:
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
db = connect()
while not stop.is_set():
    try:
        work(db)
    except psycopg.OperationalError:
        db = connect()
