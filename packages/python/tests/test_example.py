"""The example of the guide."""

import psycopg

SCHEMA = """
CREATE TABLE job (id int PRIMARY KEY, runs int NOT NULL DEFAULT 0);
INSERT INTO job (id) VALUES (1), (2), (3);
"""
NEXT_JOB = "SELECT id FROM job WHERE runs = 0 ORDER BY id LIMIT 1"
RUN_TWICE = "SELECT id FROM job WHERE runs > 1"


def claim(url, query=NEXT_JOB + " FOR UPDATE SKIP LOCKED"):
    with psycopg.connect(url) as connection:
        if job := connection.execute(query).fetchone():
            connection.execute("UPDATE job SET runs = runs + 1 WHERE id = %s", job)


def test_a_job_runs_once(rowlock):
    rowlock.setup(SCHEMA).process(claim, count=3)
    rowlock.never("a job runs twice", RUN_TWICE).assert_holds()


def test_without_the_lock_a_job_runs_twice(rowlock):
    rowlock.setup(SCHEMA).process(lambda url: claim(url, NEXT_JOB), count=2)
    rowlock.never("a job runs twice", RUN_TWICE).assert_violated("a job runs twice")
