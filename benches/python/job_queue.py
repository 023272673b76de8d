"""A correct job queue on psycopg, and the test that checks it with Rowlock."""

import os

import psycopg

WORKERS = 3
SETUP = """
DROP TABLE IF EXISTS job;
CREATE TABLE job (id int PRIMARY KEY, runs int NOT NULL DEFAULT 0);
"""
JOBS = "INSERT INTO job (id) VALUES (1), (2), (3)"
NOT_RUN_ONCE = "SELECT id FROM job WHERE runs <> 1"


def run_next(connection):
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT id FROM job WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
        )
        job = cursor.fetchone()
        if job:
            cursor.execute("UPDATE job SET runs = runs + 1 WHERE id = %s", job)
    connection.commit()
    return job


def claim(url):
    """Runs one job."""
    with psycopg.connect(url) as connection:
        run_next(connection)


def drain(url):
    """Runs jobs until none is available."""
    with psycopg.connect(url) as connection:
        while run_next(connection):
            pass


WORKLOADS = {"claim": claim, "drain": drain}


def test_every_job_runs_once(rowlock):
    rowlock.setup(SETUP + JOBS).process(WORKLOADS[os.environ["WORKLOAD"]], count=WORKERS)
    rowlock.at_end("a job did not run once", NOT_RUN_ONCE).assert_holds()
