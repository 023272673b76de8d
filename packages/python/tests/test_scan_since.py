"""Scans of pull requests: which functions have changed, and which findings are new."""

import importlib.util
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import types
from pathlib import Path

import pytest
from search_path import python_path_with
from sqlalchemy import create_engine
from sqlalchemy.pool import NullPool
from test_scan_sqlalchemy import postgres  # noqa: F401

from rowlock._scan import edits, launch, plugin

MODULE = '''
import signals
from locks import lock
LIMIT = 3

class Order(Model):
    total = Field()
    waits = True

    @atomic
    def pay(self):
        """Pays."""
        lock(self.waits)

def create_app():
    def order():
        return LIMIT + 1
'''


@pytest.mark.parametrize(
    "old, new, functions, has_others",
    [
        ('"""Pays."""', "# A comment\n\n", [], False),
        ("    @atomic\n", "", ["Order.pay"], False),
        ("LIMIT + 1", "LIMIT + 2", ["create_app.order"], False),
        ("LIMIT = 3", "LIMIT = 3\nimport os\ndef new(): os.sep", ["new"], False),
        ("LIMIT = 3", "LIMIT = 4", ["create_app.order"], True),
        ("from locks", "from stubs", ["Order.pay"], True),
        ("(Model)", "(Locked)", ["Order.pay"], True),
        ("def pay", "def settle", ["Order.settle"], True),
        ("Field()", "Field(unique=True)", [], True),
        ("waits = True", "waits = False", ["Order.pay"], True),
        ("@atomic", "@functools.cache", ["Order.pay"], True),
        ("import signals", "", [], True),
        ("LIMIT = 3", "LIMIT =", [], True),
    ],
)
def test_what_has_changed_in_a_module(old, new, functions, has_others):
    changed, others, *_ = edits.compare(MODULE.encode(), MODULE.replace(old, new).encode())
    assert (list(changed.values()), others) == (functions, has_others)


def test_a_removed_function_is_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "old.py").write_text("def on_conflict(error): return 409")
    message = edits.Edits([("errors.py", "old.py")]).message()
    assert message == {"functions": ["on_conflict in errors.py"], "has_others": True}


def test_a_changed_constant_changes_the_functions_of_other_modules(tmp_path):
    for name, value in [("old.py", "IntegrityError"), ("new.py", "()")]:
        (tmp_path / name).write_text(f"RETRIED = {value}")
    found = edits.Edits([(str(tmp_path / "new.py"), tmp_path / "old.py")])
    views = eval(compile("[lambda: errors.RETRIED, lambda: OTHER]", "/project/views.py", "eval"))
    assert [found.function(each.__code__) for each in views] == ["RETRIED", None]


def test_an_installed_copy_of_a_changed_module_is_a_problem(tmp_path, monkeypatch):
    for directory in ("project", "site-packages"):
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "shop.py").write_text("def pay(): pass")
    found = edits.Edits([(str(tmp_path / "project/shop.py"), None)])
    for directory, count in [("project", 0), ("site-packages", 1)]:
        module = types.SimpleNamespace(__file__=str(tmp_path / directory / "shop.py"))
        monkeypatch.setitem(sys.modules, "shop", module)
        assert len(list(found.problems())) == count


def test_the_finder_of_an_editable_installation_is_redirected(tmp_path, monkeypatch):
    (tmp_path / "copy/shop").mkdir(parents=True)
    (tmp_path / "copy/shop/__init__.py").touch()

    def find_spec(name, *_):
        return importlib.util.spec_from_file_location(name, tmp_path / "own" / name / "__init__.py")

    redirection = launch.Redirection(str(tmp_path / "own"), str(tmp_path / "copy"))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "meta_path", [redirection, types.SimpleNamespace(find_spec=find_spec)])
        directories = redirection.find_spec("shop").submodule_search_locations
        with pytest.raises(ModuleNotFoundError):
            redirection.find_spec("added")
    assert directories == [str(tmp_path / "copy/shop")]


def test_no_profile_function_outlives_the_modules_that_it_uses():
    script = "import atexit, sys; atexit.register(lambda: print(sys.getprofile()))\n"
    script += "from rowlock._scan import tracing; tracing.follow_edits()"
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "None\n"


def test_a_test_is_found_again_although_its_id_has_changed():
    wanted = ["a.py::y[81]", "a.py::gone", "a.py::x[2]@group", "a.py::z"]
    collected = ["a.py::x[1]", "a.py::x[2]", "a.py::y[37]", "a.py::z"]
    found = plugin.match_tests(wanted, collected)
    assert list(found.items()) == [(2, wanted[0]), (1, wanted[2]), (3, wanted[3])]


PYTEST = ["-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider", "--rowlock-scan"]
UNITTEST = ["-m", "rowlock.scan", "-m", "unittest"]
VIEWS, SUITE = "src/bank/urls.py", "tests/suite.py"
NO_LOCK = VIEWS, ".select_for_update()", ""


@pytest.fixture
def scan(tmp_path, real_server):
    """Returns a function that edits ``scan_since`` and scans that change.

    Each edit is a file, a text and its replacement. The edits in `base` are committed first. The
    function returns the exit status, the routes of the new findings, and the summary.
    """
    project = shutil.copytree(Path(__file__).with_name("scan_since"), tmp_path / "project")
    # This has the effect of the file that `pip install --editable` writes.
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.path.append('{project}/src')")
    variables = {**os.environ, "PYTHONPATH": python_path_with(tmp_path)}
    report = tmp_path / "report.json"

    def edit(changes):
        for file, old, new in changes:
            text = (project / file).read_text()
            assert old in text
            (project / file).write_text(text.replace(old, new, 1))

    def run(*changes, base=(), runner=PYTEST, on="postgres", options=()):
        if not (project / ".git").exists():
            edit(base)
            for words in ("init -qb main", "add .", "-c user.name=a -c user.email=a@a commit -qma"):
                subprocess.run(["git", *words.split()], cwd=project, check=True)
        edit(changes)
        command = [sys.executable, *runner, SUITE, "--rowlock-since=main", f"--rowlock-on={on}"]
        command += ["--rowlock-format=json", f"--rowlock-output={report}", *options]
        status = subprocess.run(command, cwd=project, env=variables).returncode
        *objects, summary = map(json.loads, report.read_text().splitlines())
        routes = [each["routes"][0] for each in objects if each["type"] == "finding"]
        return status, routes, summary

    return run


@pytest.mark.parametrize("runner", [PYTEST, pytest.param(UNITTEST, marks=pytest.mark.long)])
def test_a_removed_lock_is_new_in_an_editable_installation(scan, runner, capfd):
    status, routes, summary = scan(NO_LOCK, runner=runner)
    assert (status, routes, summary["distinct"]) == (1, ["POST /withdraw"], 1)
    assert reruns(capfd) == ["1 test on the base commit"]


def reruns(capfd):
    return re.findall("^Running (.*?), in order to", capfd.readouterr().err, re.MULTILINE)


@pytest.mark.long
def test_a_request_that_remembers_its_read_is_raced_from_a_second_run(scan, capfd):
    status, routes, _ = scan(
        (VIEWS, "withdraw(request)", "withdraw(request, known=[])"),
        (
            VIEWS,
            "account = Account.objects.select_for_update().get()",
            "[account] = known[:] = known or [Account.objects.get()]",
        ),
    )
    assert (status, routes) == (1, ["POST /withdraw"])
    assert reruns(capfd) == ["1 test again", "1 test on the base commit"]


@pytest.mark.long
def test_a_request_that_uses_up_an_answer_of_a_mock_is_raced_from_a_second_run(scan, capfd):
    provider = "from unittest import mock\nos.fee = mock.Mock(side_effect=[10, 0])\n"
    base = [(VIEWS, "- 10", "- __import__('os').fee()"), (SUITE, "class ", provider + "class ")]
    assert scan(NO_LOCK, base=base)[:2] == (1, ["POST /withdraw"])
    assert reruns(capfd) == ["1 test again", "1 test on the base commit"]


# A second branch of `join`, whose race leaves a surplus member too.
GUEST = """def admit_guest():
    if Member.objects.count() < 1:
        Member.objects.create(name=__import__("uuid").uuid4())
    return HttpResponse()
def join(request):
    if request.GET:
        return admit_guest()"""


@pytest.mark.long
def test_the_old_race_of_another_branch_does_not_excuse_a_removed_constraint(scan):
    base = [(VIEWS, "def join(request):", GUEST), (SUITE, '"/visit"', '"/join?guest"')]
    changes = [(VIEWS, "< 1", "<= 0"), ("src/bank/models.py", "unique=True", "")]
    status, routes, summary = scan(*changes, base=base)
    assert (status, routes, len(summary["since"]["old"])) == (1, ["POST /join"], 1)


# A first test of `withdraw`, in which the view undoes its write and still answers with status 200.
REFUSAL = """def test_refusal(self):
        self.post("/withdraw?refuse")

    def test_withdraw"""
UNDO = "- 10)\n        transaction.set_rollback(bool(request.GET))"


@pytest.mark.long
@pytest.mark.parametrize(
    "decorator", ["", "@transaction.atomic\n"], ids=["transaction", "savepoint"]
)
def test_a_request_that_is_rolled_back_does_not_stand_for_one_that_succeeds(scan, decorator):
    base = [
        (SUITE, "def test_withdraw", REFUSAL),
        (VIEWS, "- 10)", UNDO),
        (VIEWS, "def withdraw", f"{decorator}def withdraw"),
    ]
    assert scan((VIEWS, "- 10", "- 20"), base=base)[:2] == (0, [])
    assert scan(NO_LOCK)[:2] == (1, ["POST /withdraw"])


@pytest.mark.long
@pytest.mark.parametrize(
    "refusal",
    [
        ("- 10)", "- 10)\n        transaction.set_rollback(True)"),
        ("objects.update(balance=a", "objects.filter(visits=1).update(balance=a"),
    ],
    ids=["savepoint", "no-row"],
)
def test_a_changed_route_whose_requests_commit_nothing_is_not_raced(scan, refusal):
    base = [(VIEWS, *refusal), (VIEWS, "def withdraw", "@transaction.atomic\ndef withdraw")]
    status, _, summary = scan(NO_LOCK, base=base)
    assert (status, summary["failed_routes"]) == (3, ["POST /withdraw"])


# Only the tests use SQLite, so this refuses the request whenever a race sends it.
EXPIRY = """def withdraw(request):
    if transaction.get_connection().vendor != "sqlite":
        return HttpResponse("the token has expired")"""


@pytest.mark.long
def test_a_refusal_with_the_usual_status_is_quoted_with_the_age_of_its_request(scan, tmp_path):
    assert scan((VIEWS, "def withdraw(request):", EXPIRY))[:2] == (3, [])
    skipped = json.loads((tmp_path / "report.json").read_text().splitlines()[0])
    assert skipped["reason"].endswith("when it was sent again: the token has expired")
    assert re.match(r"a token may have expired, .* sent again (?!0 s)\d", skipped["advice"])


@pytest.mark.long
def test_the_simulator_suspects_the_token_of_a_request_that_sends_no_statement(scan, tmp_path):
    change = (VIEWS, "def withdraw(request):", EXPIRY)
    assert scan(change, on="sim:postgres")[:2] == (3, [])
    skipped = json.loads((tmp_path / "report.json").read_text().splitlines()[0])
    assert skipped["advice"].startswith("a token may have expired")


# The request waits for the expiry if the balance is negative, which it is only in the search for a
# limit. On a slow machine the token expires earlier, and the result is the same.
TOKEN = "import time\nAccount.expiry = time.time() + 15\nclass Member"
LATE_EXPIRY = """def withdraw(request):
    from time import sleep, time
    is_negative = Account.objects.get().balance < 0
    while is_negative and time() < Account.expiry:
        sleep(0.1)
    if time() >= Account.expiry and transaction.get_connection().vendor != "sqlite":
        return HttpResponse("the token has expired")"""


@pytest.mark.long
def test_a_token_that_expires_in_the_search_for_a_limit_prevents_a_pass(scan, tmp_path):
    base = [("src/bank/models.py", "class Member", TOKEN)]
    assert scan((VIEWS, "def withdraw(request):", LATE_EXPIRY), base=base)[:2] == (3, [])
    report = (tmp_path / "report.json").read_text()
    assert re.search("a token may have expired.*when the scan looked for a limit", report)


def test_a_change_of_tests_and_comments_is_not_even_noted(scan):
    status, _, summary = scan((SUITE, "< 400", "< 300"), (VIEWS, "def join", "# Joins\ndef join"))
    assert (status, summary["requests"]) == (0, 0)


@pytest.mark.long
@pytest.mark.parametrize(
    "change, route",
    [
        ((VIEWS, "@atomic\n", ""), "POST /deposit"),
        (("src/bank/models.py", "unique=True", ""), "POST /join"),
        # The base has a milder finding on the same lines.
        ((VIEWS, 'F("balance") + 1', "before + 1"), "POST /reward"),
    ],
)
def test_a_removed_guard_is_the_only_new_finding(scan, change, route):
    status, routes, summary = scan(change)
    assert (status, routes, summary["distinct"]) == (1, [route], 1)


@pytest.mark.long
@pytest.mark.parametrize("line", ["pass", "from bank.urls import count"])
def test_a_race_that_moves_is_old_even_if_its_new_test_fails_on_the_base(scan, line):
    status, routes, summary = scan(
        (VIEWS, "def visit(request):", "def visit(request):\n    return count()\ndef count():"),
        (SUITE, "test_visit(self):", f"test_count(self):\n        {line}"),
    )
    assert (status, routes, len(summary["since"]["old"])) == (0, [], 1)


@pytest.mark.long
def test_the_race_of_a_renamed_route_is_old_in_every_shard(scan):
    renames = [(VIEWS, "visit(", "see("), (VIEWS, "visit, ", "see, "), (SUITE, "/visit", "/see")]
    first = scan(*renames, options=["--rowlock-shard=1/2"])
    second = scan(options=["--rowlock-shard=2/2"])
    assert first[:2] == second[:2] == (0, [])
    assert len(first[2]["since"]["old"] + second[2]["since"]["old"]) == 1


@pytest.mark.long
def test_the_base_does_not_use_a_database_that_the_tests_keep(scan, tmp_path):
    kept = tmp_path / "kept.sqlite3"
    setting = f"django.db.connection.settings_dict['TEST']['NAME'] = '{kept}'"
    status, routes, _ = scan(
        (SUITE, "utils.setup_databases(", f"{setting}\nutils.setup_databases(keepdb=True, "),
        ("src/bank/models.py", "unique=True", ""),
    )
    assert (status, routes, list(tmp_path.glob("kept*"))) == (1, ["POST /join"], [kept])


# This program ends with connections forbidden, as a run with pytest-django 4.8 does.
KEEPING_RUN = """
import sys, django
from django.conf import settings
from django.db import connection
from django.db.backends.base.base import BaseDatabaseWrapper
from rowlock._scan import reruns
database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app"}
settings.configure(DATABASES={"default": {**database, "HOST": sys.argv[1], "PORT": 5432}})
django.setup()
reruns._avoid_kept_databases()
print(connection.creation.create_test_db(verbosity=0, keepdb=True))
BaseDatabaseWrapper.ensure_connection = None
"""


def test_the_database_of_the_base_is_destroyed_although_access_is_forbidden(postgres):  # noqa: F811
    command = [sys.executable, "-c", KEEPING_RUN, postgres.query["host"]]
    name = subprocess.check_output(command, text=True).strip()
    with create_engine(postgres, poolclass=NullPool).connect() as connection:
        names = connection.exec_driver_sql("SELECT datname FROM pg_database").scalars().all()
    assert name.endswith("_rowlock_base") and name not in names


@pytest.mark.long
def test_a_decorator_affects_more_than_the_request_that_imports_it(scan):
    status, routes, _ = scan((VIEWS, "return transaction.atomic(view)", "return view"))
    assert (status, routes) == (1, ["POST /deposit"])


@pytest.mark.long
def test_requests_that_do_not_fit_the_budget_make_the_scan_inconclusive(scan):
    change = VIEWS, "get_response(request)", "get_response(request) or None"
    status, _, summary = scan(change, options=["--rowlock-max-time=1ms", "--rowlock-jobs=1"])
    assert (status, summary["distinct"], summary["distinct_raced"]) == (3, 5, 0)
    assert summary["skipped"] > 0


# It makes the tests fail in the working directory once they have run on the base.
SPOILER = """
if os.getcwd() != "{0}/project":
    open("{0}/has-run-base", "w").close()
else:
    assert not os.path.exists("{0}/has-run-base")
django.setup()"""


@pytest.mark.long
def test_a_fix_needs_no_further_run_of_the_tests(scan, tmp_path):
    spoiler = SUITE, "django.setup()", SPOILER.format(tmp_path)
    scan(NO_LOCK, spoiler, options=["--rowlock-fixes=auto"])
    fixes = json.loads((tmp_path / "report.json").read_text().splitlines()[0])["fixes"]
    assert fixes["found"]


@pytest.mark.long
def test_a_new_finding_gets_a_fix_and_the_report_of_pytest_has_all_tests(scan, tmp_path):
    scan(NO_LOCK, options=["--rowlock-fixes=auto", f"--junitxml={tmp_path}/junit.xml"])
    finding = json.loads((tmp_path / "report.json").read_text().splitlines()[0])
    assert finding["fixes"]["found"][0]["clause"] == "FOR UPDATE"
    assert 'tests="6"' in (tmp_path / "junit.xml").read_text()


# A service that counts its calls, and a last test that expects only the call of `test_withdraw`.
SERVICE = """
import socketserver, threading
calls = []
def count(connection, *_):
    calls.append(1)
    connection.send(b"1")
socketserver.TCPServer.allow_reuse_address = True
server = socketserver.TCPServer(("127.0.0.1", {}), count)
threading.Thread(target=server.serve_forever, daemon=True).start()
class Tests"""
CALL = "__import__('socket').create_connection(('127.0.0.1', {})).recv(1)\n    with transaction"


@pytest.mark.long
@pytest.mark.parametrize("option, is_disturbed", [("trust", False), ("allow", True)])
def test_races_spare_a_trusted_service_until_the_last_test(scan, capfd, option, is_disturbed):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    status, _, summary = scan(
        (SUITE, "class Tests", SERVICE.format(port)),
        (SUITE, "def test_a_page", "def test_z(self): assert len(calls) == 1\n    def test_a_page"),
        (VIEWS, "with transaction", CALL.format(port)),
        options=[f"--rowlock-{option}-service=127.0.0.1:{port}"],
    )
    assert (status, summary["distinct_raced"], reruns(capfd)) == (int(is_disturbed), 1, [])
    assert ("test_z failed after the tests had paused" in json.dumps(summary)) == is_disturbed


@pytest.mark.long
def test_a_request_that_finds_no_room_for_its_fork_is_raced_from_a_second_run(scan, capfd):
    status, _, summary = scan(
        (SUITE, "class ", "from rowlock._scan import paused\npaused.PAUSED_MAX = 1\nclass "),
        (VIEWS, "- 10", "- 20"),
        (VIEWS, '"ada"', '"bob"'),
    )
    assert (status, summary["distinct_raced"], reruns(capfd)) == (0, 2, ["1 test again"])
