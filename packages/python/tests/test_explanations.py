"""The explanations of violations that episodes find."""

import re
import sys

import pytest
from test_locations import rowlock_run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs virtual time")

PRELUDE = """\
import asyncio, os, time, psycopg
URL = os.environ["DATABASE_URL"]
NEXT = "SELECT n FROM counter WHERE n > 0 LIMIT 1"
def handle(job):
    with open(os.environ["ROWLOCK_EVENT_FILE"], "w") as events:
        events.write(f"job {job[0]} handled\\n")
"""


def report_of(directory, worker, *options):
    """Returns the report of a failed check of a worker, on one line."""
    (directory / "worker.py").write_text(PRELUDE + worker)
    jobs = ["--enqueue=INSERT INTO counter VALUES ({n})", "--handled=job {n} handled"]
    options = [*jobs, "--fixes=auto", "--budget=3000", *options]
    finished = rowlock_run(directory, options, sys.executable, "worker.py")
    print(finished.stdout, finished.stderr)
    order = re.search(r"ROWLOCK_REPLAY=(\S+)", finished.stdout)[1]
    assert "with stage: episodes" in (directory / order).read_text()
    return " ".join(finished.stdout.split())


def test_a_double_claim_has_a_check_an_act_and_a_fix(tmp_path):
    worker = """\
db = psycopg.connect(URL, autocommit=True)
while True:
    if job := db.execute(NEXT).fetchone():
        db.execute("DELETE FROM counter WHERE n = %s", job)
        handle(job)
    time.sleep(1)
"""
    report = report_of(tmp_path, worker, "--only-series=1")
    for part in ["check: SELECT n", "act: deletes 0 rows", "Check then act", "add FOR UPDATE"]:
        assert part in report
    assert "→ 0 rows" not in report


@pytest.mark.long
def test_a_claim_that_writes_only_after_its_handler_gets_a_lock(tmp_path):
    worker = """\
db = psycopg.connect(URL)
while True:
    if job := db.execute(NEXT).fetchone():
        handle(job)
        db.execute("DELETE FROM counter WHERE n = %s", job)
    db.commit()
    time.sleep(1)
"""
    report = report_of(tmp_path, worker, "--only-series=1")
    assert "check: SELECT n" in report and "add FOR UPDATE" in report


def test_a_repetition_shows_the_rollback(tmp_path):
    worker = """\
db = psycopg.connect(URL)
while True:
    if job := db.execute(NEXT + " FOR UPDATE SKIP LOCKED").fetchone():
        handle(job)
        time.sleep(90)
    db.rollback()
    time.sleep(60)
"""
    report = report_of(tmp_path, worker, "--only-series=1")
    assert "its transaction is rolled back" in report
    assert "check:" not in report


@pytest.mark.long
def test_a_claim_that_has_timed_out_is_named(tmp_path):
    worker = """\
async def claim(db):
    cursor = await db.execute("DELETE FROM counter WHERE n > 0 RETURNING n")
    return await cursor.fetchall()
async def main():
    db = await psycopg.AsyncConnection.connect(URL, autocommit=True)
    while True:
        task = asyncio.create_task(claim(db))
        done, _ = await asyncio.wait([task], timeout=5)
        for job in await task:
            if done:
                handle(job)
        await asyncio.sleep(3000)
asyncio.run(main())
"""
    report = report_of(tmp_path, worker, "--only-series=2", "--count=1")
    assert "(worker.py:8) probably timed out or was canceled" in report


@pytest.mark.long
def test_a_job_that_is_released_too_early_shows_both_claims_and_no_race(tmp_path):
    (tmp_path / "worker.py").write_text(
        PRELUDE
        + """\
db, pooled = (psycopg.connect(URL, autocommit=True) for _ in range(2))
if pooled.execute("SELECT n FROM counter WHERE n < 0").fetchone():
    db.execute("UPDATE counter SET n = 0")
if db.execute("UPDATE counter SET n = -1 WHERE n >= 0").rowcount:
    handle([1])
"""
    )
    options = ["--at-most-once=job * handled", "--faults=none"]
    report = rowlock_run(tmp_path, options, sys.executable, "worker.py").stdout
    marked = [line for line in report.splitlines() if line.startswith("●")]
    assert sum("SET n = -1" in line for line in marked) == 2, report
    assert "Check then act" not in report


@pytest.mark.long
def test_two_tasks_of_one_process_get_a_check_also_in_the_verbose_report(tmp_path):
    worker = """\
async def work():
    db = await psycopg.AsyncConnection.connect(URL, autocommit=True)
    if job := await (await db.execute("SELECT n FROM counter")).fetchone():
        handle(job)
        await db.execute("DELETE FROM counter")
async def main():
    await asyncio.gather(work(), work())
asyncio.run(main())
"""
    (tmp_path / "worker.py").write_text(PRELUDE + worker)
    options = ["--at-most-once=job * handled", "--count=1", "--verbose"]
    report = rowlock_run(tmp_path, options, sys.executable, "worker.py").stdout
    assert "check worker.py:9" in " ".join(report.split()), report


@pytest.mark.long
def test_a_lease_can_begin_with_an_insert(tmp_path):
    worker = """\
db = psycopg.connect(URL, autocommit=True)
take = "INSERT INTO lease VALUES (1, now() + interval '30 s') ON CONFLICT (id) DO UPDATE "
if db.execute(take + "SET until = excluded.until WHERE lease.until < now()").rowcount:
    handle([1])
"""
    (tmp_path / "worker.py").write_text(PRELUDE + worker)
    table = "--rows=CREATE TABLE lease (id int PRIMARY KEY, until timestamptz)"
    options = [table, "--at-most-once=job * handled"]
    report = rowlock_run(tmp_path, options, sys.executable, "worker.py").stdout
    assert "Expired lease" in report, report


@pytest.mark.long
def test_advice_names_the_lines_inside_a_stored_function(tmp_path):
    function = """\
CREATE FUNCTION claim() RETURNS int LANGUAGE plpgsql AS $$ DECLARE job int; BEGIN
  SELECT n INTO job FROM counter WHERE n > 0;
  UPDATE counter SET n = -job WHERE abs(n) = job;
RETURN job; END $$;
"""
    worker = """\
db = psycopg.connect(URL, autocommit=True)
while True:
    if (job := db.execute("SELECT claim()").fetchone())[0]:
        handle(job)
    time.sleep(1)
"""
    (tmp_path / "claim.sql").write_text(function)
    report = report_of(tmp_path, worker, "--setup=claim.sql", "--only-series=1")
    assert "between the query at claim.sql:2 and the UPDATE at claim.sql:3" in report


def test_a_claim_in_one_statement_is_printed_once_with_its_subquery(tmp_path):
    condition = " AND ".join(f"n <> {number}" for number in range(1000, 1012))
    claim = f"UPDATE counter SET n = 1 WHERE 0 = (SELECT min(n) FROM counter WHERE {condition})"
    worker = f"""\
CLAIM = "{claim}"
if psycopg.connect(URL, autocommit=True).execute(CLAIM).rowcount:
    handle([1])
"""
    (tmp_path / "worker.py").write_text(PRELUDE + worker)
    options = ["--rows=INSERT INTO counter VALUES (0)", "--at-most-once=job * handled"]
    report = " ".join(rowlock_run(tmp_path, options, sys.executable, "worker.py").stdout.split())
    assert f"= check and act: {claim}" in report and "= act:" not in report
