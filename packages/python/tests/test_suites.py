"""Tests what the user of pytest sees, by running pytest on a small project."""

import os
import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

SUITE = """
import os
import psycopg
from rowlock import Explorer

def increment(url):
    with psycopg.connect(url, autocommit=True) as connection:
        for number in range(int(os.environ.get("PADDING", "0"))):
            connection.execute(f"SELECT {number} AS padding")
        connection.execute("UPDATE counter SET n = " + os.environ.get("VALUE", "1"))

def check(explorer):
    explorer.setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)").faults("none")
    explorer.process(increment, count=int(os.environ.get("WORKERS", "2")))
    explorer.never("at most one", "SELECT n FROM counter WHERE n > 1").assert_holds()

def test_fixture(rowlock):
    check(rowlock)

def test_plain():
    check(Explorer())
"""
EXPECTED_VIOLATION = """
def test_expected(rowlock):
    rowlock.setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)").faults("none")
    rowlock.process(increment).never("zero", "SELECT n FROM counter WHERE n > 0").assert_violated()
"""
INHERITING_SUITE = """
import os
import psycopg

def insert(url):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("INSERT INTO seen VALUES (%s)", ["ROWLOCK_OPTIONS" in os.environ])

def test_environment(rowlock):
    rowlock.setup_command(["sh", "-c", 'test -z "$ROWLOCK_OPTIONS"'])
    rowlock.setup("CREATE TABLE seen (is_set boolean)").faults("none").process(insert)
    rowlock.allow_no_contention()
    rowlock.never("inherited", "SELECT 1 FROM seen WHERE is_set").assert_holds()
"""
BUG = {"VALUE": "n + 1"}
WARNINGS = "Warnings from Rowlock"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Returns a function that runs pytest with further variables, and returns its output."""
    monkeypatch.delenv("ROWLOCK_REGRESSIONS")
    (tmp_path / "test_counter.py").write_text(SUITE)
    (tmp_path / "pytest.ini").touch()

    def run_pytest(*arguments, **variables):
        command = [sys.executable, "-m", "pytest", "-p", "rowlock.pytest_plugin", *arguments]
        environment = {**os.environ, **variables}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        ).stdout

    return run_pytest


def test_a_variable_adds_options_to_every_check(run, tmp_path):
    options = "-v --html 'my report.html'"
    output = run("-v", ROWLOCK_OPTIONS=options, **BUG)
    assert "ROWLOCK_OPTIONS=-v pytest test_counter.py::test_plain\n" in output
    pages = list(tmp_path.glob("my report-*.html"))
    assert len(pages) == 2 and all(f"HTML report: {page}\n" in output for page in pages)
    assert "at most one" in (tmp_path / "my report.html").read_text(encoding="utf-8")

    output = run(ROWLOCK_OPTIONS=options)
    assert "2 passed" in output and all(f"HTML report: {page}\n" in output for page in pages)


def test_a_search_with_other_options_leaves_the_regression_alone(run, tmp_path):
    long_run = {**BUG, "PADDING": "15"}
    assert "ROWLOCK_OPTIONS=-v shows all" in run("-k", "fixture", **long_run)
    [file] = (tmp_path / "rowlock-regressions").iterdir()
    saved = file.read_bytes()
    output = run("-k", "fixture", ROWLOCK_OPTIONS="--steps --seed 2", WORKERS="3", **long_run)
    assert "1 failed" in output and "SELECT 7 AS padding" in output and "shows all" not in output
    assert file.read_bytes() == saved and "no longer applies" not in output
    assert "ROWLOCK_OPTIONS has changed the search" in output.partition(WARNINGS)[2]


def test_programs_do_not_inherit_the_variable(run, tmp_path):
    (tmp_path / "test_counter.py").write_text(INHERITING_SUITE)
    output = run(ROWLOCK_OPTIONS="-v")
    assert "1 passed" in output, output


def test_an_expected_violation_does_not_replace_the_report_of_a_failure(run, tmp_path):
    (tmp_path / "test_counter.py").write_text(SUITE + EXPECTED_VIOLATION)
    output = run("-k", "plain or expected", ROWLOCK_OPTIONS="--html report.html", **BUG)
    assert "1 failed, 1 passed" in output, output
    [failure] = tmp_path.glob("report-*plain*.html")
    assert (tmp_path / "report.html").read_bytes() == failure.read_bytes()


def test_a_regression_follows_its_test_and_is_reported_once_it_no_longer_applies(run, tmp_path):
    assert "2 failed" in run(**BUG)
    (tmp_path / "test_counter.py").rename(tmp_path / "test_renamed.py")
    assert "its order still fails" in run(**BUG)
    files = list((tmp_path / "rowlock-regressions").iterdir())
    assert len(files) == 2 and all("test_renamed" in file.name for file in files)

    output = run("-p", "xdist.plugin", "-n", "1", WORKERS="3")
    summary = output.partition(WARNINGS)[2]
    assert "2 passed" in summary, output
    assert "pytest test_renamed.py::test_plain\n" in summary
    for command in re.findall("to delete it: (.*)", summary):
        subprocess.run(command, shell=True, check=True)
    assert not list((tmp_path / "rowlock-regressions").iterdir())


def test_the_regression_of_a_renamed_test_is_reported_until_it_is_moved(run, tmp_path):
    assert "1 failed" in run("-k", "plain", **BUG)
    for old, new in [("test_plain", "test_plain_counter"), ("test_plain_counter", "test_count")]:
        (tmp_path / "test_counter.py").write_text(SUITE.replace("test_plain", new))
        summary = run(f"test_counter.py::{new}").partition(WARNINGS)[2]
        assert f"no longer has `{old}`" in summary and "1 passed" in summary
        [command] = re.findall("under a new name: (.*)", summary)
        subprocess.run(command, shell=True, check=True)
        assert "its order still fails" in run(f"test_counter.py::{new}", **BUG)
    assert WARNINGS not in run("-k", "fixture")
