"""Records the tests of this process, whichever program runs them."""

from __future__ import annotations

import contextlib
import importlib
import inspect
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from rowlock._scan import calls, locks, mocks, paused, support, tracing
from rowlock._scan.client import Client, ScanError
from rowlock._scan.edits import Edits
from rowlock._scan.guard import Failure, describe, failures, guard, take_failures
from rowlock._scan.recorder import HOOK_FAILED, Test, session

# Each adapter, and the module whose presence shows that it is needed.
_ADAPTERS = {
    "django": "django.db",
    "sqlalchemy": "sqlalchemy",
    "wsgi": "flask",
    "asgi": "starlette",
    "jinja": "jinja2",
    "cachelib": "cachelib",
}

_CALLS = "calls.json"
_PROFILER = "a profiler is running, so it cannot tell which requests run the changed functions"


class Remarks(NamedTuple):
    """What a process has to say once its tests have ended.

    Attributes:
        problems: The reasons why the scan is incomplete.
        obstacle: Why it has recorded no statement, if it has not, and what to do about that.
        has_used_client: Whether it has recorded a request that is not a direct call.
        blind_spot: Why it would have missed such requests, if it would.
        writing_calls: The routes of the direct calls that have written.
        visits: The `Locks.visits` of all requests.
    """

    problems: list[str]
    has_tests: bool
    has_requests: bool
    has_statements: bool
    obstacle: str
    has_used_client: bool
    blind_spot: str
    writing_calls: Sequence[str] = ()
    visits: Sequence[locks.Visit] = ()


def save_calls(remarks: Sequence[Remarks], directory: Path) -> None:
    """Leaves for the later passes what all processes of the first know about direct calls."""
    writing = [route for each in remarks for route in each.writing_calls]
    locked = sorted(locks.always_locked([visit for each in remarks for visit in each.visits]))
    (directory / _CALLS).write_text(json.dumps([writing, locked]), encoding="utf-8")


class Recording:
    """Each process that runs tests has one.

    Attributes:
        tests: The names of the tests that this pass is to run, in order, unless it runs all.
        is_over: Whether the command needs no further tests of a later pass.
    """

    def __init__(self, has_atomic_requests: bool, warn: Callable[[str], None]) -> None:
        """`warn` prints a line at once."""
        self._warn = warn
        self._adapters = dict(_ADAPTERS)
        self._has_tests = self._has_requests = self._has_statements = False
        self._has_used_client = False
        self._test_name = "a test"
        # The first message of each failure of a hook, and the tests in which it has happened.
        self._failures: dict[Failure, tuple[str, list[str]]] = {}
        self._unsupported: list[str] = []
        self.tests: list[str] | None = None
        self.is_over = False
        # The tests whose requests the command needs, unless it needs all.
        self._wanted: set[str] | None = None
        self._is_base = False
        self._writing_calls: set[str] = set()
        self._visits: set[locks.Visit] = set()
        session.has_atomic_requests = has_atomic_requests
        paused.remember_originals()
        paused.track_generators()
        os.register_at_fork(after_in_child=session.leave)

    def join(self, client: Client) -> None:
        """Connects to the command, and learns from it what this pass is for."""
        session.client, self._wanted = client, set()
        # The client keeps its failure, which `finish` reports.
        with guard, contextlib.suppress(ScanError):
            greeting = client.greeting()
            self.tests, self._is_base = greeting["tests"], greeting["is_base"]
            session.is_noting = greeting["recorded"] is None
            session.edits = Edits(greeting["changed"] or ())
            if not session.is_noting:
                self._wanted = set(greeting["recorded"])
                saved = json.loads((client.directory / _CALLS).read_bytes())
                session.writing_calls, session.locked_functions = map(set, saved)
            elif greeting["changed"] is None or session.edits:
                self._wanted = None

    def begin_test(self, name: str, function: Any) -> None:
        """Precedes the setup of a test."""
        self._note_failures(None)
        self._test_name = name
        if self._wanted is not None and name not in self._wanted:
            return
        support.import_orm()
        self.install_adapters()
        if (session.edits.lines or session.edits.constants) and not tracing.follow_edits():
            self._unsupported.append(_PROFILER)
        code = None
        # A doctest, for example, has no function.
        with contextlib.suppress(AttributeError, ValueError):
            code = inspect.unwrap(function).__code__
        session.test = Test(code.co_filename if code else "", code)

    def end_test(self, has_passed: bool, origin: Callable[[], Mapping[str, object]]) -> None:
        """Hands its requests over. `origin` returns how to scan it again."""
        test, session.test = session.test, None
        self._has_tests |= has_passed
        if test:
            with guard, paused.unmocked():
                self._hand_over(test, has_passed, origin)
                # A call that has not written leaves only its fork.
                paused.reap()
        # A message may quote a secret. The command can mask only those of the tests that have
        # passed, because it does not get the others.
        self._note_failures(self._test_name, may_quote=has_passed)
        self._test_name = "a test"

    def _note_failures(self, test: str | None, *, may_quote: bool = True) -> None:
        for failure, message in take_failures().items():
            _, tests = self._failures.setdefault(failure, (message if may_quote else "", []))
            if test is not None:
                tests.append(test)

    def _hand_over(
        self, test: Test, has_passed: bool, origin: Callable[[], Mapping[str, object]]
    ) -> None:
        self._has_requests |= bool(test.requests)
        # A test of the change may well fail on the base, but its requests are still real there.
        is_used = has_passed or self._is_base
        for request in test.requests:
            self._has_statements |= bool(request.statements)
            self._has_used_client |= not isinstance(request, calls.Call)
            if request in session.running:
                request.skip(
                    "it was still running when its test ended", "have the test wait for it"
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
            if session.is_noting:
                self._visits |= request.locks.visits
                if isinstance(request, calls.Call):
                    self._writing_calls.add(request.route)
        message = {
            "type": "test",
            "name": self._test_name,
            **origin(),
            "has_passed": has_passed,
            "notes": sorted(session.notes),
            "waits": test.has_changed_files,
            "requests": [request.message() for request in requests],
        }
        # If the command is gone, nobody waits for the other tests of a later pass.
        self.is_over = self.tests is not None
        self.is_over &= not session.client.send(message)

    def install_adapters(self) -> None:
        """Installs the adapters for the libraries that have been imported so far."""
        if self._wanted == set():
            return
        if not session.is_noting:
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
        with guard:
            self._unsupported += session.edits.problems()
        self._note_failures(None)
        errors = [_problem(failure, *details) for failure, details in self._failures.items()]
        failure = session.client and session.client.failure
        problems = [failure] if failure else [*self._unsupported, *errors]
        if self._unsupported:
            obstacle = self._unsupported[0]
        else:
            obstacle = support.obstacle(self._has_tests, self._has_requests)
        seen = self._has_tests, self._has_requests, self._has_statements
        blind_spot = support.unrecorded_framework() if self._wanted is None else ""
        known_calls = sorted(self._writing_calls), sorted(self._visits)
        return Remarks(problems, *seen, obstacle, self._has_used_client, blind_spot, *known_calls)


def _problem(failure: Failure, message: str, tests: list[str]) -> str:
    """Says which tests a failure of a hook has kept from being recorded."""
    error = f"an error in Rowlock ({describe(failure, message)})"
    if tests:
        others = f" and {len(tests) - 1} more" if len(tests) > 1 else ""
        text = f"it could not record {tests[0]}{others}, because of {error}"
    else:
        text = f"it may have missed requests, because of {error} outside the tests"
    # The command accepts only valid Unicode.
    return text.encode(errors="backslashreplace").decode()
