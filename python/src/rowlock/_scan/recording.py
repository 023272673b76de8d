"""Records the tests of this process, whichever program runs them."""

from __future__ import annotations

import contextlib
import importlib
import inspect
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from rowlock._scan import calls, mocks, paused, support
from rowlock._scan.client import ScanError
from rowlock._scan.recorder import Test, session

# Each adapter, and the module whose presence shows that it is needed.
_ADAPTERS = {
    "django": "django.db",
    "sqlalchemy": "sqlalchemy",
    "wsgi": "flask",
    "asgi": "starlette",
    "jinja": "jinja2",
}


class Remarks(NamedTuple):
    """What a process has to say once its tests have ended.

    Attributes:
        problems: The reasons why the scan is incomplete.
        obstacle: Why it has recorded no statement, if it has not, and what to do about that.
        has_used_client: Whether it has recorded a request that is not a direct call.
        blind_spot: Why it would have missed such requests, if it would.
    """

    problems: list[str]
    has_tests: bool
    has_requests: bool
    has_statements: bool
    obstacle: str
    has_used_client: bool
    blind_spot: str


class Recording:
    """Each process that runs tests has one."""

    def __init__(self, has_atomic_requests: bool, warn: Callable[[str], None]) -> None:
        """`warn` prints a line at once."""
        self._warn = warn
        self._adapters = dict(_ADAPTERS)
        self._has_tests = self._has_requests = self._has_statements = False
        self._has_used_client = False
        self._problems: set[str] = set()
        self._unsupported: list[str] = []
        # Once the time budget is spent, the tests run as they would without a scan.
        self._is_spent = False
        self._unrecorded = 0
        session.has_atomic_requests = has_atomic_requests
        paused.remember_originals()
        paused.track_generators()
        os.register_at_fork(after_in_child=session.leave)

    def begin_test(self, function: Any) -> None:
        """Precedes the setup of a test."""
        if self._is_spent:
            self._unrecorded += 1
            return
        self.install_adapters()
        code = None
        with contextlib.suppress(Exception):
            code = inspect.unwrap(function).__code__
        session.test = Test(code.co_filename if code else "", code)

    def end_test(self, has_passed: bool, describe: Callable[[], Mapping[str, object]]) -> None:
        """Hands its requests over. `describe` returns its name and how to scan it again."""
        test, session.test = session.test, None
        self._has_tests |= has_passed
        try:
            with paused.unmocked():
                if test and test.requests:
                    self._hand_over(test, has_passed, describe)
                # A call that has not written leaves only its fork.
                paused.reap()
        except Exception as error:
            self._problems.add(f"the requests of a test were not scanned: {error}")

    def _hand_over(
        self, test: Test, has_passed: bool, describe: Callable[[], Mapping[str, object]]
    ) -> None:
        self._has_requests = True
        for request in test.requests:
            self._has_statements |= bool(request.statements)
            self._has_used_client |= not isinstance(request, calls.Call)
            if request in session.running:
                request.skip(
                    "it was still running when its test ended", "have the test wait for it"
                )
            if request.reason or not has_passed:
                request.discard()
        if not has_passed or session.client is None:
            return
        effects = mocks.effects(test)
        for request in test.requests:
            if request.fork:
                request.fork.advise({**request.hints, "effects": effects})
            session.inner_functions |= request.inner_functions
        message = {
            "type": "test",
            **describe(),
            "notes": sorted(session.notes),
            "waits": test.has_changed_files,
            "requests": [request.message() for request in test.requests],
        }
        self._is_spent = session.client.send(message)

    def install_adapters(self) -> None:
        """Installs the adapters for the libraries that have been imported so far."""
        mocks.install()
        for name, module in list(self._adapters.items()):
            if module not in sys.modules:
                continue
            del self._adapters[name]
            try:
                if not (problem := support.too_old(module)):
                    importlib.import_module(f"rowlock._scan.{name}").install()
            except Exception as error:
                problem = support.failed(module, error)
            if problem:
                self._unsupported.append(problem)
                self._warn(f"rowlock: {problem}")

    def finish(self) -> Remarks:
        """Follows the last test."""
        if self._unrecorded and session.client:
            # The client keeps the failure.
            with contextlib.suppress(ScanError):
                session.client.send({"type": "unrecorded", "tests": self._unrecorded})
        if (nesting := calls.nesting()) and session.client:
            with contextlib.suppress(ScanError):
                session.client.send({"type": "nesting", **nesting})
        failure = session.client and session.client.failure
        problems = [failure] if failure else [*self._unsupported, *sorted(self._problems)]
        if self._unsupported:
            obstacle = self._unsupported[0]
        else:
            obstacle = support.obstacle(self._has_tests, self._has_requests)
        seen = self._has_tests, self._has_requests, self._has_statements
        blind_spot = support.unrecorded_framework()
        return Remarks(problems, *seen, obstacle, self._has_used_client, blind_spot)
