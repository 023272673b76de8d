"""Scans projects as they are: with their own runner, large tables, or an unsupported library."""

import json
import os
import shutil
import subprocess
import sys
import types
from pathlib import Path

import pytest
from search_path import python_path_with
from test_scan_sqlalchemy import postgres  # noqa: F401

from rowlock._scan import support

TESTS = Path(__file__).parent


@pytest.fixture
def scan(tmp_path):
    """Returns a function that runs Python, and returns its result and the routes with findings."""
    report = tmp_path / "report.json"

    def run(directory, *arguments, on="postgres", **variables):
        command = [sys.executable, *arguments, f"--rowlock-on={on}", "--rowlock-jobs=1"]
        command += ["--rowlock-format=json", f"--rowlock-output={report}"]
        variables = {**os.environ, **variables}
        result = subprocess.run(
            command, cwd=TESTS / directory, env=variables, capture_output=True, text=True
        )
        print(result.stdout, result.stderr)
        objects = [json.loads(line) for line in report.read_text().splitlines()]
        findings = [each for each in objects if each["type"] == "finding"]
        routes = {route for each in findings for route in each["routes"] + each["other_routes"]}
        alone = {route.removeprefix("POST ") for route in routes if " with " not in route}
        return result, alone, objects[-1]

    return run


@pytest.fixture
def manage(scan):
    def run(*arguments, **options):
        return scan(
            "scan_project", "-m", "rowlock.scan", "manage.py", "test", *arguments, **options
        )

    return run


@pytest.mark.long
@pytest.mark.parametrize(
    ("lock", "raced", "status"), [("", 3, 1), ("card:{key}", 3, 0), ("card:{hash}", 2, 0)]
)
def test_a_pair_of_tests_with_random_keys(manage, real_server, lock, raced, status):
    result, _, summary = manage("club.tests.Cards", CARD_LOCK=lock)
    assert (summary["raced"], result.returncode) == (raced, status)


@pytest.mark.long
def test_a_custom_runner_and_a_replica(manage, real_server):
    tests = ["club.tests.Points.test_earn", "club.tests.Replica"]
    result, routes, _ = manage(*tests, "--rowlock-verbose")
    assert routes == {"/earn", "/earn/replica"}
    assert "python -m rowlock.scan manage.py test" in result.stdout
    assert result.stderr.count("UserWarning") == 1
    assert result.returncode == 1


@pytest.mark.long
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_a_large_table_is_there_when_a_race_reaches_it(manage, postgres, database):  # noqa: F811
    host = postgres.query["host"] if database == "postgres" else ""
    _, routes, summary = manage("club.tests.Points", TOWNS="200000", POSTGRES_HOST=host)
    assert routes == {"/earn", "/retry", "/visit"}
    assert (summary["skipped"], summary["cut_short"]) == (0, 0)


@pytest.mark.long
@pytest.mark.parametrize("on", ["postgres", "sim:postgres"])
def test_rows_do_not_age(manage, real_server, on):
    expected = {"/redeem/application", "/redeem/database", "/redeem/unix", "/renew"}
    # Nothing can stop the clock of a server, so a code also expires if its race is slower than its
    # lifetime. A busy machine therefore gets a longer one. Rows that age fail with every lifetime,
    # because the scanned test sleeps until it is over.
    for lifetime_seconds in [15, 60, 240]:
        _, routes, _ = manage("club.tests.Codes", on=on, LIFETIME=str(lifetime_seconds))
        if routes == expected:
            break
    assert routes == expected


@pytest.mark.long
def test_nothing_is_raced_once_the_budget_is_spent(manage, real_server):
    _, _, summary = manage("club.tests.Budget", "--rowlock-max-time=1ms")
    assert (summary["requests"], summary["distinct_raced"], summary["exit_code"]) == (20, 0, 3)


@pytest.mark.long
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_the_extensions_of_models_are_created(scan, postgres, database):  # noqa: F811
    url = str(postgres) if database == "postgres" else "sqlite://"
    arguments = ["-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider", "--rowlock-scan"]
    _, routes, _ = scan("scan_sqlalchemy", *arguments, "extension_suite.py", TEST_DATABASE_URL=url)
    assert routes == {"/visit"}


@pytest.mark.long
def test_the_races_obey_the_policies_of_the_tests(scan, postgres):  # noqa: F811
    arguments = ["-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider", "--rowlock-scan"]
    url = str(postgres)
    _, routes, _ = scan("scan_sqlalchemy", *arguments, "tenant_suite.py", TEST_DATABASE_URL=url)
    assert routes == {"/visit"}


@pytest.fixture
def load(monkeypatch):
    """Returns a function that makes it seem as if only these modules had been imported."""

    def run(*names, version=None):
        modules = {name: types.SimpleNamespace(__version__=version) for name in names}
        monkeypatch.setattr(support, "sys", types.SimpleNamespace(modules=modules))

    return run


def test_an_old_version_is_named(load):
    load("sqlalchemy", version="1.3.24")
    assert support.too_old("sqlalchemy").startswith("SQLAlchemy 1.3.24 is too old")
    load("sqlalchemy", version="1.4.0b1")
    assert support.too_old("sqlalchemy") is None


@pytest.mark.parametrize(
    "modules, has_requests, name",
    [
        (["aiohttp.web", "sqlalchemy"], False, "aiohttp"),
        (["quart", "flask"], False, "Quart"),
        (["flask", "peewee", "psycopg2"], True, "peewee"),
        (["fastapi", "asyncpg", "sqlite3"], True, "asyncpg"),
    ],
)
def test_an_unsupported_library_is_named(load, modules, has_requests, name):
    load(*modules)
    message = support.obstacle(has_tests=True, has_requests=has_requests)
    assert f" {name}. Instead, use `rowlock scan --server`" in message


def test_sqlalchemy_hides_no_driver_if_only_the_scan_has_imported_it(load):
    load("flask", "sqlalchemy", "psycopg2")
    assert "psycopg2" in support.obstacle(True, True, has_imported_orm=True)
    assert "psycopg2" not in support.obstacle(True, True, has_imported_orm=False)


def test_a_script_of_another_framework_gets_no_advice_for_django(load, tmp_path):
    load("flask")
    (tmp_path / "manage.py").write_text("from flask.cli import FlaskGroup")
    assert support.django_advice([tmp_path]) == []


@pytest.mark.long
@pytest.mark.parametrize("edit, directory", [("", "src"), ("# New\n", ".tox/site-packages")])
def test_a_race_in_an_installed_copy_of_the_project_is_an_error(scan, tmp_path, edit, directory):
    project = shutil.copytree(TESTS / "scan_since", tmp_path / "project")
    (project / "pyproject.toml").touch()
    installed = shutil.copytree(project / "src", project / ".tox/site-packages")
    views = project / "src/bank/urls.py"
    views.write_text(edit + views.read_text())
    arguments = ["-m", "rowlock.scan", "-m", "unittest", "tests.suite.Tests.test_visit"]
    path = python_path_with(installed)
    result, routes, _ = scan(project, *arguments, on="sim:postgres", PYTHONPATH=path)
    assert (result.returncode, routes) == (1, {"/visit"})
    assert f"\n1 {directory}/bank/urls.py:" in result.stdout


@pytest.mark.long
@pytest.mark.parametrize("name, origin", [("bank", "{}"), ("other", '{"dir_info": {}}')])
def test_a_race_in_the_users_distribution_is_an_error_without_source(scan, tmp_path, name, origin):
    project = shutil.copytree(TESTS / "scan_since", tmp_path / "project")
    (project / "pyproject.toml").write_text(f'[project]\nname = "{name}"\n')
    installed = shutil.move(project / "src", project / "site-packages")
    (metadata := installed / "bank-1.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: bank\n")
    (metadata / "RECORD").write_text("bank/urls.py,,\n")
    (metadata / "direct_url.json").write_text(origin)
    arguments = ["-m", "rowlock.scan", "-m", "unittest", "tests.suite.Tests.test_visit"]
    path = python_path_with(installed)
    result, routes, _ = scan(project, *arguments, on="sim:postgres", PYTHONPATH=path)
    assert (result.returncode, routes) == (1, {"/visit"})
    assert "\n1 site-packages/bank/urls.py:" in result.stdout


NESTED_SUITES = """
import unittest
from rowlock import scan

def run(*tests):
    return unittest.TestSuite(tests).run(unittest.TestResult())

class Tests(unittest.TestCase):
    def outer(self):
        run(unittest.FunctionTestCase(lambda: print("inner")))

    def other(self):
        print("other")

recording = scan.Recording(False, print)
recording.tests, recording._is_enabled = ["__main__.Tests.outer"], False
scan._record_tests(recording, [])
run(Tests("other"), Tests("outer"))
"""


def test_a_rerun_does_not_filter_the_suite_of_an_unrecorded_test():
    assert subprocess.check_output([sys.executable, "-c", NESTED_SUITES], text=True) == "inner\n"


TWO_SUITES = """
import pathlib, unittest
from rowlock import scan

reports, snapshot = scan.RunnerReports(), pathlib.Path("snapshot")
scan._record_tests(scan.Recording(False, print), [], reports)
for _ in range(2):
    test = unittest.FunctionTestCase(lambda: snapshot.write_text("written by a test"))
    unittest.TestSuite([test]).run(unittest.TestResult())
with reports.preserved():
    snapshot.write_text("edited")
"""


def test_a_file_that_a_test_writes_is_not_restored_like_a_report(tmp_path):
    subprocess.run([sys.executable, "-c", TWO_SUITES], cwd=tmp_path, check=True)
    assert (tmp_path / "snapshot").read_text() == "edited"


REPORTING_RUNNER = """
import sys, unittest
sys.path.append("src")
with open("opened-before", "w") as before, open("log", "a") as log:
    count = unittest.main("tests.suite", exit=False).result.testsRun
    with open("opened-after", "w") as after:
        for file in before, after, log:
            print(count, file=file)
"""


@pytest.mark.long
def test_the_reports_of_a_unittest_runner_are_those_of_the_first_run(scan, tmp_path):
    project = shutil.copytree(TESTS / "scan_since", tmp_path / "project")
    (project / "runner.py").write_text(REPORTING_RUNNER)
    for words in ("init -qb main", "add .", "-c user.name=a -c user.email=a@a commit -qm base"):
        subprocess.run(["git", *words.split()], cwd=project, check=True)
    # Only the base shows that this affects a request, so the test of that request runs again.
    models = project / "src/bank/models.py"
    models.write_text(models.read_text().replace("unique=True", ""))
    scan(project, "-m", "rowlock.scan", "runner.py", "--rowlock-since=main", on="sim:postgres")
    assert [file.read_text() for file in project.glob("opened-*")] == ["6\n", "6\n"]
    assert (project / "log").read_text().split()[:2] == ["6", "1"]
