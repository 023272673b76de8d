"""The live mode, with a function that polls forever."""

import contextlib
import functools
import itertools
import re
import select
import sys
import threading
import time

import psycopg
import pytest

from rowlock import RowlockError, report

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


def queue(rowlock, autocommit):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=autocommit), count=2)
    rowlock.enqueue("INSERT INTO job VALUES ({n})").faults("crash").budget(5000)
    return rowlock.at_least_once("no job is lost", "job {n} handled")


def test_a_crash_loses_a_job_that_is_deleted_first(rowlock):
    result = queue(rowlock, autocommit=True).assert_violated("no job is lost")
    assert "crashes" in result.report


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


def claiming_queue(rowlock, claim):
    """Returns the check of a worker that takes its jobs with `claim`, without faults."""

    def worker(url):
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("LISTEN jobs")
            while True:
                if job := connection.execute(claim).fetchone():
                    report(f"job {job[0]} handled")
                    connection.execute("DELETE FROM job WHERE id = %s", job)
                else:
                    select.select([connection], [], [], 600)

    rowlock.setup("CREATE TABLE job (id int, created timestamptz, taken bool)")
    rowlock.enqueue("INSERT INTO job VALUES ({n}, now(), false); NOTIFY jobs")
    return rowlock.process(worker, count=2).handled("job {n} handled").faults("none").budget(5000)


def claim_where(condition):
    return (
        "UPDATE job SET taken = true WHERE id = "
        f"(SELECT id FROM job WHERE {condition} ORDER BY id LIMIT 1 FOR UPDATE) RETURNING id"
    )


def test_a_lease_that_counts_from_the_creation_repeats_a_job_of_a_backlog(rowlock):
    claim = claim_where("NOT taken OR created < now() - interval '30 seconds'")
    result = claiming_queue(rowlock, claim).assert_violated("only a fault repeats a job")
    assert "40 s old when the workers start" in " ".join(result.report.split())


def test_a_queue_may_expire_the_jobs_of_a_backlog(rowlock):
    claim = claim_where("NOT taken AND created > now() - interval '30 seconds'")
    result = claiming_queue(rowlock, claim).assert_no_violation()
    assert "unless they are meant to expire" in " ".join(result.report.split())


def batch_queue(rowlock, size, sleeps=1, budget=10_000, seconds=2):
    """Returns the check of a worker that leases `size` jobs for 30 s. Each takes `seconds`."""

    def worker(url):
        claim = (
            "UPDATE job SET due = now() + interval '30 seconds' WHERE id IN (SELECT id FROM job "
            "WHERE due <= now() ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED) RETURNING id"
        )
        with psycopg.connect(url, autocommit=True) as connection:
            while True:
                for job in connection.execute(claim, [size]).fetchall():
                    for _ in range(sleeps):
                        time.sleep(seconds / sleeps)
                    report(f"job {job[0]} handled")
                    connection.execute("DELETE FROM job WHERE id = %s", job)
                time.sleep(5)

    rowlock.setup("CREATE TABLE job (id int, due timestamptz)")
    rowlock.enqueue("INSERT INTO job VALUES ({n}, now())")
    return rowlock.process(worker, count=2).handled("job {n} handled").faults("none").budget(budget)


# With a longer queue than one batch, both workers would be busy when their leases expire.
@pytest.mark.parametrize(("size", "seconds"), [(6, 8), (18, 2), (40, 2)])
def test_a_full_batch_outlasts_its_lease(rowlock, monkeypatch, size, seconds):
    monkeypatch.setenv("ROWLOCK_FIXES", "auto")
    check = batch_queue(rowlock, size, seconds=seconds)
    result = check.assert_violated("only a fault repeats a job")
    text = " ".join(result.report.split())
    assert f"{size} jobs are waiting when the workers start" in text
    assert "Its deadline passed, and" in text
    assert "finish each job before its lease ends" in text


@pytest.mark.parametrize(("size", "seconds", "sleeps"), [(13, 2, 10), (6, 4.8, 20)])
def test_the_sleeps_of_a_batch_are_not_prolonged(rowlock, size, seconds, sleeps):
    result = batch_queue(rowlock, size, sleeps, seconds=seconds).assert_no_violation()
    text = " ".join(result.report.split())
    assert "a full batch" not in text
    took = re.search(rf"the workers needed ([\d.]+) s for {size} waiting jobs", text)
    # The time is rounded, and includes the start of the workers.
    assert 0 <= float(took[1]) - size * seconds <= 2


def pooled_queue(rowlock, claims_early, seconds=20, lease=30, poll=5):
    """Returns the check of a worker with four handlers, whose jobs take `seconds` each.

    `lease` and `poll` are in seconds too. With `claims_early`, the worker claims a job before it
    waits for a free handler.
    """

    def worker(url):
        release = f"UPDATE job SET since = NULL WHERE since < now() - interval '{lease} seconds'"
        claim = (
            "UPDATE job SET since = now() WHERE id = (SELECT id FROM job "
            "WHERE since IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id"
        )
        free = threading.Semaphore(4)

        def handle(job):
            # The lateness of several timers adds up.
            for _ in range(40):
                time.sleep(seconds / 40)
            report(f"job {job} handled")
            connection.execute("DELETE FROM job WHERE id = %s", [job])
            free.release()

        with psycopg.connect(url, autocommit=True) as connection:
            while True:
                if not claims_early:
                    free.acquire()
                    free.release()
                connection.execute(release)
                if job := connection.execute(claim).fetchone():
                    free.acquire()
                    threading.Thread(target=handle, args=job).start()
                else:
                    time.sleep(poll)

    rowlock.setup("CREATE TABLE job (id int, since timestamptz)")
    rowlock.enqueue("INSERT INTO job VALUES ({n})")
    return rowlock.process(worker, count=2).handled("job {n} handled").faults("none").budget(10_000)


def test_a_lease_expires_while_its_job_waits_for_a_free_handler(rowlock, monkeypatch):
    monkeypatch.setenv("ROWLOCK_FIXES", "auto")
    result = pooled_queue(rowlock, claims_early=True).assert_violated("only a fault repeats a job")
    text = " ".join(result.report.split())
    assert "10 jobs are waiting when the workers start" in text
    assert "finish each job before its lease ends" in text


def test_a_worker_that_claims_only_for_a_free_handler_passes(rowlock):
    result = pooled_queue(rowlock, claims_early=False).assert_no_violation()
    assert "the rows of 8 jobs before they finish one" in result.report


def test_late_timers_do_not_repeat_a_job_that_lasts_for_thousands_of_polls(rowlock):
    check = pooled_queue(rowlock, claims_early=False, seconds=118, lease=120, poll=0.15)
    result = check.faults("delay").budget(20_000).check()
    # The run with timers on time may need more steps than the budget has left.
    assert result.verdict in ("no-violation", "incomplete"), result.report
    assert "after Rowlock had let timers fire late" in " ".join(result.report.split())


def test_a_note_says_that_the_budget_has_not_filled_a_batch(rowlock):
    result = batch_queue(rowlock, 20, sleeps=20, budget=3000).assert_no_violation()
    assert "does not cover as many jobs as the workers can take" in " ".join(result.report.split())


def test_the_report_on_a_job_from_the_setup_shows_no_added_job(rowlock):
    def worker(url):
        release = "UPDATE job SET since = NULL WHERE since < now() - interval '30 seconds'"
        claim = (
            "UPDATE job SET since = now() WHERE id = "
            "(SELECT id FROM job WHERE since IS NULL ORDER BY id LIMIT 1 FOR UPDATE) RETURNING id"
        )
        with psycopg.connect(url, autocommit=True) as connection:
            while True:
                connection.execute(release)
                for job in connection.execute(claim).fetchall():
                    time.sleep(40 if job[0] == 1001 else 1)
                    report(f"job {job[0]} handled")
                    connection.execute("DELETE FROM job WHERE id = %s", job)
                time.sleep(5)

    # The workers handle some added jobs before this one is released.
    rowlock.setup(
        "CREATE TABLE job (id int, since timestamptz);"
        "INSERT INTO job VALUES (1001, now() + interval '5 minutes')"
    )
    rowlock.enqueue("INSERT INTO job VALUES ({n})").process(worker, count=2)
    rowlock.handled("job {n} handled")
    result = rowlock.at_most_once("once", "job * handled").faults("none").assert_violated("once")
    assert "1 row (1001)" in result.report
    assert "(add job" not in result.report


def test_listening_workers_find_several_jobs_at_once(rowlock):
    # The worker handles only the first of the jobs that this takes.
    claim = "UPDATE job SET taken = true WHERE NOT taken RETURNING id"
    result = claiming_queue(rowlock, claim).assert_violated("no job is lost")
    assert "episode 4 of series 1" in " ".join(result.report.split())


def serializable_queue(rowlock, attempts):
    """Returns the check of a worker that tries this many times to delete a finished job."""

    def execute(connection, *statement):
        with contextlib.suppress(psycopg.errors.SerializationFailure):
            with connection.transaction():
                row = connection.execute(*statement).fetchone()
            return row

    def lease(url):
        claim = (
            "UPDATE job SET due = now() + interval '10 minutes' "
            "WHERE id = (SELECT min(id) FROM job WHERE due <= now()) RETURNING id"
        )
        with psycopg.connect(url, autocommit=True) as connection:
            connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
            while True:
                if job := execute(connection, claim):
                    report(f"job {job[0]} handled")
                    for _ in range(attempts):
                        if execute(connection, "DELETE FROM job WHERE id = %s RETURNING id", job):
                            break
                time.sleep(1)

    rowlock.setup("CREATE TABLE job (id int, due timestamptz)").process(lease, count=2)
    rowlock.enqueue("INSERT INTO job VALUES ({n}, now())").handled("job {n} handled")
    return rowlock.faults("delay").budget(10000)


def test_late_timers_do_not_excuse_an_acknowledgment_that_fails_in_a_rare_race(rowlock):
    result = serializable_queue(rowlock, attempts=1).assert_violated("only a fault repeats a job")
    assert "error 40001" in result.report


def test_a_pass_says_that_larger_tables_can_cause_more_serialization_failures(rowlock):
    result = serializable_queue(rowlock, attempts=100).assert_no_violation()
    assert "a worker got a serialization failure" in result.report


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
    result = queue(rowlock, autocommit=False).seed(2).assert_no_violation()
    assert result.verdict == "no-violation"
    assert result.report.startswith("no violation in ")
    assert "\ncrash  no violation" in result.claim
    assert request.node.user_properties == [("rowlock_no_violation", result.report)]
    assert result.live["jobs"] >= 20
    with pytest.raises(AssertionError, match=r"found no-violation\n.*assert_no_violation"):
        rowlock.assert_holds()


def test_a_pass_names_the_known_differences_that_apply(rowlock):
    explorer = queue(rowlock, autocommit=False).faults("none").budget(4000)
    explorer.setup("ALTER TABLE job ADD place point DEFAULT '(1, 2)'")
    explorer.enqueue("INSERT INTO job VALUES ({n}, '(3, 4)')")
    assert "kept as it was written" in " ".join(explorer.assert_no_violation().report.split())


PRODUCER = """
import os, sys, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=sys.argv[1] != "forgets")
for count, line in enumerate(sys.stdin, 1):
    assert int(line) == count, "one process gets all jobs"
    if sys.argv[1] == "rolls back":
        connection.execute(f"BEGIN; INSERT INTO job VALUES ({count}); ROLLBACK")
    else:
        connection.execute("INSERT INTO job VALUES (%s)", [count])
"""


def queue_with_producer(rowlock, behavior):
    rowlock.setup(SCHEMA).process(functools.partial(work, autocommit=False), count=2)
    rowlock.enqueue_command([sys.executable, "-c", PRODUCER, behavior]).faults("none").budget(4000)
    return rowlock.at_least_once("no job is lost", "job {n} handled")


def test_one_producer_adds_all_jobs(rowlock):
    assert queue_with_producer(rowlock, "commits").assert_no_violation().live["jobs"] >= 10


@pytest.mark.parametrize("behavior", ["forgets", "rolls back", "{n}"])
def test_a_producer_that_does_not_commit_is_not_blamed_on_the_workers(rowlock, behavior):
    with pytest.raises(RowlockError, match="without having committed job 1"):
        queue_with_producer(rowlock, behavior).assert_no_violation()
