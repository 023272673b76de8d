"""No error of a hook of the scan reaches a test, and each makes the scan incomplete."""

import asyncio
import json
import os
import random
import re
import signal
import subprocess
import sys
import types
import unittest
from pathlib import Path
from unittest import mock

import flask
import jinja2
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from starlette.applications import Starlette

from rowlock import scan
from rowlock._scan import asgi, calls, jinja, mocks, paused, plugin, recorder, tracing, wsgi
from rowlock._scan import sqlalchemy as adapter
from rowlock._scan.client import Client
from rowlock._scan.command import Command
from rowlock._scan.guard import failures, guard, take_failures
from rowlock._scan.recorder import Request, session
from rowlock._scan.recording import Recording, Remarks


def fail(*_, **__):
    raise LookupError("injected\nsecret")


class Broken:
    """Stands for an object that a hook cannot use."""

    __getattr__ = __setitem__ = __iter__ = fail


def assert_reported(*modules):
    """Asserts that the injected error, and no other, was caught in these modules of the scan."""
    caught = take_failures()
    assert {(each.kind, text) for each, text in caught.items()} == {("LookupError", "injected")}
    assert {Path(each.place.rpartition(":")[0]).stem for each in caught} == set(modules)


@pytest.fixture(autouse=True)
def running_test(monkeypatch):
    """Records as in a test of a scan, but without a command, so that nothing is forked."""
    failures.clear()
    monkeypatch.setattr(session, "test", recorder.Test())
    monkeypatch.setattr(session, "notes", set())
    monkeypatch.setattr(Request, "_pause", lambda *_: None)
    yield
    session.leave()


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, asyncio.CancelledError])
def test_an_interruption_passes_through_a_hook(kind):
    with pytest.raises(kind), guard, Request().guard():
        raise kind
    assert not failures


def raise_timeout(number, frame):
    raise TimeoutError


@pytest.fixture(params=[raise_timeout, lambda *_: raise_timeout(0, None)])
def time_out(request):
    """Yields a function during which a signal handler raises `TimeoutError`."""
    previous = signal.signal(signal.SIGUSR1, request.param)
    yield lambda *_: signal.raise_signal(signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, previous)


def test_the_exception_of_a_signal_handler_passes_through_a_hook(time_out):
    request = Request()
    with pytest.raises(TimeoutError), guard, request.guard():
        time_out()
    assert (failures, request.reason) == ({}, "its test was interrupted")


@pytest.mark.parametrize("is_answering", [False, True])
def test_the_exception_of_a_signal_handler_passes_through_the_client(time_out, is_answering):
    client = Client(Path("/unused"), 0)
    replies = [b'{"ask": "url"}\n', b'{"error": "no answer"}\n']
    client._socket = mock.Mock(**{"recv.side_effect": replies if is_answering else time_out})
    with pytest.raises(TimeoutError):
        client.send({}, time_out)
    assert client.failure is None


@pytest.mark.parametrize(
    "error, cause",
    [
        (recorder.Skip("no model"), "no model"),
        (KeyError(1), "KeyError: 1"),
        (ValueError("no type\n[parameters: 'secret']"), "ValueError: no type"),
    ],
)
def test_a_schema_that_cannot_be_generated_has_a_reason_and_advice(error, cause):
    # `rowlock` asks for the schema, and replies with the error that it gets as the answer.
    client, sent = Client(Path("/unused"), 0), []
    client._socket = mock.Mock(sendall=sent.append)
    client._socket.recv = lambda _: sent[-1] if len(sent) > 1 else b'{"ask": "schema"}\n'
    database, request = mock.Mock(**{"schema.side_effect": error}), Request()
    with request.guard():
        client.send({}, lambda _: recorder._schema(database, "postgres"))
    assert f"cannot create its tables on a database server ({cause}); run the" in request.reason
    assert failures == {}


def test_a_library_that_looks_at_its_caller_is_no_signal_handler():
    def warn():
        caller = sys._getframe(1)
        raise DeprecationWarning(caller.f_code.co_name)

    with guard:
        warn()
    assert [each.kind for each in failures] == ["DeprecationWarning"]


def test_an_error_without_a_message_is_caught_too():
    with guard:
        raise type("Unprintable", (Exception,), {"__str__": fail})
    assert [(each.kind, text) for each, text in failures.items()] == [("Unprintable", "")]


@pytest.mark.parametrize(
    "function, module",
    [
        ("begin_test", "tracing"),
        ("may_begin", "tracing"),
        ("_recognize", "calls"),
        ("_conclude", "calls"),
        ("abandon", "tracing"),
    ],
)
@pytest.mark.parametrize("raises", [False, True])
def test_the_hooks_of_direct_calls(monkeypatch, function, module, raises):
    shop = {"__name__": "shop", "record": recorder.record}
    source = (
        "def bill(log, error):\n record('DELETE FROM t'); log.append(1)\n if error: raise error"
    )
    # Python 3.12 remembers for each code object whether it is watched.
    exec(compile(source, f"/project/shop_{function}_{raises}.py", "exec"), shop)
    log, error = [], ValueError() if raises else None

    def test():
        try:
            shop["bill"](log, error)
        except ValueError as raised:
            return raised

    session.test.function = test.__code__
    monkeypatch.setattr(Request, "_pause", lambda call, *_: call.skip("there is no command"))
    database = types.SimpleNamespace(watch=lambda _: None, record_deferred_writes=lambda _: None)
    monkeypatch.setattr(calls, "databases", [database])
    with monkeypatch.context() as patch:
        patch.setattr(calls, function, fail)
        with tracing.watching():
            raised = test()
    assert (raised, log, session.running, sys.getprofile()) == (error, [1], [], None)
    assert_reported(module)


@pytest.mark.parametrize(
    "owner, name", [(Request, "_begin"), (Request, "_pause"), (Request, "_end")]
)
def test_a_request_ends_despite_a_failure(monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, fail)
    with pytest.raises(ZeroDivisionError), Request("POST", "/") as request:
        request.pause(fail)
        raise ZeroDivisionError
    assert session.running == []
    assert_reported("recorder")


@pytest.mark.parametrize(
    "owner, name, module",
    [
        (Request, "identify", "wsgi"),
        (wsgi, "_PLACEHOLDER", "wsgi"),
        (adapter._adapter, "record_unflushed", "sqlalchemy"),
    ],
)
def test_the_hooks_of_flask(monkeypatch, owner, name, module):
    for method in ("__call__", "preprocess_request"):
        monkeypatch.setattr(flask.Flask, method, getattr(flask.Flask, method))
    wsgi.install()
    log, app = [], flask.Flask(__name__)
    app.post("/")(lambda: log.append(1) or "done")
    break_for_requests(monkeypatch, owner, name)
    assert (app.test_client().post("/").data, log) == (b"done", [1])
    assert_reported(module)


def break_for_requests(monkeypatch, owner, name):
    if name == "identify":
        # The constructor calls it too, without a path.
        original = Request.identify
        monkeypatch.setattr(owner, name, lambda *a: fail() if a[2] else original(*a))
    else:
        monkeypatch.setattr(owner, name, fail if callable(getattr(owner, name)) else Broken())


@pytest.mark.parametrize(
    "owner, name", [(Request, "identify"), (asgi, "_route"), (adapter, "run_sync")]
)
def test_the_hooks_of_starlette(monkeypatch, owner, name):
    sent = []

    async def application(app, scope, receive, send):
        await send({"type": "http.response.start", "status": 200})

    async def send(message):
        sent.append(message["status"])

    monkeypatch.setattr(Starlette, "__call__", application)
    asgi.install()
    break_for_requests(monkeypatch, owner, name)
    asyncio.run(Starlette()({"type": "http", "path": "/"}, None, send))
    assert sent == [200]
    assert_reported("asgi")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("broken", ["request", "response"])
def test_the_hooks_of_djangos_handler(monkeypatch, is_async, broken):
    from rowlock._scan import django

    request = Broken() if broken == "request" else mock.Mock()
    response, log = Broken() if broken == "response" else mock.Mock(), []

    def get_response(*_):
        log.append(1)
        return response

    async def get_response_async(*_):
        return get_response()

    async def handle_async():
        # asyncio would look at the attributes of a result.
        return [await django._handle_async(None, request)]

    monkeypatch.setattr(django, "_get_response", get_response)
    monkeypatch.setattr(django, "_get_response_async", get_response_async)
    monkeypatch.setattr(django, "_describe", lambda *_: None)
    [result] = asyncio.run(handle_async()) if is_async else [django._handle(None, request)]
    assert result is response and log == [1]
    assert_reported("django")


def test_the_hooks_of_djangos_cursor_and_templates(monkeypatch):
    from rowlock._scan import django

    log = []
    monkeypatch.setattr(django, "_execute", lambda _, sql: log.append(sql))
    monkeypatch.setattr(django, "record", fail)
    with Request("POST", "/"):
        django._record_and_execute(mock.Mock(), "SELECT 1")
        assert log == ["SELECT 1"]
        assert_reported("django")
        django._note_template(template=Broken())
        assert_reported("django")


@pytest.mark.parametrize("name", ["record", "_address", "_changes"])
def test_the_events_of_sqlalchemy(monkeypatch, name):
    engine, listener = sa.create_engine("sqlite://"), adapter._Adapter()

    class Row(orm.declarative_base()):
        __tablename__ = "row"
        id = sa.Column(sa.Integer, primary_key=True)

    Row.metadata.create_all(engine)
    with orm.Session(engine) as database:
        event, target, hook = {
            "record": ("before_cursor_execute", engine, listener.before_statement),
            "_address": ("commit", engine, listener.before_commit),
            "_changes": ("before_flush", database, listener.before_flush),
        }[name]
        sa.event.listen(target, event, hook)
        database.add(Row())
        with Request("POST", "/") as request:
            listener.defers(request)
            monkeypatch.setattr(adapter, name, fail)
            database.commit()
        assert database.query(Row).count() == 1
    engine.dispose()
    assert_reported("sqlalchemy")


def test_the_hook_of_jinja(monkeypatch):
    monkeypatch.setattr(jinja2.Environment, "compile", jinja2.Environment.compile)
    monkeypatch.setattr(jinja, "preloaders", [])
    monkeypatch.setattr(jinja, "_compiled", Broken())
    jinja.install()
    loader = jinja2.FunctionLoader(lambda name: ("{{ 1 + 1 }}", name, None))
    assert jinja2.Environment(loader=loader).get_template("page").render() == "2"
    assert_reported("jinja")


def test_the_hooks_of_mocks(monkeypatch):
    mocks.install()
    monkeypatch.setattr(mocks, "_target", fail)
    monkeypatch.setattr(mocks, "_key", fail)
    session.test.inspected = Broken()
    with mock.patch("os.getlogin") as function:
        assert_reported("mocks")
        with Request("POST", "/"):
            function(1)
        assert_reported("mocks")
        assert function.call_count == 1
        assert_reported("mocks")


def test_the_hook_of_random_generators(monkeypatch):
    expected = random.Random(1).random()
    monkeypatch.setattr(random.Random, "__init__", random.Random.__init__)
    paused.track_generators()
    monkeypatch.setattr(paused, "_generators", Broken())
    assert random.Random(1).random() == expected
    assert_reported("paused")


def test_the_hooks_of_pytest():
    hooks = plugin._RecordingHooks(None, [], Broken())
    item = types.SimpleNamespace(nodeid="test")
    for wrapper in (
        hooks.pytest_runtest_setup(item),
        hooks.pytest_fixture_setup(),
        hooks.pytest_runtest_teardown(item, None),
    ):
        assert list(wrapper) == [None]
        assert_reported("plugin")
    hooks.pytest_runtest_logreport(Broken())
    assert_reported("plugin")


def test_the_hooks_of_unittest(monkeypatch):
    for owner in (unittest.TestCase, unittest.TestSuite):
        monkeypatch.setattr(owner, "run", owner.run)
    monkeypatch.setenv("DJANGO_TEST_PROCESSES", "1")
    session.test, log = None, []
    scan._record_tests(Broken(), [])
    suite = unittest.TestSuite([unittest.FunctionTestCase(lambda: log.append(1))])
    assert suite.run(unittest.TestResult()).wasSuccessful() and log == [1]
    assert_reported("scan")


@pytest.fixture
def recording(monkeypatch):
    """Returns a `Recording` that installs no hook. `session.client.sent` has its messages."""
    monkeypatch.setattr(paused, "remember_originals", lambda: None)
    monkeypatch.setattr(paused, "track_generators", lambda: None)
    monkeypatch.setattr(os, "register_at_fork", lambda **_: None)
    monkeypatch.setattr(Recording, "install_adapters", lambda _: None)
    client = types.SimpleNamespace(failure=None, sent=[])
    client.send = client.sent.append
    monkeypatch.setattr(session, "client", client)
    return Recording(False, print)


def problems(recording):
    return [re.sub(r"py:\d+", "py:N", each) for each in recording.finish().problems]


def run_test(recording, name, *, has_failure, has_passed=True):
    recording.begin_test(name, None)
    with Request("POST", "/") as request:
        if has_failure:
            request.pause(fail)
    recording.end_test(has_passed, dict)


def test_a_failure_skips_only_its_test_and_is_reported_once(recording, monkeypatch):
    monkeypatch.setattr(Request, "_pause", fail)
    for name in "abc":
        run_test(recording, name, has_failure=name != "b")
    is_skipped = {
        message["name"]: message["requests"][0]["skip"] == recorder.HOOK_FAILED[0]
        for message in session.client.sent
    }
    assert is_skipped == {"a": True, "b": False, "c": True}
    assert problems(recording) == [
        "it could not record a and 1 more, because of an error in Rowlock "
        "(LookupError at rowlock/_scan/recorder.py:N: injected); please report this bug"
    ]


def test_the_message_is_left_out_if_the_secrets_of_the_test_are_unknown(recording, monkeypatch):
    monkeypatch.setattr(Request, "_pause", fail)
    run_test(recording, "a", has_failure=True, has_passed=False)
    [problem] = problems(recording)
    assert problem.endswith("(LookupError at rowlock/_scan/recorder.py:N); please report this bug")


def test_a_failure_between_tests_is_not_blamed_on_the_next(recording):
    with guard:
        fail()
    run_test(recording, "a", has_failure=False)
    assert session.client.sent[0]["requests"][0]["skip"] != recorder.HOOK_FAILED[0]
    [problem] = problems(recording)
    assert problem.endswith("outside the tests; please report this bug")


@pytest.mark.parametrize("has_used_client", [False, True])
def test_the_report_is_incomplete_if_a_framework_has_gone_unseen(has_used_client, tmp_path):
    command = mock.Mock(**{"_process.wait.return_value": 0, "_lines.return_value": []})
    command._client.send.return_value, command.directory = [], tmp_path
    remarks = Remarks([], True, True, True, "", has_used_client, "It cannot record Tornado.")
    status, _ = Command.finish(command, [remarks], "pytest", {})
    [end] = command._client.send.call_args.args
    assert (status, end["problem"] is None) == ((0, True) if has_used_client else (3, False))


SUITE = """
import os, sys
sys.path.insert(0, os.path.join(os.path.dirname(__file__), ".."))

import django
from django.conf import settings
from django.test import TestCase, utils

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["shop"],
)
django.setup()
utils.setup_test_environment()
utils.setup_databases(verbosity=0, interactive=False)

from unittest import mock
from shop import models

class Tests(TestCase):
    def test_odd_names(self):
        assert eval(compile("1 + 1", "", "eval")) == 2
        models.reset(models.Counter.objects.create(value=1).pk)

    def test_broken_hook(self):
        with mock.patch("rowlock._scan.calls._recognize", new=lambda *_: {}["injected"]):
            models.reset(0)
"""

MODELS = """
from django.db import models

class Counter(models.Model):
    value = models.IntegerField()

def reset(key):
    Counter.objects.filter(pk=key).update(value=0)
"""


def test_the_tests_pass_and_the_scan_is_incomplete(tmp_path):
    for name, text in {"tests/suite.py": SUITE, "shop/models.py": MODELS}.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(text)
    (tmp_path / "shop/__init__.py").touch()
    command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "tests/suite.py"]
    command += ["--rowlock-scan", "--rowlock-format=json", "--rowlock-output=report.json"]
    variables = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    print(result.stdout, result.stderr)
    assert "2 passed" in result.stdout
    assert re.search(
        r"error: the scan is incomplete: it could not record tests/suite.py::Tests::test_broken"
        r".* \(KeyError at rowlock/_scan/calls.py:\d+: 'injected'\)",
        result.stdout,
    )
    *races, summary = map(json.loads, (tmp_path / "report.json").read_text().splitlines())
    assert [(each["type"], each["routes"]) for each in races] == [
        ("raced", ["call shop.models.reset"])
    ]
    assert result.returncode == 3
    assert summary["exit_code"] == 3
    assert "not all tests could be recorded" in summary["problem"]
