"""Scans the tests of any program that is based on `unittest`, such as ``manage.py test``.

The program runs in this process, as it would without the scan. So a Django project keeps its
``TEST_RUNNER``, and needs no pytest.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import os
import shlex
import signal
import sys
import traceback
import unittest
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

# `_fork` has to register its fork handler before the application can register any.
from rowlock import RowlockError, _fork, _options  # noqa: F401
from rowlock._scan import launch, reruns, tracing
from rowlock._scan.command import Command
from rowlock._scan.guard import guard
from rowlock._scan.recording import Recording, resets_database
from rowlock._scan.reports import RunnerReports

_PROGRAM = "python -m rowlock.scan"
_INTERRUPTED = 128 + signal.SIGINT


def _parse() -> tuple[argparse.Namespace, list[str]]:
    """Returns the options of the scan, and the other arguments."""
    parser = argparse.ArgumentParser(
        _PROGRAM,
        usage="%(prog)s (SCRIPT | -m MODULE) [ARGUMENT ...] [--rowlock-OPTION ...]",
        description=f"Races the requests that tests send, as in `{_PROGRAM} manage.py test`.",
        add_help=False,
        allow_abbrev=False,
    )
    _options.declare(parser.add_argument)
    values, words = parser.parse_known_args()
    if words[:1] in (["-h"], ["--help"]):
        parser.print_help()
        parser.exit()
    if words in ([], ["-m"]):
        parser.error("name the script or the module that runs the tests")
    if words[0] != "-m" and not os.path.exists(words[0]):
        parser.error(f"there is no script `{words[0]}`")
    return values, words


def _record_tests(
    recording: Recording, words: Sequence[str], reports: RunnerReports | None = None
) -> None:
    run, pid = unittest.TestCase.run, os.getpid()
    origin = {"command": f"{_PROGRAM} {shlex.join(words)}", "arguments": words}
    run_suite = unittest.TestSuite.run
    positions = itertools.count()
    instances: dict[str, list[int]] = {}
    # The names of the tests in the outermost suite.
    names: list[str] = []

    # The suites and the tests that are running, from the outermost to the innermost.
    running: list[object] = []

    @contextlib.contextmanager
    def entering(test: object) -> Iterator[None]:
        running.append(test)
        try:
            yield
        finally:
            running.pop()

    def name_of(test: Any) -> str:
        """Returns a unique name for a test, which is its ID unless several tests share that.

        That happens if ``load_tests`` adds the same test with different parameters. The second one
        then gets the suffix `` #2``, and so on.
        """
        same = instances.setdefault(test.id(), [])
        if id(test) not in same:
            same.append(id(test))
        number = same.index(id(test)) + 1
        return f"{test.id()} #{number}" if number > 1 else str(test.id())

    def describe(test: Any, has_failed: bool) -> dict[str, object]:
        file = None if resets_database(type(test)) else type(test).__module__
        place = {"position": next(positions), "total": len(names), "shared_file": file}
        return {**place, **origin, "has_failed": has_failed}

    @functools.wraps(run_suite)
    def select_and_run(suite: Any, result: Any, *arguments: Any, **keywords: Any) -> Any:
        # Only the outermost suite is filtered. This one is nested in it, or is run by a test or a
        # fixture.
        if running:
            return run_suite(suite, result, *arguments, **keywords)
        with guard:
            tests = {name_of(test): test for test in _flatten(suite)}
            if recording.tests is not None:
                suite._tests = [tests[name] for name in recording.tests or () if name in tests]
                result.failfast = False
            names[:] = map(name_of, _flatten(suite))
            # `unittest` frees each test once it has run, which these references would prevent.
            tests.clear()
        if reports:
            reports.suspend()
        with entering(suite):
            outcome = run_suite(suite, result, *arguments, **keywords)
        with guard:
            # The last test does not run if its class fails to set up.
            recording.wait_for_races()
        if reports:
            with guard:
                reports.watch()
        return outcome

    @functools.wraps(run)
    def run_and_record(test: Any, result: Any = None) -> Any:
        # Do not record a test that another test runs. Nor can a forked worker of `--parallel`
        # record, since it shares this process's connection to `rowlock`.
        is_nested = any(isinstance(each, unittest.TestCase) for each in running)
        if result is None or is_nested or os.getpid() != pid:
            return run(test, result)
        before, has_passed, has_failed = (0, 0), False, False
        with guard:
            recording.begin_test(name_of(test), getattr(test, test._testMethodName, None))
            before = _count_outcomes(result)
        try:
            with entering(test), tracing.watching():
                outcome = run(test, result)
            with guard:
                after = _count_outcomes(result)
                has_passed, has_failed = after == before, after[0] > before[0]
            return outcome
        finally:
            with guard:
                recording.end_test(has_passed, lambda: describe(test, has_failed))
                if recording.is_over:
                    result.stop()
                elif names[-1:] == [name_of(test)]:
                    recording.wait_for_races()

    unittest.TestCase.run = run_and_record  # type: ignore[assignment,method-assign]
    unittest.TestSuite.run = select_and_run  # type: ignore[assignment,method-assign]
    # This makes Django's `--parallel auto` run all tests in this process.
    os.environ["DJANGO_TEST_PROCESSES"] = "1"


def _flatten(suite: Any) -> Iterator[Any]:
    for each in suite:
        yield from _flatten(each) if isinstance(each, unittest.BaseTestSuite) else [each]


def _count_outcomes(result: object) -> tuple[int, int]:
    """Returns the number of failed tests, and that of the other tests which have not passed."""

    def count(*kinds: str) -> int:
        return sum(len(getattr(result, kind, ())) for kind in kinds)

    return count("errors", "failures"), count("skipped", "expectedFailures", "unexpectedSuccesses")


def _run(words: list[str]) -> int:
    """Does what ``python`` does with these arguments, and returns the exit status."""
    try:
        launch.run(words)
    except SystemExit as request:
        if request.code is None or isinstance(request.code, int):
            return request.code or 0
        print(request.code, file=sys.stderr)
        return 1
    except Exception:
        traceback.print_exc()
        return 1
    return 0


def _main() -> int:
    values, words = _parse()
    arguments, repeated = _options.translate(values, Path.cwd())
    if sys.stdout.isatty() and not os.environ.get("NO_COLOR"):
        arguments.append("--color=always")
    recording = Recording(values.rowlock_atomic_requests, functools.partial(print, file=sys.stderr))
    if later := reruns.Rerun.take():
        recording.join(later.client)
        _record_tests(recording, words)
        own_status = _run(words)
        if (remarks := recording.finish()).has_tests or remarks.has_requests:
            later.end(remarks.problems)
        return own_status
    invocation = reruns.invocation(["-m", "rowlock.scan", *sys.argv[1:]], Path.cwd())
    reports = RunnerReports()
    command = Command(arguments, Path.cwd())
    try:
        recording.join(command.connect())
        _record_tests(recording, [*words, *repeated], reports)
        own_status = _run(words)
        with reports.preserved():
            status, lines = command.finish([recording.finish()], "the command", invocation)
    except KeyboardInterrupt:
        own_status, status, lines = _INTERRUPTED, 0, command.abandon()
    finally:
        command.stop()
    print("", *lines, sep="\n")
    return own_status or status


if __name__ == "__main__":
    try:
        sys.exit(_main())
    except RowlockError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2)
