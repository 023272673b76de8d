"""Opens the files that earlier releases have stored, and rejects those of later ones.

Each directory of ``cli/tests/stored`` has files that the release of that name has written or read,
with their programs. Never change them. If one no longer opens, correct the code that reads it.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys

import pytest
from prerequisites import REPOSITORY, require

from rowlock import find_binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

STORED = REPOSITORY / "cli" / "tests" / "stored"

# For each release, the SHA-256 of the file that lists the checksums of its files.
SEALS = {"0.5.0": "2fb3d86a83a41fec854dd15d50a23b6e6deb85861b5e61d0a63740947b7ba23e"}

RUN = ["run", "--setup=schema.sql"]
RACE = ["--faults=none", "--at-end=SELECT n FROM counter WHERE n <> 2", "python", "increment.py"]
SKEW = ["--faults=none", "--never=SELECT 1 FROM job HAVING count(*) > 1", "python", "prepared.py"]
JOBS = ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled"]
WORKER = ["--faults=crash", *JOBS, "python", "worker.py"]
UNSTATED = [*RUN, "--faults=none", "python", "increment.py"]
PYTEST = ["python", "-m", "pytest", "-p", "rowlock.pytest_plugin", "-p", "no:cacheprovider"]
SUITES = {
    "pytest": [*PYTEST, "counter_suite.py"],
    "node": ["node", "counter_suite.cjs", str(REPOSITORY / "packages" / "npm")],
}

# These keys of a report quote its text, measure the search, or name the release or a new file.
VARYING_KEYS = {
    *("found", "expected", "scope", "notes", "short", "detail", "headline", "explanation"),
    *("text", "message", "command", "reason", "advice"),
    *("counts", "program_runs", "runs", "all_runs", "events", "index"),
    *("rowlock", "schedule_file"),
}

LATER = "from a later version of Rowlock"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Enters a copy of the files of 0.5.0, in which ``python`` is the interpreter of the tests."""
    copy = shutil.copytree(STORED / "0.5.0", tmp_path / "project")
    monkeypatch.chdir(copy)
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    return copy


def run(*command, **variables):
    """Returns the exit code of a command, and all its output on one line."""
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def rowlock(*arguments, **variables):
    return run(find_binary(), *arguments, **variables)


def run_suite(name, **variables):
    require(name != "node" or shutil.which("node"), "Node.js is not installed")
    return run(*SUITES[name], **variables)


def assert_reports(result, code, *parts):
    __tracebackhide__ = True
    assert result[0] == code, result[1]
    for part in parts:
        assert part in result[1]


def replace_in(file, old, new):
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))


def assert_keeps(then, now, place=""):
    """Requires that a JSON value has at most gained keys."""
    assert type(now) is type(then), place
    if isinstance(then, dict):
        for key, value in then.items():
            assert key in now, f"{place}/{key}"
            if key in VARYING_KEYS:
                assert type(now[key]) is type(value), f"{place}/{key}"
            else:
                assert_keeps(value, now[key], f"{place}/{key}")
    elif isinstance(then, list):
        assert len(now) == len(then), place
        for at, value in enumerate(then):
            assert_keeps(value, now[at], f"{place}/{at}")
    else:
        assert now == then, place


def assert_keeps_report(file, output):
    """Requires that ``output`` has the objects of a stored report, besides any of new types."""
    then = [json.loads(line) for line in file.read_text().splitlines()]
    types = {each["type"] for each in then}
    now = [each for each in map(json.loads, output.splitlines()) if each["type"] in types]
    assert_keeps(then, now)


def test_no_stored_file_has_changed():
    def checksum(file):
        return hashlib.sha256(file.read_bytes()).hexdigest()

    assert {each.name for each in STORED.iterdir() if each.is_dir()} == set(SEALS)
    for release, seal in SEALS.items():
        listing, directory = STORED / f"{release}.sha256", STORED / release
        assert checksum(listing) == seal, f"restore {listing}"
        listed = dict(reversed(line.split("  ")) for line in listing.read_text().splitlines())
        files = (each for each in directory.rglob("*") if each.is_file() and each.suffix != ".pyc")
        found = {each.relative_to(directory).as_posix(): checksum(each) for each in files}
        assert found == listed, f"restore {directory}"


def test_scenarios_meet_their_expectations(project):
    result = rowlock("check", "counter.toml")
    assert_reports(result, 0, "2 passed, 2 failed as expected", "2 of 2 pinned schedules matched")
    assert_reports(rowlock("check", "lease.toml"), 0, "1 failed as expected")


def test_schedules_are_shown_and_replayed(project):
    assert_reports(rowlock("show", "schedules"), 0, "both count", "only the holder settles")
    assert_reports(rowlock("replay", "schedules", "--on=sim"), 0, "3 schedules, 3 confirmed")


@pytest.mark.parametrize(
    ("order", "database", "check"),
    [
        ("search", "sim:postgres", RACE),
        ("search-prepared", "sim:postgres", SKEW),
        ("episodes", "sim:postgres", WORKER),
        ("server", "postgres", RACE),
        pytest.param("server-prepared", "postgres", SKEW, marks=pytest.mark.long),
        ("server-sqlite", "sqlite", RACE),
        ("server-episodes", "postgres", WORKER),
        ("server-episodes-sqlite", "sqlite", WORKER),
    ],
    ids=lambda value: value if isinstance(value, str) else value[-1],
)
def test_a_saved_order_still_fails(project, request, order, database, check):
    if database == "postgres":
        request.getfixturevalue("real_server")
    file = project / "orders" / f"{order}.schedule"
    [violated] = [line for line in file.read_text().splitlines() if line.startswith("property:")]
    result = rowlock(*RUN, f"--on={database}", *check, ROWLOCK_REPLAY=str(file))
    verdict = violated.replace("property:", "violated:")
    assert_reports(result, 1, verdict, "only the saved order was run")


def test_a_saved_order_is_replayed_without_its_programs(project):
    assert_reports(rowlock("replay", "orders/search.schedule", "--on=sim"), 0, "1 confirmed")


@pytest.mark.parametrize("suite", SUITES)
def test_a_regression_file_is_found_and_still_fails(project, monkeypatch, suite):
    monkeypatch.delenv("ROWLOCK_REGRESSIONS")
    assert_reports(run_suite(suite), 1, "its order still fails")


@pytest.mark.parametrize(
    ("check", "accepted"),
    [
        (["check", "unstated.toml"], "1 finding accepted"),
        (UNSTATED, "1 finding accepted"),
    ],
    ids=["steps", "program"],
)
def test_a_baseline_accepts_its_findings(project, check, accepted):
    command, *rest = check
    result = rowlock(command, "--guarantee=no-race", "--baseline=accepted.txt", *rest)
    assert_reports(result, 0, accepted)


# These are statements of the claim library, one of which has gained a condition since 0.5.0.
CHANGED_STATEMENTS = "SELECT@a7bc8b > SELECT@a1cca9"


def test_a_baseline_accepts_only_the_unchanged_statements_of_an_actor(project):
    check = ["check", "--guarantee=no-race", "--baseline=accepted.txt", "batch.toml"]
    assert_reports(rowlock(*check), 1, "2 findings accepted")
    replace_in(project / "accepted.txt", CHANGED_STATEMENTS, "*")
    assert_reports(rowlock(*check), 0, "3 findings accepted")


@pytest.mark.parametrize("name", ["pyproject.toml", "rowlock.toml"])
def test_settings_take_effect(project, name):
    shutil.copy(project / "settings" / name, project)
    replace_in(project / "accepted.txt", CHANGED_STATEMENTS, "*")
    # The setting `fail-on` lets this finding pass without its entry.
    replace_in(project / "accepted.txt", "\ndiffers ", "\n# differs ")
    result = rowlock("check", "batch.toml", "--guarantee=no-race")
    assert_reports(result, 0, "2 findings accepted")
    assert_reports(rowlock("check", "batch.toml", "--guarantee=no-race", "--fail-on=error"), 6)


@pytest.mark.parametrize(
    ("report", "check"),
    [("check.json", ["check", "counter.toml", "lease.toml"]), ("run.json", UNSTATED)],
    ids=["check", "run"],
)
def test_a_json_report_only_gains_keys(project, report, check):
    command, *rest = check
    arguments = [find_binary(), command, "--format=json", "--write-schedules=out", *rest]
    output = subprocess.run(arguments, stdout=subprocess.PIPE, text=True).stdout
    assert_keeps_report(project / "reports" / report, output)


def test_the_finding_of_a_scan_report_is_shown_and_accepted(project):
    shown = subprocess.check_output([find_binary(), "show", "reports/scan.json", "1"], text=True)
    assert shown == (project / "reports" / "scan-finding.txt").read_text()
    assert_reports(rowlock("accept", "reports/scan.json", "1"), 0, "Added 1 line")
    entry = (project / "scan" / "accepted.txt").read_text().splitlines()[-1]
    assert (project / "rowlock-baseline.txt").read_text().splitlines()[-1] == entry


@pytest.mark.long
def test_a_scan_keeps_its_report_and_uses_its_settings_and_baseline(project, monkeypatch):
    monkeypatch.chdir(project / "scan")
    shutil.copy(project / "settings" / "pyproject.toml", ".")
    scan = [*PYTEST, "--rowlock-scan", "shop_suite.py"]
    assert_reports(run(*scan), 0, "1 accepted")
    (project / "scan" / "accepted.txt").write_text("")
    assert_reports(run(*scan, ROWLOCK_FIXES="auto"), 6, "check-then-update")
    output = (project / "scan" / ".rowlock" / "report.json").read_text()
    assert_keeps_report(project / "reports" / "scan.json", output)


# Each file also gets something that this release does not know, which must not be reported instead.
LATER_SCHEDULE = ("rowlock schedule 1\n", "rowlock schedule 3\nnew header\n")
LATER_SCENARIO = ("title =", "version = 2\nnew-key = 1\nheading =")
LATER_BASELINE = ("rowlock baseline 2\n", "rowlock baseline 3\nnew entry\n")
LATER_REPORT = ('"schema":2,"type"', '"schema":3,"sort"')


@pytest.mark.parametrize(
    ("file", "change", "command"),
    [
        ("counter.toml", LATER_SCENARIO, "check counter.toml"),
        ("counter.toml", LATER_SCENARIO, "list counter.toml"),
        ("counter.toml", LATER_SCENARIO, "replay counter.toml --on=sim"),
        ("orders/search.schedule", LATER_SCHEDULE, "show orders/search.schedule"),
        ("orders/search.schedule", LATER_SCHEDULE, "replay orders/search.schedule --on=sim"),
        ("accepted.txt", LATER_BASELINE, "check unstated.toml --baseline=accepted.txt"),
        ("accepted.txt", LATER_BASELINE, "accept reports/scan.json --baseline=accepted.txt"),
        ("reports/scan.json", LATER_REPORT, "show reports/scan.json 1"),
        ("reports/scan.json", LATER_REPORT, "accept reports/scan.json"),
    ],
    ids=lambda value: value if isinstance(value, str) else "later",
)
def test_a_file_of_a_later_version_is_rejected(project, file, change, command):
    replace_in(project / file, *change)
    before = (project / file).read_text()
    result = rowlock(*command.split())
    assert_reports(result, 2, LATER, "upgrade Rowlock")
    assert result[1].count("error:") == 1
    assert (project / file).read_text() == before


def test_a_saved_order_of_a_later_version_is_rejected(project):
    replace_in(project / "orders" / "search.schedule", *LATER_SCHEDULE)
    assert_reports(rowlock(*RUN, *RACE, ROWLOCK_REPLAY="orders/search.schedule"), 2, LATER)


@pytest.mark.parametrize("name", ["pyproject.toml", "rowlock.toml"])
def test_settings_of_a_later_version_are_rejected(project, name):
    shutil.copy(project / "settings" / name, project)
    replace_in(project / name, 'baseline = "accepted.txt"', 'version = 2\nbaseline = ["a", "b"]')
    for command in ["check counter.toml", "accept reports/scan.json", "scan --server=true -- true"]:
        assert_reports(rowlock(*command.split()), 2, LATER, name)


def test_a_toml_file_may_state_the_current_version(project):
    shutil.copy(project / "settings" / "pyproject.toml", project)
    replace_in(project / "pyproject.toml", "baseline =", "version = 1\nbaseline =")
    replace_in(project / "unstated.toml", "title =", "version = 1\ntitle =")
    result = rowlock("check", "unstated.toml", "--guarantee=no-race")
    assert_reports(result, 0, "1 finding accepted")


@pytest.mark.parametrize("suite", SUITES)
def test_a_package_rejects_the_result_of_a_later_command(project, suite):
    replace_in(project / "reports" / "run.json", *LATER_REPORT)
    command = project / "later-rowlock"
    command.write_text(f"#!/bin/sh\ncat '{project}/reports/run.json'\nexit 1\n")
    command.chmod(0o755)
    result = run_suite(suite, ROWLOCK_BIN=str(command))
    assert_reports(result, 1, f"RowlockError: the result is {LATER}: its format has version 3")
