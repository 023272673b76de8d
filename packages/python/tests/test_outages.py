"""Checks real processes under the faults `outage` and `shutdown`.

`pipeline/tests/workers` tests the other reactions to these faults, with workers in memory.
"""

import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from rowlock import find_binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

WORKER = Path(__file__).with_name("outage_worker.py")
ROWS = "CREATE TABLE job (id int, due timestamptz)"


def sweep(directory, fault, trait, *options, worker=WORKER, is_whole=False):
    """Injects a fault at each point, and returns the exit status and the report on one line."""
    command = [find_binary(), "run", f"--rows={ROWS}"]
    command += ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled"]
    faults = sorted({"delay", fault})
    extent = "--budget=12000" if is_whole else f"--only-series={len(faults) + 1}"
    command += [f"--faults={','.join(faults)}", extent, *options]
    command += ["--", sys.executable, worker, *trait.split()]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return result.returncode, " ".join((result.stdout + result.stderr).split())


@pytest.mark.parametrize(
    ("fault", "trait", "expected"),
    [
        ("outage", "gives-up", "the database refuses a new connection"),
        ("shutdown", "discards", "shutdown NEVER"),
    ],
)
def test_a_violation(tmp_path, fault, trait, expected):
    status, report = sweep(tmp_path, fault, trait, "-v")
    assert status == 1, report
    assert expected in report
    assert ("and ends within a second" in report) == (fault == "shutdown"), report
    # The other worker is made to crash only in order to test the stalled one.
    assert "crashed in step" not in report


PREPARING_WORKER = """
import os, time, psycopg
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    with db.transaction():
        if job := db.execute("SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED").fetchone():
            os.write(3, f"job {job[0]} handled\\n".encode())
            db.execute("DELETE FROM job WHERE id = %s", job, prepare=True)
    time.sleep(20)
"""


def test_a_statement_is_one_point_whether_or_not_it_was_just_prepared(tmp_path):
    worker = tmp_path / "worker.py"
    worker.write_text(PREPARING_WORKER)
    _, report = sweep(tmp_path, "crash", "", worker=worker)
    assert "at 3 of 3 places" in report


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "trait", "note"),
    [("outage", "spins", None), ("shutdown", "no-handler", "was ended by SIGTERM at once")],
)
def test_a_pass(tmp_path, fault, trait, note):
    # The workers may never overlap in the few episodes with a shutdown, so those alone are vacuous.
    status, report = sweep(tmp_path, fault, trait, is_whole=fault == "shutdown")
    assert status == 0, report
    assert "at 3 of 3 places" in report
    assert "faults at only" not in report
    assert "it is unknown whether" not in report
    assert "saw no sleep" not in report
    assert "your deployment must restart it" not in report
    assert report.count("note: outage_worker-") == bool(note), report
    assert (note or "") in report
    if fault == "shutdown":
        assert "shutdown twice" in report


@pytest.mark.long
@pytest.mark.usefixtures("real_server")
@pytest.mark.parametrize(("fault", "trait"), [("outage", "gives-up"), ("shutdown", "discards")])
def test_a_real_server_confirms_a_violation(tmp_path, fault, trait):
    _, report = sweep(tmp_path, fault, trait, "--confirm")
    assert "confirmed on PostgreSQL" in report
    assert "not confirmed" not in report


@pytest.mark.parametrize(("now", "is_assumed"), [("%(now)s", True), ("now()", False)])
def test_the_scope_says_that_a_lease_assumes_equal_clocks(rowlock, now, is_assumed):
    def take(url):
        with psycopg.connect(url, autocommit=True) as db:
            sql = f"UPDATE lease SET n = n + 1, due = {now} + interval '30 s' WHERE due < {now}"
            db.execute(sql, {"now": datetime.now(UTC)})

    rowlock.setup(
        "CREATE TABLE lease (n int, due timestamptz); INSERT INTO lease VALUES (0, '2000-01-01')"
    )
    rowlock.process(take, count=2).faults("none").never("two", "SELECT n FROM lease WHERE n > 1")
    assert ("all clocks equal" in str(rowlock.assert_holds())) == is_assumed
