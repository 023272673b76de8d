"""Scans the ordinary tests in ``scan_sqlalchemy``. ``examples/test`` does so for FastAPI."""

import contextlib
import importlib.util
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import jinja2
import pytest
import sqlalchemy as sa
from prerequisites import require
from scan_sqlalchemy.counters import Counter
from sqlalchemy import create_engine
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool

from rowlock import find_binary
from rowlock._scan import jinja, recorder, translation
from rowlock._scan import sqlalchemy as adapter

SOURCE = Path(__file__).with_name("scan_sqlalchemy")

# The servers refuse to run as root.
USER = "nobody" if os.geteuid() == 0 else None


def programs(server):
    servers = subprocess.check_output([find_binary(), "servers"], text=True)
    found = re.findall(rf"^{server} +\w+ [\d.]+ +(/.*)", servers, re.MULTILINE)
    require(found, f"{server} is not installed")
    return Path(found[0])


@contextlib.contextmanager
def serving(initialize, start, url):
    """Runs a server for the tests' own database. ``{}`` stands for its directory."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        initialize, start = ([str(x).format(directory) for x in xs] for xs in (initialize, start))
        subprocess.run(initialize, cwd=directory, user=USER, check=True)
        with subprocess.Popen(start, cwd=directory, user=USER) as server:
            try:
                engine = create_engine(url.format(directory), poolclass=NullPool)
                while server.poll() is None:
                    with contextlib.suppress(OperationalError), engine.connect():
                        break
                    time.sleep(0.05)
                yield engine
            finally:
                server.send_signal(signal.SIGQUIT)


@pytest.fixture(scope="module")
def postgres():
    directory = programs("postgres")
    initialize = [directory / "initdb", "--no-sync", "-Atrust", "-Uapp", "-EUTF8", "--locale=C"]
    start = [directory / "postgres", "-D", "{}/data", "-F", "-k", "{}", "-h", "", "-p", "5432"]
    driver = "psycopg" if importlib.util.find_spec("psycopg") else "psycopg2"
    url = f"postgresql+{driver}://app@/postgres?host={{}}&port=5432"
    with serving([*initialize, "{}/data"], start, url) as engine:
        yield engine.url


@pytest.fixture
def mysql():
    mysqld = [programs("mysql") / "mysqld", "--no-defaults", "--datadir={}/data", "--skip-log-bin"]
    mysqld += ["--innodb-flush-method=nosync", "--innodb-doublewrite=0", "--secure-file-priv=NULL"]
    start = [*mysqld, "--socket={}/socket", "--skip-networking", "--mysqlx=0"]
    url = "mysql+pymysql://root@/?unix_socket={}/socket"
    with serving([*mysqld, "--initialize-insecure"], start, url) as engine:
        with engine.connect() as connection:
            connection.exec_driver_sql("CREATE DATABASE app")
        yield engine.url.set(database="app")


def run_scan(directory, suite, *options, on="postgres", source=SOURCE, **variables):
    """Returns the finished process, the findings and races of its report, and the summary."""
    report = directory / "report.json"
    command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider"]
    command += [suite, "--rowlock-scan", f"--rowlock-on={on}", *options]
    command += ["--rowlock-format=json", f"--rowlock-output={report}"]
    environment = os.environ | variables
    result = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True)
    print(result.stdout, result.stderr)
    *objects, summary = map(json.loads, report.read_text().splitlines())
    return result, objects, summary


@pytest.fixture
def assert_finds_the_lost_update(tmp_path):
    def scan(suite, url, on="postgres"):
        result, objects, summary = run_scan(
            tmp_path, suite, "--rowlock-jobs=1", on=on, TEST_DATABASE_URL=str(url)
        )
        output = result.stdout
        assert re.search(r"= 4 passed\b", output) and " error" not in output.splitlines()[-1]
        findings = [each for each in objects if each["type"] != "raced"]
        finding, unflushed = sorted(findings, key=lambda each: each["routes"])
        assert unflushed["routes"] == ["POST /counters/{key}/assign"]
        assert "7 instead of 9" in unflushed["detail"]
        assert finding["routes"] == ["POST /counters/{key}/add"]
        assert (finding["kind"], finding["confirmation"]) == ("lost", "confirmed")
        assert "7 instead of 9" in finding["detail"]
        lines = (SOURCE / "counters.py").read_text().splitlines()
        check = finding["blame"][0]["check"]
        assert "session.get(Counter" in lines[check["location"]["line"] - 1]
        act = finding["blame"][0]["act"]
        assert lines[act["location"]["line"] - 1].endswith("# The act")
        assert finding["location"] == act["location"]
        # Three are the pairs of the routes that update the counter.
        # The request that creates one is paired only in a suite that gives it the same rows.
        pairs = [each["routes"] for each in objects if each.get("basis") == "other-test"]
        with_creation = sum("POST /counters/{key}/create" in routes for routes in pairs)
        assert summary["raced"] == 7 + with_creation

    return scan


@pytest.mark.long
def test_flask_with_tests_on_sqlite(assert_finds_the_lost_update, real_server):
    assert_finds_the_lost_update("flask_suite.py", "sqlite://")


@pytest.mark.long
def test_a_table_that_only_sqlite_accepts_stops_only_its_requests(tmp_path, real_server):
    _, objects, summary = run_scan(tmp_path, "sqlite_suite.py", "--rowlock-jobs=1")
    alone = {(each["type"], *each["routes"]): each for each in objects if len(each["routes"]) == 1}
    assert alone["finding", "POST /deposit"]["kind"] == "lost"
    assert "`visit`" in alone["skipped", "POST /visit"]["reason"]
    assert '"visit" does not exist' in alone["cut-short", "POST /open"]["reason"]
    assert summary["failing"] == 1
    assert "foreign key from `account` to `tag`" in str(summary["notes"])


@pytest.mark.long
@pytest.mark.parametrize("locks", [False, True])
def test_limits_are_raced_although_no_test_comes_near(tmp_path, real_server, locks):
    _, objects, _ = run_scan(tmp_path, "limits_suite.py", LOCKS=str(int(locks)))
    findings = [each for each in objects if each["type"] == "finding"]
    expected = {"POST /buy": 5, "POST /guess": 3, "POST /spend": 29}
    found = {each["routes"][0]: each.get("after") for each in findings}
    assert found == ({} if locks else expected)
    at_limits = [each for each in objects if each["type"] == "raced" and each["basis"] == "limit"]
    assert [each["routes"][0] for each in at_limits] == list(expected)


@pytest.mark.long
@pytest.mark.parametrize("locks", [False, True])
def test_a_rival_shows_what_a_copy_cannot(tmp_path, real_server, locks):
    result, objects, _ = run_scan(tmp_path, "rivals_suite.py", LOCKS=str(int(locks)))
    rivals = [each for each in objects if each.get("basis") == "rival"]

    def routes(kind):
        return sorted(each["routes"][0] for each in rivals if each["type"] == kind)

    expected = ["POST /join", "POST /keys", "POST /own"]
    assert routes("raced") == expected
    assert routes("finding") == ([] if locks else expected)
    assert locks or "`Ano@example.com` for `Ann@example.com`" in " ".join(result.stdout.split())
    assert "Zq9" not in result.stdout + result.stderr


@pytest.mark.long
def test_a_fix_claims_only_what_is_true(tmp_path, real_server):
    options = ["--noconftest", "--rowlock-fixes=auto", "--rowlock-jobs=1"]
    _, objects, summary = run_scan(
        tmp_path, "fixes_suite.py", *options, ROWLOCK_REAL_SERVER="always"
    )
    fixes = {}
    for each in objects:
        if each["type"] == "finding" and len(each["routes"]) == 1:
            fixes.setdefault(each["routes"][0], []).append(each["fixes"])

    # A lock at the second query would prevent the second notice, but not the second success.
    twice = fixes["POST /confirm"][0]
    assert twice["tried"] > 0 and twice["found"] == []
    first, second = (each["found"][0]["remaining"] for each in fixes["POST /visit"])
    assert "address.state" in first and "reader.visits" in second
    # Only the rows after the last request have two loans of one reader.
    assert [each["objection"] for each in fixes["POST /borrow"]] == ["duplicates"]
    assert "GET /page" not in fixes and "flash message" in str(summary["notes"])


def test_no_secret_is_reported(tmp_path, real_server):
    command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider"]
    command += ["-psecrets_suite", "secrets_suite.py", "--provider-key", "Zq9-option"]
    command += ["--rowlock-scan", "--rowlock-fixes=never", "--rowlock-verbose"]
    command += ["--rowlock-format=json", f"--rowlock-output={tmp_path / 'report.json'}"]
    command += [f"--rowlock-html={tmp_path / 'report.html'}"]
    variables = {"STRIPE_SECRET_KEY": "Zq9-variable", "HOOK_TOKEN": "Zq9-route", "IS_SECRET": "1"}
    result = subprocess.run(
        command, cwd=SOURCE, env=os.environ | variables, capture_output=True, text=True
    )
    texts = {file.suffix: file.read_text() for file in tmp_path.glob("report.*")}
    assert re.findall("(?i).{0,40}Zq9.{0,20}", result.stdout + result.stderr + str(texts)) == []
    finding = json.loads(texts[".json"].splitlines()[0])
    assert finding["routes"] == ["POST /{id}/{token}"]
    assert "calls is 1 instead of 2" in finding["detail"]
    assert "order-77-visible" in texts[".html"]


@pytest.mark.long
def test_an_asynchronous_session_with_uncommitted_rows(assert_finds_the_lost_update, postgres):
    assert_finds_the_lost_update("async_suite.py", postgres.set("postgresql+asyncpg"))


@pytest.mark.long
def test_an_outer_transaction_with_unflushed_rows(assert_finds_the_lost_update, postgres):
    assert_finds_the_lost_update("transaction_suite.py", postgres)


@pytest.mark.long
def test_a_pull_request_races_dependent_tests_from_late_forks(tmp_path, postgres):
    project = shutil.copytree(SOURCE, tmp_path / "project")
    for words in ("init -qb main", "add .", "-c user.name=a -c user.email=a@a commit -qm base"):
        subprocess.run(["git", *words.split()], cwd=project, check=True)
    counters = project / "counters.py"
    counters.write_text(counters.read_text().replace('action == "locked" or None', "None"))
    arguments = ["dependent_suite.py", "--rowlock-since=main", "--rowlock-jobs=1"]
    result, findings, summary = run_scan(
        tmp_path, *arguments, source=project, TEST_DATABASE_URL=str(postgres)
    )
    assert (summary["exit_code"], summary["distinct_raced"], summary["skipped"]) == (1, 2, 0)
    assert re.findall("Running (.*?), in order", result.stderr) == ["3 tests on the base commit"]
    assert '"pytest dependent_suite.py -' in json.dumps(findings)


@pytest.mark.long
def test_mysql(assert_finds_the_lost_update, mysql):
    assert_finds_the_lost_update("transaction_suite.py", mysql, on="mysql")


@pytest.mark.parametrize("is_unique", [True, False])
def test_the_schema_comes_from_the_models_of_the_running_test(is_unique):
    def models(key, unique):
        metadata = sa.MetaData()
        sa.Table("owner", metadata, sa.Column(key, sa.Integer, primary_key=True))
        owner = sa.Column("owner", sa.ForeignKey(f"owner.{key}"), unique=unique)
        sa.Table("pet", metadata, owner)
        return metadata

    variants = [models("number", is_unique), models("id", not is_unique), models("id", is_unique)]
    engine = create_engine("sqlite://")
    variants[-1].create_all(engine)
    reader = adapter._Adapter()
    with contextlib.closing(engine.raw_connection()) as reader._proxy:
        reader._engine = engine
        script = reader.schema("postgres").script
    engine.dispose()
    assert "REFERENCES owner (id)" in script
    assert ("UNIQUE" in script) == is_unique


def test_a_string_gets_a_length_on_mysql_only_in_a_key():
    models = sa.MetaData()
    name = sa.Column("name", sa.String(collation="NOCASE"), unique=True)
    sa.Table("pet", models, name, sa.Column("story", sa.String))
    script = translation.schema(models, "mysql", is_translated=True).script
    assert "name VARCHAR(255)," in script and "story TEXT," in script


def test_a_run_compiles_only_the_templates_that_its_test_has_not(monkeypatch):
    monkeypatch.setattr(jinja2.Environment, "compile", jinja2.Environment.compile)
    monkeypatch.setattr(jinja, "preloaders", [])
    monkeypatch.setattr(jinja, "_compiled", {})
    monkeypatch.setattr(recorder.session, "running", [request := recorder.Request("GET", "/")])
    jinja.install()

    def render(source):
        loader = jinja2.FunctionLoader(lambda name: (source, name, None))
        return jinja2.Environment(loader=loader).get_template("page").render(n=1)

    assert render("{{ n }}") == "1"
    jinja.preloaders[0](json.loads(json.dumps(request.hints)))
    assert render("{{ n + 1 }}") == "2"
    monkeypatch.delattr(jinja2.Environment, "_parse")
    assert render("{{ n }}") == "1"


@pytest.mark.parametrize("commits", [True, False])
def test_a_run_saves_an_object_that_the_test_supplies(monkeypatch, commits):
    engine = create_engine("sqlite://")
    Counter.metadata.create_all(engine)
    with Session(engine, expire_on_commit=False) as session:
        session.add(counter := Counter(value=5))
        session.commit()
        monkeypatch.setattr(adapter, "_lent", [session])
        monkeypatch.setattr(adapter, "_detached", {})
        adapter._detach_objects(session)
        # No transaction begins here, because the object is detached.
        counter.value = 7
        adapter.finish(commits)
        assert session.get(Counter, 1).value == (7 if commits else 5)
    engine.dispose()


@pytest.mark.long
@pytest.mark.parametrize("on", ["postgres", "mysql"])
def test_requests_and_calls_share_the_caches_of_cachelib(tmp_path, on):
    programs(on)
    _, objects, _ = run_scan(tmp_path, "cache_suite.py", "--rowlock-fixes=never", on=on)

    def routes(kind):
        return {tuple(sorted(set(each["routes"]))) for each in objects if each["type"] == kind}

    flagged = ["POST /flagged", "call cached.flagged_job", "call cached.flagged_twice"]
    assert routes("finding") == {(route,) for route in flagged}
    assert all("location" in each for each in objects if each["type"] == "finding")
    assert routes("raced") >= {
        ("POST /locked",),
        ("POST /also-locked",),
        ("POST /also-locked", "POST /locked"),
        ("POST /counted",),
        ("call cached.locked_job",),
    }
