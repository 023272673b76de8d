"""Confirms the failures of workers on a real PostgreSQL whose clock Rowlock sets."""

import subprocess
import sys
from pathlib import Path

import pytest

from rowlock import find_binary

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor"),
    pytest.mark.usefixtures("real_server"),
]

# Only the simulator has such large transaction IDs.
SCHEMA = """
CREATE TABLE job (id int PRIMARY KEY, due timestamptz NOT NULL DEFAULT '-infinity');
CREATE TABLE backend AS SELECT txid_current() > 1000000 AS is_simulated;
"""

WORKER = """
import datetime, os, sys, time, psycopg
now, due, handler_seconds = sys.argv[1:]
claim = f'''UPDATE job SET due = {due} FROM backend WHERE id = (
    SELECT id FROM job WHERE due < {now} LIMIT 1 FOR UPDATE SKIP LOCKED
) RETURNING id'''
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    if job := db.execute(claim, {"now": datetime.datetime.now(datetime.timezone.utc)}).fetchone():
        time.sleep(int(handler_seconds))
        os.write(3, f"job {job[0]} handled\\n".encode())
        db.execute("DELETE FROM job WHERE id = %s", job)
    else:
        time.sleep(int(handler_seconds) / 3)
"""


def confirm(directory: Path, options: list[str], arguments: list[str]) -> str:
    """Checks the worker with these arguments, and returns the report of its failure on one line."""
    (directory / "schema.sql").write_text(SCHEMA)
    (directory / "worker.py").write_text(WORKER)
    command = [find_binary(), "run", "--setup=schema.sql", "--confirm", *options]
    command += ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled"]
    command += ["--", sys.executable, "worker.py", *arguments]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    report = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == 1, report
    return report


@pytest.mark.parametrize("now", ["now()", "%(now)s"], ids=["server", "program"])
def test_a_long_lease_expires_on_either_clock_without_a_wait(tmp_path: Path, now: str) -> None:
    report = confirm(tmp_path, ["--faults=none"], [now, f"{now} + interval '500 s'", "600"])
    assert "none TWICE" in report
    assert "1 of 1 counterexample confirmed" in report
    # The search has found the failure, so the server has followed its steps.
    assert "the same result at every step" in report
    assert "of real time" not in report


@pytest.mark.long
@pytest.mark.parametrize(
    ("real_lease", "answer"),
    [("'infinity'", "1 of 1"), ("now() + interval '1 hour'", "0 of 1")],
    ids=["faulty", "corrected"],
)
def test_a_lost_job_is_confirmed_only_if_no_lease_brings_it_back(
    tmp_path: Path, real_lease: str, answer: str
) -> None:
    # The simulator sees a claim that never ends, whichever worker the server gets.
    due = f"CASE WHEN is_simulated THEN 'infinity' ELSE {real_lease} END"
    report = confirm(tmp_path, ["--faults=delay,shutdown", "--only-series=3"], ["now()", due, "3"])
    assert "shutdown NEVER" in report
    assert f"{answer} counterexample confirmed" in report
    assert ("not checked on PostgreSQL" in report) == (answer == "0 of 1"), report
