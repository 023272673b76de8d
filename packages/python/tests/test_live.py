"""Tests the episodes with a function that polls forever.

`pipeline/tests/workers` tests the decisions of the episodes, with workers in memory.
"""

import functools
import itertools
import sys
import time

import psycopg
import pytest

from rowlock import report

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs virtual time"),
]

SCHEMA = "CREATE TABLE job (id int PRIMARY KEY)"
TAKE = "DELETE FROM job WHERE id = (SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id"


def work(url, autocommit):
    with psycopg.connect(url, autocommit=autocommit) as connection:
        while True:
            if job := connection.execute(TAKE).fetchone():
                report(f"job {job[0]} handled")
            connection.commit()
            time.sleep(600)


def queue(rowlock):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=False), count=2)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").faults("crash").budget(5000)
    return rowlock.at_least_once("no job is lost", "job {n} handled")


def test_a_double_claim_is_explained_by_the_claims_and_not_by_earlier_polls(rowlock):
    def claim(url):
        with psycopg.connect(url, autocommit=True) as connection:
            while True:
                connection.execute("SELECT count(*) FROM job")
                if job := connection.execute("SELECT id FROM job WHERE NOT done").fetchone():
                    connection.execute("UPDATE job SET done = true WHERE id = %s", job)
                    report(f"job {job[0]} handled")
                time.sleep(60)

    rowlock.setup("CREATE TABLE job (id int, done bool)").process(claim, count=2).faults("none")
    rowlock.enqueue("INSERT INTO job VALUES ({n}, false)").at_most_once("once", "job * handled")
    lines = rowlock.assert_violated("once").report.splitlines()
    (check,), (act,) = (
        [line for line, marker in itertools.pairwise(lines) if label in marker]
        for label in ("--- check:", "^^^ act:")
    )
    assert "SELECT id FROM job WHERE NOT done" in check
    assert "UPDATE job SET done = true" in act


def test_workers_whose_polls_are_apart_race_without_a_fault(rowlock):
    def claim(url):
        with psycopg.connect(url, autocommit=True) as connection:
            time.sleep(connection.execute("SELECT nextval('starts')").fetchone()[0] / 2)
            while True:
                if job := connection.execute("SELECT id FROM job").fetchone():
                    connection.execute("DELETE FROM job WHERE id = %s", job)
                    report(f"job {job[0]} handled")
                time.sleep(1)

    rowlock.setup(f"{SCHEMA}; CREATE SEQUENCE starts").process(claim, count=2).faults("none")
    rowlock.enqueue("INSERT INTO job VALUES ({n})").handled("job {n} handled").budget(5000)
    rowlock.assert_violated("only a fault repeats a job")


def test_a_session_is_terminated_while_it_guards_a_job(rowlock):
    def guarded(url):
        connection = psycopg.connect(url, autocommit=True)
        guard = psycopg.connect(url, autocommit=True)
        while True:
            if guard.execute("SELECT pg_try_advisory_lock(1)").fetchone()[0]:
                if job := connection.execute("SELECT id FROM job").fetchone():
                    report(f"job {job[0]} handled")
                    time.sleep(900)
                    connection.execute("DELETE FROM job WHERE id = %s", job)
                guard.execute("SELECT pg_advisory_unlock(1)")
            time.sleep(600)

    rowlock.setup(SCHEMA).process(guarded, count=2).faults("kill").budget(5000)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").at_most_once("once", "job * handled")
    rowlock.assert_violated("once")


def test_the_ping_of_a_worker_fails_after_an_idle_timeout(rowlock):
    def pinging(url):
        while True:
            with psycopg.connect(url, autocommit=True) as connection:
                connection.execute("SET idle_session_timeout = '5s'")
                if job := connection.execute(TAKE).fetchone():
                    report(f"job {job[0]} handled")
                    time.sleep(6)
                    try:
                        connection.execute("")
                    except psycopg.OperationalError:
                        report(f"job {job[0]} handled")
            time.sleep(600)

    rowlock.setup(SCHEMA).process(pinging).allow_no_contention().faults("none").budget(3000)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").at_most_once("once", "job * handled")
    rowlock.assert_violated("once")


def test_faults_are_aimed_at_writes_behind_a_pooler(rowlock):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=True)).pooler(2)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").faults("drop").budget(5000)
    # The verdict is `vacuous` unless a connection was lost at a statement that is known to write.
    rowlock.at_most_once("once", "job * handled").allow_no_contention().assert_no_violation()


def test_a_pass_is_not_called_holds(rowlock, request):
    result = queue(rowlock).seed(2).assert_no_violation()
    assert result.verdict == "no-violation"
    assert result.report.startswith("no violation in ")
    assert "\ncrash  no violation" in result.claim
    assert request.node.user_properties == [("rowlock_no_violation", result.report)]
    assert result.live["jobs"] >= 20
    with pytest.raises(AssertionError, match=r"found no-violation\n.*assert_no_violation"):
        rowlock.assert_holds()


def test_a_pass_is_short_but_keeps_all_notes(rowlock):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=False), count=2)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").handled("job {n} handled")
    result = rowlock.faults("none").budget(3000).assert_no_violation()
    assert "\nscope: PostgreSQL 18; 2 copies of work; no faults; more in" in result.report
    assert any(note not in result.report for note in result.notes)
    assert result.scope and result.scope not in result.report


def test_a_lost_job_is_reported_with_its_story(rowlock):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=True), count=2)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").handled("job {n} handled").faults("crash")
    result = rowlock.budget(5000).assert_violated("no job is lost")
    assert "What happened to job" in result.report and "FAULT: crashes" in result.report
    assert "found in random run" in result.notes[0] and "found in random run" not in result.report


def test_a_pass_names_the_known_differences_that_apply(rowlock):
    explorer = queue(rowlock).faults("none").budget(4000)
    explorer.setup("ALTER TABLE job ADD place point DEFAULT '(1, 2)'")
    explorer.enqueue("INSERT INTO job VALUES ({n}, '(3, 4)')")
    assert "kept as it was written" in " ".join(explorer.assert_no_violation().report.split())


PRODUCER = """
import os, sys, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
for count, line in enumerate(sys.stdin, 1):
    assert int(line) == count, "one process gets all jobs"
    connection.execute("INSERT INTO job VALUES (%s)", [count])
"""


def test_one_producer_adds_all_jobs(rowlock):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=False), count=2)
    rowlock.enqueue_command([sys.executable, "-c", PRODUCER]).faults("none").budget(4000)
    rowlock.at_least_once("no job is lost", "job {n} handled")
    assert rowlock.assert_no_violation().live["jobs"] >= 10
