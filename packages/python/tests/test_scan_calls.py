"""Which direct calls a scan records, and which mocks it takes for effects."""

import asyncio
import collections
import contextlib
import datetime
import re
import shutil
import subprocess
import sys
import types
from pathlib import Path
from unittest import mock

import pytest
from test_scan_projects import scan  # noqa: F401
from test_scan_sqlalchemy import postgres  # noqa: F401

from rowlock._scan import answers, calls, locks, mocks, recorder, redis, sources, tracing

APPLICATION = """
import asyncio, contextlib
from django.core.management import BaseCommand
from rowlock._scan.recorder import record

@contextlib.contextmanager
def atomic():
    yield

class Service:
    def run(self):
        write()

class Command(BaseCommand):
    def handle(self):
        return write()

def write(*arguments):
    record("UPDATE t SET n = 1")
    return True

def write_after(sql, is_open):
    record(sql, lambda: lambda: is_open)
    write()

def read():
    record("SELECT 1")

def refuse():
    write()
    raise ValueError(object())

def crash():
    return {}[1]

def _private():
    write()

@atomic()
def decorated(month, *, year):
    write()

async def coroutine():
    await asyncio.sleep(0)
    return write()
"""


class Database(recorder.Database):
    def watch(self, call):
        pass


@pytest.fixture
def shop():
    module = types.ModuleType("shop")
    module.__file__ = "/project/shop.py"
    exec(compile(APPLICATION, module.__file__, "exec"), vars(module))
    with mock.patch.dict(sys.modules, shop=module):
        yield module


@pytest.fixture
def record():
    """Returns a function that runs a test without a command, so that nothing is forked."""

    def run(test):
        recorded = recorder.session.test = recorder.Test(__file__, test.__code__)
        recorder.databases.append(Database())
        try:
            with tracing.watching():
                test()
        finally:
            recorder.databases.pop()
            recorder.session.leave()
        return recorded

    return run


def test_a_call_is_recorded_if_the_test_makes_it_and_it_writes(shop, record):
    def test():
        shop.read()
        shop.decorated(1, year=2)
        shop.Service().run()
        shop.Command().handle()
        with pytest.raises(ValueError):
            shop.refuse()
        asyncio.run(shop.coroutine())

    assert [(each.route, each.status) for each in record(test).requests] == [
        ("shop.decorated", 203),
        ("shop.Service.run", 203),
        ("shop.Command.handle", 204),
        ("shop.refuse", 400),
        ("shop.coroutine", 201),
    ]


def test_neither_its_name_nor_the_way_to_it_keeps_a_call_from_being_raced(shop, record):
    def helper():
        shop.decorated(1, year=2)

    def test():
        shop._private()
        helper()
        collections.ChainMap(collections.defaultdict(shop.write))[1]

    recorded = record(test).requests
    assert {each.reason for each in recorded} == {"the scan has stopped"}
    assert [each.is_internal for each in recorded] == [True, False, False]


def test_a_loop_is_recorded_up_to_the_call_that_exceeds_a_small_quota(shop, record):
    def test():
        for _ in range(6):
            shop.write()

    assert len(record(test).requests) == 6


def test_no_call_begins_after_its_library_has_written(shop, record):
    library = {"calls": calls, "sys": sys}
    source = "def save(sql, *receivers):\n calls.note_other_statement(sql, sys._getframe())\n"
    source += " for each in receivers: each()"
    exec(compile(source, "/site-packages/orm.py", "exec"), library)

    def test():
        library["save"]("INSERT INTO t VALUES (1)", shop._private)
        library["save"]("SELECT n FROM t FOR UPDATE", shop._private)
        library["save"]("SELECT n FROM t", shop.write, shop._private)

    assert [each.route for each in record(test).requests] == ["shop.write"]


@pytest.mark.parametrize(
    "statements, is_open, expected",
    [
        (["SELECT 1"], True, False),
        (["SELECT n FROM t FOR UPDATE"], True, True),
        (["SELECT n FROM t FOR UPDATE"], False, False),
        (["SELECT pg_advisory_xact_lock(1)"], False, False),
        (["SELECT pg_advisory_lock(1)"], False, True),
        (["SELECT pg_catalog.pg_advisory_lock(1)"], False, True),
        (["SELECT n FROM t WHERE note = 'due for update' -- not for update"], True, False),
        (["SELECT GET_LOCK('a', 1)", "SELECT 1"], True, False),
    ],
)
def test_a_function_is_excused_only_if_every_caller_holds_a_lock(
    shop, record, statements, is_open, expected
):
    def test():
        for sql in statements:
            shop.write_after(sql, is_open)

    recorded = record(test).requests
    assert all(lock_around(shop.write, call) for call in recorded) == expected


def lock_around(function, request):
    return dict(request.locks.visits)[sources.place(function.__code__)]


def test_a_lock_is_named_by_the_line_that_takes_it(shop, record):
    [call] = record(lambda: shop.write_after("SELECT n FROM t FOR UPDATE", True)).requests
    lock = lock_around(shop.write, call)
    assert lock == locks.Lock("the lock that `write_after` takes at shop.py:23", is_on_rows=True)


@pytest.mark.parametrize("module", ["redis.client", "fakeredis"])
@pytest.mark.parametrize(
    "steps, is_lock",
    [
        ("SET a 1 NX EX 60; write", True),
        ("SET a 1; write; DEL b a", True),
        ("EVALSHA f 1 a; write; EVALSHA g 1 a", True),
        ("write; SET a 1 NX", True),
        ("INCRBY a 1; write; DECRBY a 1", True),
        ("INCRBY a 1; write; INCRBY a 1", False),
        ("SET a 0 NX EX 60; INCRBY a 1; write", False),
        ("EVALSHA f 1 a; write; EVALSHA f 1 a", False),
        ("SET a NX; write; DEL b", False),
        ("GET a; write; SET a 1; DEL a", False),
        ("DEL a; write; DEL a", False),
        ("RPUSH a 1; write; RPUSH a 2", False),
    ],
)
def test_which_keys_of_redis_count_as_a_lock(shop, record, module, steps, is_lock):
    client = type("Redis", (), {"__module__": module, "execute_command": lambda *_: None})()
    redis.observe(type(client))

    def test():
        with recorder.Request("POST", "/"):
            for step in steps.split("; "):
                if step == "write":
                    shop.write()
                else:
                    client.execute_command(*step.split())

    [request] = record(test).requests
    lock = {"key": "a", "is_fake": module == "fakeredis"}
    assert request.message()["redis_lock"] == (lock if is_lock else None)


@pytest.mark.parametrize("method", ["delete", "incr"])
def test_an_entry_of_a_cache_is_a_lock_until_it_changes(shop, record, method):
    cache = type("Cache", (), {"add": lambda *_: True, method: lambda *_: None})()
    recorder.observe_locks(type(cache))

    def test():
        with recorder.Request("POST", "/"):
            cache.add("lock", 1)
            shop._private()
            getattr(cache, method)("lock")
            shop.write()

    [request] = record(test).requests
    assert lock_around(shop._private, request).is_on_rows is False
    assert (sources.place(shop.write.__code__), None) in request.locks.visits


def test_a_call_under_a_lock_of_its_test_is_skipped(shop, record):
    def test():
        shop.write()
        calls.note_other_statement("SELECT pg_advisory_lock(1)", sys._getframe())
        shop.write()
        is_open = lambda: True  # noqa: E731
        calls.note_other_statement("SELECT n FROM t FOR UPDATE", sys._getframe(), lambda: is_open)
        shop.write()

    free, perhaps_locked, locked = record(test).requests
    assert (free.is_internal, perhaps_locked.is_internal) == (False, True)
    assert perhaps_locked.reason == "the scan has stopped"
    assert locked.reason == "the test takes a lock before it calls the function"


def test_recording_uses_none_of_the_mocks_of_the_test(shop, record):
    def test():
        with mock.patch("json.dumps") as dumps, mock.patch("time.time") as clock:
            shop.decorated("hunter2", year=2)
            assert recorder.clock() is None
        assert not dumps.called and not clock.called

    [call] = record(test).requests
    assert call.contents.parameters == {"month": "hunter2"}


def test_a_request_takes_the_place_of_the_call_that_sends_it(shop, record):
    def send():
        with recorder.Request("POST", "/orders"):
            recorder.record("DELETE FROM t")

    def test():
        shop.read()

    shop.record = lambda sql: send()
    assert [each.route for each in record(test).requests] == ["/orders"]


@pytest.mark.parametrize(
    "path, source",
    [
        ("/project/testimonials/tasks.py", sources.Source.APPLICATION),
        ("/project/ab_testing/fixtures/tasks.py", sources.Source.APPLICATION),
        ("/project/shop/tests/base.py", sources.Source.TEST),
        ("/project/shop/factories.py", sources.Source.TEST),
        ("/project/.venv/lib/site-packages/celery/app.py", sources.Source.LIBRARY),
    ],
)
def test_the_source_of_a_file(path, source):
    assert sources.of_file(path) is source


def test_an_answer_has_no_address_and_no_number(shop):
    assert answers.of_value(["a", 1, object()]).body == b'{"result": ["a", "int", "object"]}'
    for function, status in [(shop.refuse, answers.REFUSED), (shop.crash, answers.CRASHED)]:
        with pytest.raises((ValueError, KeyError)) as raised:
            function()
        answer = answers.of_exception(raised.value, is_expected=False)
        assert (answer.status, b"0x" in answer.body) == (status, False)


def test_a_request_that_uses_up_the_answer_of_a_mock_gets_no_late_fork(record):
    def test():
        for rate in mock.Mock(return_value=1), mock.Mock(side_effect=[1, 2]):
            with recorder.Request("POST", "/"):
                rate()

    mocks.install()
    assert [each.has_changed_memory for each in record(test).requests] == [False, True]


def test_only_mocks_that_are_inspected_and_do_something_are_effects(record):
    ship, client, logger, unseen = (mock.Mock(name=each) for each in "ship client log x".split())
    rate = mock.Mock(name="rate", return_value=2)
    clock = mock.Mock(name="clock", return_value=datetime.datetime.now())
    spy = mock.Mock(name="spy", wraps=abs)
    queue = mock.AsyncMock(name="queue")
    pay = mock.create_autospec(abs)

    def test():
        with recorder.Request("POST", "/orders"):
            for each in (ship, client().send, logger.info, unseen, rate, clock, spy, pay):
                each(1)
            asyncio.run(queue(1))
        for each in (ship, logger.info, rate, clock, spy, pay):
            each.assert_called_once()
        queue.assert_awaited_once()
        assert client.return_value.method_calls

    mocks.install()
    effects = {key.split()[1]: count for key, count in mocks.effects(record(test)).items()}
    unlimited = dict.fromkeys(["ship", "client().send", "mock", "queue"], float("inf"))
    assert effects == {**unlimited, "rate": 1}


def test_a_list_of_answers_does_not_run_out_in_a_race():
    rate = mock.Mock(side_effect=[1, 2])
    rate()
    mocks._repeat_last_answer(rate)
    assert [rate(), rate()] == [2, 2]


PYTEST = ["-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider", "--rowlock-scan"]


@pytest.mark.long
def test_races_of_calls_with_django(scan, real_server):  # noqa: F811
    result, routes, summary = scan("scan_calls", *PYTEST, "django_suite.py")
    assert "9 passed" in result.stdout
    assert routes == {
        # This is only for review, because of the lock of its caller, whose test comes later.
        "call billing.urls.add_invoice",
        "call billing.management.commands.bill.Command.handle",
        "call billing.urls.send",
        # Both calls return True, although only one has claimed the invoice.
        "call billing.urls.claim",
        "billing.urls.Rename",
        "call billing.models.Account.save",
        "call billing.models.Account.deposit",
    }
    assert summary["skipped"] == 0
    assert re.search(r"^\d+ .* the lock that `bill_under_lock` takes", result.stdout, re.M)
    assert "billing_account.balance is 5 instead of 10" in result.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "functions"),
    [([], ["call billing.models.Account.double"]), (["--rowlock-atomic-requests"], [])],
)
def test_a_note_names_the_calls_that_lack_a_transaction(scan, real_server, options, functions):  # noqa: F811
    arguments = [*PYTEST, "django_suite.py", "-k", "needs_a_transaction", *options]
    _, _, summary = scan("scan_calls", *arguments)
    notes = " ".join(summary["notes"])
    assert summary["raced"] > 0
    assert re.findall(r"added transaction\.atomic\(\) around `(.*?)`", notes) == functions


@pytest.mark.long
def test_races_of_calls_with_sqlalchemy(scan, postgres):  # noqa: F811
    arguments = [*PYTEST, "sqlalchemy_suite.py"]
    result, routes, summary = scan("scan_calls", *arguments, TEST_DATABASE_URL=str(postgres))
    assert "11 passed" in result.stdout
    racy = "restock take take_async take_and_flush take_without_flush Item.add Item.add_stale halve"
    # `remove` is only for review, because its caller holds a lock.
    racy += " Item.remove"
    assert routes - {"call stock.Item.add_locked"} == {f"call stock.{n}" for n in racy.split()}
    # The lock of `add_locked` gets no blame for its race with `add_stale`.
    # `double` is skipped.
    assert (summary["skipped"], summary["errors"]) == (1, 9)


@pytest.mark.long
def test_sqlalchemy_may_be_imported_during_a_test(scan, real_server):  # noqa: F811
    assert "call lazy.add" in scan("scan_calls", *PYTEST, "lazy_suite.py")[1]


@pytest.mark.long
def test_a_report_outside_the_project_does_not_rename_its_tests(tmp_path, real_server):
    project = shutil.copytree(Path(__file__).with_name("scan_calls"), tmp_path / "project")
    options = ["--rowlock-on=postgres", "--rowlock-output", tmp_path / "report.txt"]
    subprocess.run([sys.executable, *PYTEST, "lazy_suite.py", *options], cwd=project)
    assert "Raced 1 of 1 direct call" in (tmp_path / "report.txt").read_text()


def test_a_mock_is_named_after_what_it_replaces_or_its_variable():
    mocks.install()
    handler = mock.Mock()
    assert mocks._name(handler.delay, sys._getframe()) == "handler.delay"
    with mock.patch("os.getlogin") as function, mock.patch("os.environ.copy") as method:
        assert mocks._name(function, None) == "getlogin"
        assert mocks._name(method, None) == "environ.copy"
    with mock.patch.object(asyncio.Queue, "put", handler):
        assert mocks._name(handler, None) == "Queue.put"


def test_a_call_may_begin_at_a_decorator_but_not_at_the_creation_of_a_context_manager():
    @contextlib.contextmanager
    def locked():
        yield

    assert not calls.may_begin(locked.__code__)
    assert calls.may_begin(locked()(print).__code__)
