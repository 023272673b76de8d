"""Confirms the failures of workers on a real PostgreSQL whose clock Rowlock sets."""

import os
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
now, due, handler_seconds, poll_seconds = sys.argv[1:]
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
        time.sleep(int(poll_seconds))
"""


def confirm(directory: Path, options: list[str], arguments: list[str], replay: str = "") -> str:
    """Checks the worker with these arguments, and returns the report of its failure on one line."""
    (directory / "schema.sql").write_text(SCHEMA)
    (directory / "worker.py").write_text(WORKER)
    command = [find_binary(), "run", "--setup=schema.sql", "--confirm", *options]
    command += ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled"]
    command += ["--", sys.executable, "worker.py", *arguments]
    variables = os.environ | {"ROWLOCK_REPLAY": replay}
    result = subprocess.run(
        command, cwd=directory, env=variables, capture_output=True, text=True, check=False
    )
    report = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == 1, report
    return report


@pytest.mark.parametrize(
    "now", ["now()", pytest.param("%(now)s", marks=pytest.mark.long)], ids=["server", "program"]
)
def test_a_long_lease_expires_on_either_clock_without_a_wait(tmp_path: Path, now: str) -> None:
    arguments = [now, f"{now} + interval '3000 s'", "3600", "300"]
    report = confirm(tmp_path, ["--faults=none"], arguments)
    assert "none TWICE" in report
    assert "1 of 1 counterexample confirmed" in report
    # The search has found the failure, so the server has followed its steps.
    assert "found in episode" not in report
    assert "of real time" not in report


def lose_job(directory: Path, real_due: str, replay: str = "") -> str:
    """Confirms a job whose claim never ends on the simulator, but at `real_due` on a server."""
    due = f"CASE WHEN is_simulated THEN timestamptz 'infinity' ELSE {real_due} END"
    options = ["--faults=delay,shutdown", "--only-series=3", "--write-schedules=saved"]
    report = confirm(directory, options, ["now()", due, "3", "20"], replay)
    assert "violated: no job is lost" in report
    return report


@pytest.mark.long
def test_a_lost_job_is_confirmed_also_in_a_replay(tmp_path: Path) -> None:
    assert "1 of 1 counterexample confirmed" in lose_job(tmp_path, "'infinity'")
    (saved,) = (tmp_path / "saved").iterdir()
    assert "1 of 1 counterexample confirmed" in lose_job(tmp_path, "'infinity'", str(saved))


@pytest.mark.long
def test_a_lost_job_is_not_confirmed_if_a_lease_brings_it_back(tmp_path: Path) -> None:
    report = lose_job(tmp_path, "now() + interval '1 hour'")
    assert "not checked on PostgreSQL" in report
    assert "0 of 1 counterexample confirmed" in report
