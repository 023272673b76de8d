"""Tests the regression files of the fixture, on each kind of backend."""

import os
import shlex
import sqlite3
import sys

import psycopg
import pytest

from rowlock import Explorer, _identity

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")


def new_run(project, database, is_fixed):
    """Returns the first check of this test, as a new run of pytest would make it."""

    def increment(url):
        path = os.environ.get("DATABASE_PATH")
        with sqlite3.connect(path) if database == "sqlite" else psycopg.connect(url) as connection:
            old = connection.execute("SELECT n FROM counter").fetchall()[0][0]
            connection.execute(f"UPDATE counter SET n = {'n' if is_fixed else old} + 1")

    _identity._checks_per_test.clear()
    explorer = Explorer(project=project).on(database).faults("none").process(increment, count=2)
    explorer.setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
    return explorer.at_end("both count", "SELECT n FROM counter WHERE n <> 2")


@pytest.mark.parametrize(
    "database", ["sim:postgres", "sqlite", pytest.param("postgres", marks=pytest.mark.long)]
)
def test_a_failure_is_tried_first_but_proves_nothing(database, tmp_path, monkeypatch, request):
    if database == "postgres":
        request.getfixturevalue("real_server")
    monkeypatch.delenv("ROWLOCK_REGRESSIONS")
    report = new_run(tmp_path, database, False).assert_violated().report
    assert not list(tmp_path.iterdir())

    for expected in ["this order is saved in", "only the saved order was run"]:
        with pytest.raises(AssertionError, match=expected):
            new_run(tmp_path, database, False).assert_holds()
    [file] = (tmp_path / "rowlock-regressions").iterdir()
    assert "counter" not in file.read_text()
    fixed = new_run(tmp_path, database, True)
    assert "no longer fails" in fixed.assert_holds().report
    assert any("no longer fails" in text for _, text in request.node.user_properties)

    variable, *command = shlex.split(report.partition("replay it: ")[2].splitlines()[0])
    assert command == ["pytest", request.node.nodeid]
    monkeypatch.setenv(*variable.split("=", 1))
    with pytest.raises(AssertionError, match="found incomplete"):
        new_run(tmp_path, database, True).assert_holds()


def test_the_report_says_that_a_file_was_overwritten(tmp_path, monkeypatch):
    monkeypatch.delenv("ROWLOCK_REGRESSIONS")
    for is_replaced in [False, True]:
        with pytest.raises(AssertionError, match="this order is saved in") as failure:
            new_run(tmp_path, "sim:postgres", False).assert_holds()
        assert ("replaces the order" in " ".join(str(failure.value).split())) == is_replaced
        [file] = (tmp_path / "rowlock-regressions").iterdir()
        file.write_text("an order that no longer applies")
