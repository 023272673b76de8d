"""Scans the ordinary tests in ``scan_django``."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import django
import psutil
import pytest
from test_scan_sqlalchemy import postgres  # noqa: F401
from waiting import wait_until_empty

from rowlock import find_binary

SOURCE = Path(__file__).with_name("scan_django")


@pytest.fixture
def scan_without_server(tmp_path):
    """Returns a function that runs pytest, and returns its result and the objects of the report."""
    project = shutil.copytree(SOURCE, tmp_path / "project")
    report = tmp_path / "report.json"

    def run(tests, *options, on="postgres", **variables):
        command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-q", "-Werror"]
        command += ["suite.py", "-k", tests, "--rowlock-scan", f"--rowlock-on={on}"]
        if django.VERSION < (4, 2):
            # It uses modules that Python has since deprecated.
            command.append("-Wignore::DeprecationWarning")
        command += ["--rowlock-format=json", f"--rowlock-output={report}", *options]
        variables = {**os.environ, **variables}
        report.write_text("")
        result = subprocess.run(command, cwd=project, env=variables, capture_output=True, text=True)
        print(result.stdout, result.stderr)
        processes = psutil.process_iter(["cwd"])
        assert [each for each in processes if each.info["cwd"] == str(project)] == []
        return result, [json.loads(line) for line in report.read_text().splitlines()]

    run.project = project
    return run


@pytest.fixture
def scan(scan_without_server, real_server):
    return scan_without_server


def by_route(objects, kind):
    return {each["routes"][0]: each for each in objects if each["type"] == kind}


def source_of(finding, role):
    """Returns the source line of the ``check`` or the ``act`` of a finding."""
    line = finding["blame"][0][role]["location"]["line"]
    return (SOURCE / "shop/urls.py").read_text().splitlines()[line - 1]


@pytest.mark.long
def test_races_are_found_and_confirmed_while_the_tests_pass(scan):
    result, objects = scan("not Trouble", "--rowlock-jobs=2")
    assert "10 passed" in result.stdout
    assert result.returncode == 1
    assert "without ATOMIC_REQUESTS" in result.stdout
    assert "without ATOMIC_REQUESTS" in objects[-1]["notes"][-1]
    found = by_route(objects, "finding")
    # The cache guards `/pay`.
    assert {route: (each["kind"], each["confirmation"]) for route, each in found.items()} == {
        "POST /items/{key}/buy": ("lost", "confirmed"),
        "POST /items/{key}/restock": ("lost", "confirmed"),
        "POST /spend": ("lost", "confirmed"),
        "POST /items/{key}/close": ("twice", "confirmed"),
    }
    buy, restock = found["POST /items/{key}/buy"], found["POST /items/{key}/restock"]
    assert source_of(buy, "check").endswith(".get(pk=key)")
    assert source_of(buy, "act").endswith("# lost update")
    assert source_of(restock, "check").endswith("(Item.objects.get)(pk=key)")
    assert source_of(restock, "act").endswith("# lost asynchronous update")
    assert buy["location"] == buy["blame"][0]["act"]["location"]
    command = found["POST /items/{key}/buy"]["command"]
    assert command.replace(" -Wignore::DeprecationWarning", "").startswith(
        "pytest suite.py::Shop::test_buy -prowlock.pytest_plugin -q -Werror --rowlock-scan "
    )
    skipped = {route: each["reason"] for route, each in by_route(objects, "skipped").items()}
    assert "no response" in skipped.pop("POST /hang")
    assert skipped == {
        "POST /mocked": (
            "a mock or a callback that the test defines runs SQL when the application calls it"
        ),
        "POST /threaded": "the test sends the request from another thread",
    }
    # Six are the pairs of buy, close, restock and spend, and one is that of pay and upload.
    assert objects[-1]["raced"] == 13


@pytest.mark.long
def test_a_race_is_found_on_the_simulator(scan_without_server):
    result, objects = scan_without_server("test_buy", on="sim:postgres")
    assert result.returncode == 1
    [finding] = by_route(objects, "finding").values()
    assert finding["kind"] == "lost"
    assert source_of(finding, "check").endswith(".get(pk=key)")
    assert source_of(finding, "act").endswith("# lost update")


@pytest.mark.long
def test_the_fixed_application_is_silent(scan):
    tests = "test_buy or test_close or test_restock"
    result, objects = scan(tests, "--rowlock-atomic-requests", FIXED="1")
    assert result.returncode == 0
    assert "in one transaction, because of --rowlock-atomic-requests" in result.stdout
    assert {each["type"] for each in objects} == {"raced", "summary"}
    assert objects[-1]["raced"] == 6


@pytest.mark.long
def test_a_baseline_survives_unrelated_lines_and_another_database(scan, postgres):  # noqa: F811
    result, _ = scan("test_buy", POSTGRES_HOST=postgres.query["host"])
    assert result.returncode == 1
    # The saved report is found from any directory of the repository.
    (scan.project / ".git").mkdir()
    subprocess.run([find_binary(), "accept"], cwd=scan.project / "shop", check=True)
    views = scan.project / "shop/urls.py"
    views.write_text("\n\n" + views.read_text())
    result, objects = scan("test_buy")
    assert result.returncode == 0
    assert (objects[-1]["new"], objects[-1]["accepted"]) == (0, 1)


def test_the_database_of_the_tests_cannot_be_allowed(scan, postgres):  # noqa: F811
    host = postgres.query["host"]
    options = [f"--rowlock-trust-service={host}/.s.PGSQL.5432"]
    result, objects = scan("test_buy", *options, POSTGRES_HOST=host)
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert ".s.PGSQL.5432 is a PostgreSQL server" in result.stderr
    assert objects == []


@pytest.mark.long
def test_the_password_of_a_request_is_masked(scan):
    result, objects = scan("test_join", "--rowlock-fixes=never", "--rowlock-verbose")
    saved = (scan.project / ".rowlock/report.json").read_text()
    assert "***" in result.stdout and "***" in saved
    assert "hunter2" not in result.stdout + saved + json.dumps(objects)


def test_a_race_does_not_replace_a_file_that_the_tests_need(scan):
    (scan.project / "index-0").touch()
    result, objects = scan("test_index")
    assert "2 passed" in result.stdout
    assert objects[-1]["raced"] == 1
    # Only the test itself has renamed the file, and it has run once.
    assert [file.name for file in scan.project.glob("index-*")] == ["index-1"]


def test_a_failing_test_is_not_scanned(scan):
    result, objects = scan("test_failing")
    assert result.returncode == pytest.ExitCode.TESTS_FAILED
    assert objects[-1]["requests"] == 0


def test_a_scan_that_records_nothing_says_why(scan):
    (scan.project / "manage.py").write_text("import django")
    (scan.project / "suite.py").write_text("def test_without_requests(): pass")
    result, _ = scan("test_without_requests")
    assert "sent no request through the test client" in result.stdout
    result, _ = scan("test_missing")
    assert "pytest found no tests" in result.stdout
    assert "use `python -m rowlock.scan manage.py test`" in result.stdout


def test_an_interrupt_stops_everything(scan):
    result, _ = scan("test_hang or test_interrupt")
    assert result.returncode == pytest.ExitCode.INTERRUPTED


def test_the_tests_pass_if_rowlock_dies(scan, tmp_path):
    command = tmp_path / "rowlock"
    command.write_text('#!/bin/sh\ntouch "${2#--capture=}"; exit 101\n')
    command.chmod(0o755)
    result, _ = scan("test_buy", ROWLOCK_BIN=str(command))
    assert "1 passed" in result.stdout
    assert "error: the scan is incomplete" in result.stdout
    assert result.returncode == 3


def test_a_killed_scan_leaves_no_directory(scan):
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "--rowlock-scan"]
        (scan.project / "test_kill.py").write_text("import os\nos.kill(os.getpid(), 15)\n")
        variables = {**os.environ, "TMPDIR": directory}
        result = subprocess.run([*command, "test_kill.py"], cwd=scan.project, env=variables)
        assert result.returncode == -signal.SIGTERM
        wait_until_empty(lambda: os.listdir(directory))
