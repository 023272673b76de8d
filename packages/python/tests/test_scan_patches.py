"""The scan works within a test that has patched the interpreter, or that has unusual objects."""

import datetime
import inspect
import json
import os
import subprocess
import sys
import threading
import types
import warnings
from unittest import mock

import pytest

from rowlock._scan import answers, asgi, mocks, paused, recorder
from rowlock._scan.guard import guard, take_failures, text_of
from rowlock._scan.recorder import Request, session


class Unprintable:
    def __repr__(self):
        raise RuntimeError


class TickingClock:
    """Like the clock of freezegun with ``auto_tick_seconds=1``."""

    now = datetime.datetime(2020, 1, 1)

    def __call__(self):
        now, self.now = self.now, self.now + datetime.timedelta(seconds=1)
        return now


def run_python(source):
    """Runs code that installs an adapter, which cannot be undone."""
    subprocess.run([sys.executable, "-c", inspect.cleandoc(source)], check=True)


def test_reading_a_frozen_clock_does_not_advance_it():
    clock = TickingClock()

    def fake_time():
        return clock().replace(tzinfo=datetime.UTC).timestamp()

    fake_time.__module__ = "freezegun.api"
    modules = {"freezegun.api": types.SimpleNamespace(freeze_factories=[clock])}
    with mock.patch.dict(sys.modules, modules), mock.patch("time.time", fake_time):
        assert [recorder.clock(), recorder.clock(), fake_time()] == [1577836800] * 3


@pytest.mark.parametrize("action", ["always", "error"])
def test_a_warning_in_a_hook_is_dropped(action):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter(action)
        before = list(warnings.filters)
        with guard:
            with guard:
                warnings.warn("inner", stacklevel=1)
            warnings.warn("outer", stacklevel=1)
        assert (caught, take_failures(), warnings.filters) == ([], {}, before)


def test_another_thread_still_warns_during_a_hook():
    with pytest.warns(UserWarning, match="of the test"):
        entered = threading.Event()
        thread = threading.Thread(target=lambda: entered.wait() and warnings.warn("of the test"))  # noqa: B028
        thread.start()
        with guard:
            entered.set()
            thread.join()


def test_the_libraries_that_the_scan_calls_do_not_see_a_mock_of_inspect(monkeypatch):
    monkeypatch.setattr(paused, "_originals", [])
    paused.remember_originals()
    with mock.patch("inspect.signature") as signature, paused.unmocked():
        inspect.signature(run_python)
    signature.assert_not_called()


def test_the_adapter_of_django_imports_early_and_accepts_any_setting():
    run_python("""
        import sys
        from django.conf import settings
        from django.test import override_settings
        from rowlock._scan import django, recorder

        settings.configure()
        django.install()
        assert "django.db.backends.postgresql.base" in sys.modules

        class Unprintable:
            __repr__ = None

        first, second, digests = Unprintable(), Unprintable(), []
        for value in (first, first, second):
            with override_settings(ODD=value):
                digests.append(recorder._digest(django._orm.overrides()))
        assert digests[0] == digests[1] != digests[2]
    """)


def test_the_adapter_of_sqlalchemy_imports_early():
    run_python("""
        import sys
        from rowlock._scan import sqlalchemy

        sqlalchemy.install()
        assert {"rowlock._scan.translation", "sqlalchemy.dialects.postgresql"} <= set(sys.modules)
    """)


def test_a_request_with_a_fake_file_system_is_skipped(monkeypatch):
    monkeypatch.setattr(session, "test", recorder.Test())
    monkeypatch.setattr(session, "client", mock.Mock())
    with mock.patch.object(recorder, "os", mock.Mock(wraps=os)), Request() as request:
        request.pause(mock.Mock())
    assert (request.reason, take_failures()) == ("its test has a fake file system", {})


def test_a_mock_may_have_any_name():
    root = mock.Mock(name=5)
    assert mocks._name(root().send, None) == "5().send"
    assert mocks._key(root.send) != mocks._key(root.close)
    assert mocks._may_be_effect(root.send, has_arguments=True)
    assert not mocks._may_be_effect(root.info, has_arguments=True)


def test_an_integer_may_be_too_large_to_print():
    assert json.dumps(answers.outline([0, 10**5000])) == '[0, "int"]'


def test_an_object_may_be_unprintable():
    value = Unprintable()
    assert text_of(value) == object.__repr__(value)
    assert asgi._route("/orders/1", {"id": value}) == "/orders/1"
