"""Records the tests of this process, whichever program runs them.

A test can notice the recording. Its requests take longer, its stack traces have more frames, and
its process has more children and modules. Before Python 3.12, ``sys.getprofile()`` returns a
function of the scan. The rows are read on the test's own connection, where a spy on the driver sees
those queries. The scan may also call a mock of a built-in function or of the ORM's internals.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from rowlock._scan import calls, mocks, paused, sources, support, tracing
from rowlock._scan.client import Client, ScanError
from rowlock._scan.edits import Edits
from rowlock._scan.guard import Failure, describe, failures, guard, take_failures
from rowlock._scan.recorder import HOOK_FAILED, Forking, Test, session

# The modules of this package that hook into a library, each with a module of that library. The
# hooks are installed once the tests have imported that module.
_ADAPTERS = {
    "django": "django.db",
    "sqlalchemy": "sqlalchemy",
    "wsgi": "flask",
    "asgi": "starlette",
    "jinja": "jinja2",
    "cachelib": "cachelib",
    "redis": "redis",
}

_PROFILER = (
    "a profiler is running, so the scan cannot tell which requests run the changed functions; run "
    "the tests without the profiler"
)


class Remarks(NamedTuple):
    """The summary that each test process contributes to a scan once its tests have ended.

    Attributes:
        problems: The reasons why the scan is incomplete.
        has_tests: Whether any test has passed.
        has_requests: Whether any HTTP request or direct call of a function was recorded.
        has_statements: Whether any of those has sent SQL.
        obstacle: The message to print if no process has recorded any SQL. It gives the likely
            reason and advice.
        has_used_client: Whether an HTTP request was recorded, and not only direct calls.
        blind_spot: The message to print if no process has recorded an HTTP request. It is empty
            unless the tests seem to use a web framework that a scan cannot record.
    """

    problems: list[str]
    has_tests: bool
    has_requests: bool
    has_statements: bool
    obstacle: str
    has_used_client: bool
    blind_spot: str


class Recording:
    """Records the requests of each test, and sends them to ``rowlock``.

    Each process that runs tests has one instance.

    Attributes:
        tests: The names of the tests that this process is to run, in order, or None to run all.
    """

    def __init__(self, has_atomic_requests: bool, warn: Callable[[str], None]) -> None:
        """`warn` prints a line for the user immediately, without waiting for the report."""
        self._warn = warn
        self._adapters = dict(_ADAPTERS)
        self._has_tests = self._has_requests = self._has_statements = False
        self._has_used_client = False
        # Whether the scan itself has imported SQLAlchemy, or None before the first recorded test.
        self._has_imported_orm: bool | None = None
        self._test_name = "a test"
        # For each exception in the scan's own code: its first message, and the tests in which it
        # has occurred.
        self._failures: dict[Failure, tuple[str, list[str]]] = {}
        self._unsupported: list[str] = []
        self.tests: list[str] | None = None
        self._is_enabled = True
        # The requests for which `rowlock` wants forks; see `Forked` in its module `suite`.
        self._forked: str | dict[str, list[str]] = "useful"
        self._is_base = False
        session.has_atomic_requests = has_atomic_requests
        paused.remember_originals()
        paused.track_generators()
        os.register_at_fork(after_in_child=session.leave)

    def join(self, client: Client) -> None:
        """Connects to ``rowlock``, and learns from it which tests to run and what to record."""
        session.client, self._is_enabled = client, False
        # If the connection fails, the client stores the reason, and `finish` reports it.
        with guard, contextlib.suppress(ScanError):
            greeting = client.greeting()
            self.tests, self._is_base = greeting["tests"], greeting["is_base"]
            self._forked = greeting["forked"]
            session.edits = Edits(greeting["changed"] or ())
            self._is_enabled = greeting["changed"] is None or bool(session.edits)

    @property
    def is_over(self) -> bool:
        """Whether ``rowlock`` has started this process and has died, so that the tests can stop."""
        return self.tests is not None and bool(session.client and session.client.failure)

    def _forking(self, name: str) -> Forking:
        if isinstance(self._forked, dict):
            return Forking.ALL if name in self._forked["tests"] else Forking.NONE
        if self._forked == "useful":
            return Forking.USEFUL
        return Forking.AFFECTED if session.edits.lines or session.edits.constants else Forking.NONE

    def begin_test(self, name: str, function: Any) -> None:
        """Starts to record a test, if its requests are needed. Call it before the test's setup."""
        self._note_failures(None)
        self._test_name = name
        if not self._is_enabled:
            return
        if self._has_imported_orm is None:
            self._has_imported_orm = support.import_orm()
        self.install_adapters()
        if (session.edits.lines or session.edits.constants) and not tracing.follow_edits():
            self._unsupported.append(_PROFILER)
        code = None
        # A doctest, for example, has no function.
        with contextlib.suppress(AttributeError, ValueError):
            code = inspect.unwrap(function).__code__
        session.test = Test(code.co_filename if code else "", code, self._forking(name))

    def end_test(self, has_passed: bool, origin: Callable[[], Mapping[str, object]]) -> None:
        """Stops recording the current test, and sends its requests to ``rowlock``.

        `origin` returns the fields of that message which locate the test, such as its position and
        the command line that scans it again.
        """
        test, session.test = session.test, None
        self._has_tests |= has_passed
        if test:
            with guard, paused.unmocked():
                self._hand_over(test, has_passed, origin)
                # A call that did not write has been discarded, but its fork is still to be reaped.
                paused.reap()
        # The message of an exception may quote a secret. `rowlock` learns the secrets from a test's
        # requests, which it gets only if the test has passed. Otherwise the message is dropped.
        self._note_failures(self._test_name, may_quote=has_passed)
        self._test_name = "a test"

    def wait_for_races(self) -> None:
        """Lets ``rowlock`` run all waiting races. Call it before the teardown of the last test."""
        if session.client:
            with contextlib.suppress(ScanError):
                session.client.send({"type": "last"})

    def _note_failures(self, test: str | None, *, may_quote: bool = True) -> None:
        for failure, message in take_failures().items():
            _, tests = self._failures.setdefault(failure, (message if may_quote else "", []))
            if test is not None:
                tests.append(test)

    def _hand_over(
        self, test: Test, has_passed: bool, origin: Callable[[], Mapping[str, object]]
    ) -> None:
        self._has_requests |= bool(test.requests)
        # A test from a pull request may fail on the code before that pull request. Its requests are
        # still needed there, to find out whether a race is new.
        is_used = has_passed or self._is_base
        for request in test.requests:
            self._has_statements |= bool(request.statements)
            self._has_used_client |= not isinstance(request, calls.Call)
            if request in session.running:
                request.skip(
                    "the request was still running when its test ended",
                    "have the test wait for the response",
                )
            if failures:
                # Its statements or its effects may be incomplete.
                request.skip(*HOOK_FAILED)
            if request.reason or not is_used:
                request.discard()
        if session.client is None:
            return
        requests = test.requests if is_used else []
        effects = mocks.effects(test) if requests else {}
        for request in requests:
            if request.fork:
                request.fork.advise({**request.hints, "effects": effects})
        message = {
            "type": "test",
            "name": self._test_name,
            **origin(),
            "has_passed": has_passed,
            "notes": sorted(session.notes),
            "waits": test.has_changed_files,
            "requests": [request.message() for request in requests],
        }
        session.client.send(message)

    def install_adapters(self) -> None:
        """Installs the adapters for the libraries that have been imported so far."""
        if not self._is_enabled:
            return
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
        """Returns the summary of this process. Call it after the last test."""
        with guard:
            self._unsupported += session.edits.problems()
        self._note_failures(None)
        errors = [_problem(failure, *details) for failure, details in self._failures.items()]
        failure = session.client and session.client.failure
        problems = [failure] if failure else [*self._unsupported, *errors]
        if self._unsupported:
            obstacle = self._unsupported[0]
        else:
            obstacle = support.obstacle(
                self._has_tests, self._has_requests, bool(self._has_imported_orm)
            )
        seen = self._has_tests, self._has_requests, self._has_statements
        blind_spot = support.unrecorded_framework() if self._is_enabled else ""
        return Remarks(problems, *seen, obstacle, self._has_used_client, blind_spot)


def resets_database(test_class: object) -> bool:
    """Returns whether a class of tests is one for which Django resets the rows after each test."""
    return isinstance(test_class, type) and sources.inherits(
        test_class, "django.test.testcases", "SimpleTestCase"
    )


def _problem(failure: Failure, message: str, tests: list[str]) -> str:
    """Returns the message for an exception in the scan's own code, which occurred in `tests`."""
    error = f"an error in Rowlock ({describe(failure, message)})"
    if tests:
        others = f" and {len(tests) - 1} more" if len(tests) > 1 else ""
        text = f"it could not record {tests[0]}{others}, because of {error}"
    else:
        text = f"it may have missed requests, because of {error} outside the tests"
    text += "; please report this bug"
    # The text is sent to `rowlock` as JSON, which has to be valid Unicode.
    return text.encode(errors="backslashreplace").decode()
