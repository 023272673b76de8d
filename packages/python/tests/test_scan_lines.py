"""Checks which lines a scan of ``scan_lines`` names as the check and the act of each race."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).with_name("scan_lines")


def comment_at(statement):
    """Returns the comment at the end of the line of a check or an act, if it has one."""
    if not (location := statement.get("location")):
        return None
    line = (PROJECT / location["file"]).read_text().splitlines()[location["line"] - 1]
    return line.partition("  # ")[2] or None


@pytest.fixture
def scan(tmp_path, real_server):
    """Returns a function that scans some tests, and returns the comments at each check and act."""

    def run(tests, **variables):
        report = tmp_path / "report.json"
        command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider"]
        command += ["suite.py", "-k", tests, "--rowlock-scan", "--rowlock-on=postgres"]
        command += ["--rowlock-fixes=never", "--rowlock-format=json", f"--rowlock-output={report}"]
        project = shutil.copytree(PROJECT, tmp_path / "project")
        subprocess.run(command, cwd=project, env={**os.environ, **variables})
        objects = [json.loads(line) for line in report.read_text().splitlines()]
        assert {each["type"] for each in objects} == {"finding", "raced", "summary"}
        findings = [each for each in objects if each["type"] == "finding"]
        blames = [blame for finding in findings for blame in finding["blame"]]
        return {(comment_at(blame["check"]), comment_at(blame["act"])) for blame in blames}

    return run


@pytest.mark.long
def test_a_validation_function_holds_the_check_for_all_its_models(scan):
    assert {check for check, _ in scan("test_validation")} == {"validation"}


def test_a_deletion_is_not_blamed_for_a_save_that_brings_the_row_back(scan):
    assert scan("test_edit or test_delete") == {("lookup to edit", "save")}


@pytest.mark.long
def test_a_call_of_the_base_class_is_not_a_line_of_the_project(scan):
    assert scan("test_form or test_delete") == {(None, None)}


@pytest.mark.long
def test_a_read_of_the_session_is_not_a_line_of_the_project(scan):
    assert scan("test_session") == {(None, "link from the session")}


@pytest.mark.long
def test_an_increment_is_blamed_on_the_function_that_decides_on_it(scan):
    assert scan("test_like") == {("lookup to like", "like")}


@pytest.mark.long
def test_a_query_that_misses_an_uncommitted_row_is_a_check(scan):
    assert scan("test_number") == {("count", "number")}


@pytest.mark.long
def test_a_get_or_create_that_handles_its_duplicate_is_not_a_check(scan):
    assert scan("test_vote") == {("lookup to vote", "vote")}


@pytest.mark.parametrize(
    "backend", ["db.DatabaseCache", pytest.param("locmem.LocMemCache", marks=pytest.mark.long)]
)
def test_the_cache_is_neither_a_check_nor_an_act(scan, backend, capfd):
    assert scan("test_cache", CACHE=backend) == {
        ("link from the cache", "link from the cache"),
        ("lookup to append", "append"),
    }
    assert "act: inserts 1 row; relies on a value in the cache" in capfd.readouterr().out
