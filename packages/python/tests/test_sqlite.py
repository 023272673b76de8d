"""Checks functions that share a SQLite file through the fixture."""

import os
import sqlite3
import sys
import time
from functools import partial

import pytest
from sqlalchemy import create_engine

from rowlock import report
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
        text = str(rowlock.assert_violated(RUNS_ONCE[0]))
        assert "UPDATE job" in text
        assert "test_sqlite.py:" in text
    assert not configured.exists()


@pytest.mark.parametrize("pragma", ["data_version", "page_count"])
def test_a_pragma_sees_a_write_to_a_table_that_its_connection_has_not_used(rowlock, pragma):
    def connect():
        return sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)

    def watcher(_url):
        db = connect()
        values = [db.execute(f"PRAGMA {pragma}").fetchone() for _ in range(6)]
        if values[4] != values[5]:
            report("changed")

    def writer(_url):
        connect().execute("INSERT INTO job VALUES (2, zeroblob(20000))")

    rowlock.on("sqlite").setup(SCHEMA).process(watcher).process(writer)
    rowlock.never_reports("unchanged", "changed").assert_violated("unchanged")


def test_a_pause_between_the_writes_of_an_event_does_not_end_it(rowlock):
    def worker(_url):
        sqlite3.connect(os.environ["DATABASE_PATH"]).execute("SELECT * FROM job").fetchall()
        with open(os.environ["ROWLOCK_EVENT_FILE"], "ab", buffering=0) as events:
            for part in [b"job ", b"1", b" lost", b"\n"]:
                events.write(part)

    rowlock.on("sqlite").setup(SCHEMA).process(worker)
    rowlock.never_reports("no loss", "job * lost").assert_violated("no loss")


def test_transactions_in_exclusive_mode_without_a_journal_do_not_pass(rowlock):
    def worker(_url):
        db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
        for setting in ("locking_mode = EXCLUSIVE", "journal_mode = OFF", "synchronous = OFF"):
            db.execute(f"PRAGMA {setting}")
        db.execute("UPDATE job SET runs = 2")
        db.execute("UPDATE job SET runs = 1")
        db.close()

    result = rowlock.on("sqlite").setup(SCHEMA).process(worker).never(*RUNS_ONCE).check()
    assert result.verdict == "incomplete"
    assert "locking_mode" in result.report
