"""Checks that faults strike inside the handler of a real process.

`pipeline/tests/workers` tests how the results are judged, with workers in memory.
"""

import subprocess
import sys

import pytest

from rowlock import find_binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

WORKER = """
import os, sys, time
import psycopg

PATH = os.environ["ROWLOCK_EVENT_FILE"]
TAKE = "SELECT id FROM job WHERE NOT failed ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"

def flushes(line):
    with open(PATH, "a") as events:
        print(line, file=events, flush=True)

EVENTS = open(PATH, "a")

def buffers(line):
    print(line, file=EVENTS, flush=True)

def ignores(line):
    open(PATH, "a").write(line)

def retries(line):
    try:
        flushes(line)
    except OSError:
        flushes(line)

def forks(line):
    if (child := os.fork()) == 0:
        os.write(3, line.encode())
        os._exit(0)
    os.waitpid(child, 0)

with psycopg.connect(os.environ["DATABASE_URL"]) as db:
    while True:
        if job := db.execute(TAKE).fetchone():
            began = time.monotonic()
            try:
                globals()[sys.argv[1]](f"job {job[0]} handled")
                db.execute("DELETE FROM job WHERE id = %s", job)
            except OSError:
                db.execute("UPDATE job SET failed = true WHERE id = %s", job)
            if time.monotonic() - began > 5:
                db.rollback()
        db.commit()
        time.sleep(5)
"""


@pytest.mark.parametrize(
    ("fault", "handler", "status", "expected"),
    [
        # The file still has the line in its buffer when it is closed, and must not deliver it.
        ("error", "flushes", 0, "error recorded, not retried"),
        # This file stays open, and delivers the line with that of the next job.
        ("error", "buffers", 0, "error recorded, not retried"),
        ("error", "retries", 0, "error retried"),
        ("error", "ignores", 1, "in Python, `Path("),
        ("crash", "forks", 1, "the child process that runs its handler is killed"),
        ("delay", "flushes", 0, "delay twice"),
    ],
)
def test_a_fault_inside_the_handler(tmp_path, fault, handler, status, expected):
    (tmp_path / "worker.py").write_text(WORKER)
    faults = {"delay", fault}
    command = [find_binary(), "run", "--rows=CREATE TABLE job (id int, failed bool)"]
    command += ["--enqueue=INSERT INTO job VALUES ({n}, false)", "--handled=job {n} handled"]
    command += [f"--faults={','.join(faults)}", f"--only-series={len(faults) + 1}"]
    command += ["--", sys.executable, "worker.py", handler]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    report = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == status, report
    assert expected in report


COUNTING_WORKER = """
import os, sqlite3, sys, time
from urllib.parse import urlparse

url = urlparse(os.environ["DATABASE_URL"])
if url.scheme == "sqlite":
    db = sqlite3.connect(url.path[1:], timeout=60)
elif url.scheme == "mysql":
    import pymysql
    db = pymysql.connect(host=url.hostname, port=url.port, user=url.username, database=url.path[1:])
else:
    import psycopg
    db = psycopg.connect(url.geturl())

cursor = db.cursor()
while True:
    cursor.execute("SELECT id FROM job")
    for (job,) in cursor.fetchall():
        try:
            os.write(3, f"job {job} handled".encode() + bytes([10]))
            state = "done"
        except OSError:
            state = "failed"
        cursor.execute(f"DELETE FROM job WHERE id = {job}")
        cursor.execute(sys.argv[1].format(job=job, state=state))
    db.commit()
    time.sleep(20)
"""


@pytest.mark.parametrize("is_serial", [True, False])
@pytest.mark.parametrize(
    ("database", "serial"),
    [("postgres", "serial"), ("sim:mysql", "int AUTO_INCREMENT"), ("sqlite", "integer")],
)
def test_a_serial_id_does_not_name_a_failed_job(tmp_path, request, database, serial, is_serial):
    if database == "postgres":
        request.getfixturevalue("real_server")
    (tmp_path / "worker.py").write_text(COUNTING_WORKER)
    key, insertion = "int", "INSERT INTO result VALUES ({job}, '{state}')"
    if is_serial:
        key, insertion = serial, "INSERT INTO result (state) VALUES ('{state}')"
    setup = f"CREATE TABLE job (id int); CREATE TABLE result (id {key} PRIMARY KEY, state text)"
    command = [find_binary(), "run", f"--on={database}", f"--setup={setup}", "--count=1"]
    command += ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled"]
    command += ["--faults=error", "--budget=1000", "--", sys.executable, "worker.py", insertion]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    report = " ".join((result.stdout + result.stderr).split())
    expected = "whether the failure is recorded" if is_serial else "error recorded, not retried"
    assert expected in report
