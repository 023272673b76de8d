"""Checks functions that share a SQLite file through the fixture."""

import sys
import time
from functools import partial

import pytest
from sqlalchemy import create_engine

from rowlock._drivers import sqlite_file_for

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

SCHEMA = "CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0)"
RUNS_ONCE = ("a job runs once", "SELECT id FROM job WHERE runs > 1")


def claim(*, engine, locks):
    with engine.begin() as connection:
        if locks:
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        for (job,) in connection.exec_driver_sql("SELECT id FROM job WHERE runs = 0").all():
            # The stack logger must add no step after a sleep, or the report would lose its lines.
            time.sleep(1)
            connection.exec_driver_sql("UPDATE job SET runs = runs + 1 WHERE id = ?", (job,))


def test_two_configured_files_stay_separate(monkeypatch):
    monkeypatch.setenv("DATABASE_PATH", "/run/checked.db")
    numbers = {}
    files = [sqlite_file_for(name, numbers) for name in ("a", "b", "./a", "/run/checked.db")]
    assert files == ["/run/checked.db", "/run/checked.db.1", "/run/checked.db", "/run/checked.db"]


@pytest.mark.parametrize("locks", [False, True])
def test_a_claim_needs_begin_immediate(rowlock, tmp_path, locks):
    configured = tmp_path / "application.db"
    worker = partial(claim, engine=create_engine(f"sqlite:///{configured}"), locks=locks)
    rowlock.on("sqlite").setup(SCHEMA).process(worker, count=2).never(*RUNS_ONCE)
    if locks:
        rowlock.assert_holds()
    else:
        report = str(rowlock.assert_violated(RUNS_ONCE[0]))
        assert "UPDATE job" in report
        assert "test_sqlite.py:" in report
    assert not configured.exists()
