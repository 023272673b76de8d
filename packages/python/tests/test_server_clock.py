"""Confirms failures and replays schedules on a real PostgreSQL whose clock Rowlock sets."""

import json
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


HEADER = """rowlock schedule 1
title: Time passes
scenario: absent.toml
property: nothing expires
database: postgres
isolation: read committed
process holder
"""

# The server cannot pause at this point, so the replay falls back to free rounds.
UNFORCED = """granularity: row
setup: CREATE TABLE lease AS SELECT now() + interval '1 day' AS due

events
holder first #0: DELETE FROM lease WHERE due < now()
  -> 0 affected
+86401000000us
holder second #1: DELETE FROM lease WHERE due < now()
  -> pauses before 'calling now'
holder continues second
  -> 1 affected
  tag 'DELETE'
"""

# The waiter is suspended from the rollback until it resumes.
LATE_WAITER = """process waiter
setup: CREATE TABLE job AS SELECT 1 AS id

events
holder begin #0: BEGIN
  -> ok
holder take #1: DELETE FROM job
  -> 1 affected
waiter limit #0: SET lock_timeout = '1h'
  -> ok
waiter take #1: DELETE FROM job
  -> waits for holder
+1800000000us
holder undo #2: ROLLBACK
  -> ok
+3600000000us
waiter resumes take
  -> 1 affected
  tag 'DELETE'
"""


def replay_statements(directory: Path, schedule: str) -> dict[str, object]:
    """Replays a schedule on a temporary server, and returns its result."""
    path = directory / "time.schedule"
    path.write_text(HEADER + schedule)
    command = [find_binary(), "replay", path, "--on=postgres", "--format=json"]
    # A wait in real time would otherwise block the tests for a day.
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    assert result.stdout, result.stderr
    return dict(json.loads(result.stdout.splitlines()[0]))


def test_each_free_round_skips_its_waits_from_the_same_time(tmp_path: Path) -> None:
    result = replay_statements(tmp_path, UNFORCED)
    assert result["verdict"] == "reproduced", result
    assert result["reproduced"] == result["rounds"] != 1


def test_a_suspended_waiter_gets_the_timeout_that_was_skipped(tmp_path: Path) -> None:
    result = replay_statements(tmp_path, LATE_WAITER)
    assert str(result.get("got")).startswith("error 55P03"), result
