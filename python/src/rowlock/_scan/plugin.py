"""The hooks that pytest calls during a scan."""

from __future__ import annotations

import os
import shlex
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rowlock import RowlockError, _options
from rowlock._scan import client, support, tracing
from rowlock._scan.command import Command
from rowlock._scan.guard import guard
from rowlock._scan.recorder import session
from rowlock._scan.recording import Recording, Remarks

# The options that select tests. `-m` is kept, since it may override one in `addopts`.
_SELECTORS = frozenset(
    """deselect failedfirst group ignore ignore_glob keyword last_failed_no_failures lf newfirst
    pyargs splits stepwise stepwise_reset stepwise_skip""".split()
)


def register(config: pytest.Config) -> None:
    """Starts the scan. With pytest-xdist, the workers record, and their parent reports."""
    arguments, repeated = _options.translate(config.option, config.invocation_params.dir)
    if config.getoption("verbose", 0) > 0 and "--verbose" not in arguments:
        arguments.append("--verbose")
    terminal: Any = config.pluginmanager.get_plugin("terminalreporter")
    if terminal and terminal.hasmarkup:
        arguments.append("--color=always")
    warn = terminal.write_line if terminal else print
    recording = Recording(config.getoption("rowlock_atomic_requests"), warn)
    repeated = [*lasting_arguments(config), "--rowlock-scan", *repeated]
    config.pluginmanager.register(_RecordingHooks(config, repeated, recording))
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_CommandHooks(config, arguments, recording))


def lasting_arguments(config: pytest.Config) -> list[str]:
    """Returns the arguments of pytest, without those that select tests and those of the scan."""
    parser = getattr(config._parser, "optparser", None)
    actions = getattr(parser, "_option_string_actions", {})
    words, kept = [str(word) for word in config.invocation_params.args], []
    while words and (word := words.pop(0)) != "--":
        if not word.startswith("-"):
            continue
        name = word.partition("=")[0] if word.startswith("--") else word[:2]
        if (action := actions.get(name)) is None:
            continue
        option = [word]
        if action.nargs == 0 and word != name:
            # Several short options, as in `-qk name`.
            option = [name]
            words.insert(0, f"-{word[2:]}")
        elif action.nargs != 0 and word == name:
            count = {None: 1, "?": 1, "*": len(words), "+": len(words)}.get(action.nargs)
            for _ in range(action.nargs if count is None else count):
                if words and (action.nargs is None or not words[0].startswith("-")):
                    option.append(words.pop(0))
        if action.dest not in _SELECTORS and not name.startswith("--rowlock-"):
            kept += option
    return kept


class _RecordingHooks:
    def __init__(
        self, config: pytest.Config, repeated: Sequence[str], recording: Recording
    ) -> None:
        self._config, self._repeated, self._recording = config, repeated, recording
        self._is_passing = False
        self._started = 0
        if shared := getattr(config, "workerinput", {}).get("rowlock"):
            session.client = client.Client(Path(shared[0]), shared[1])

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, Any, None]:
        self._is_passing = True
        self._started += 1
        with guard:
            self._recording.begin_test(item.nodeid, getattr(item, "function", None))
        yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self) -> Generator[None, Any, None]:
        yield
        with guard:
            self._recording.install_adapters()

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self) -> Generator[None, Any, None]:
        with tracing.watching():
            yield

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        with guard:
            is_skipped_subtest = report.skipped and hasattr(report, "context")
            self._is_passing &= report.passed or is_skipped_subtest

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None, Any, None]:
        with guard:
            self._recording.end_test(self._is_passing, lambda: self._describe(item))
        yield

    def _describe(self, item: pytest.Item) -> dict[str, object]:
        # The time of the races does not count against the limit of pytest-timeout.
        if cancel := getattr(item.config.hook, "pytest_timeout_cancel_timer", None):
            cancel(item=item)
        # Before pytest 7, an item has only `fspath`.
        path = getattr(item, "path", None) or item.fspath
        file = os.path.relpath(path, self._config.invocation_params.dir)
        selector = "::".join([file, *item.nodeid.split("::")[1:]])
        is_worker = hasattr(self._config, "workerinput")
        return {
            "command": shlex.join(["pytest", selector, *self._repeated]),
            "arguments": self._repeated,
            "selector": selector,
            # A worker does not know which of the tests it will get.
            "share": None if is_worker else self._started / len(item.session.items),
        }

    def pytest_sessionfinish(self) -> None:
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput["rowlock"] = tuple(self._recording.finish())

    def pytest_unconfigure(self) -> None:
        if session.client:
            session.client.close()
        session.client = session.test = None


class _CommandHooks:
    def __init__(
        self, config: pytest.Config, arguments: Sequence[str], recording: Recording
    ) -> None:
        self._config, self._recording = config, recording
        self._remarks: list[Remarks] = []
        self._report: list[str] = []
        self._has_run_tests = False
        try:
            self._command = Command(arguments, config.rootpath)
            config.add_cleanup(self._command.stop)
            session.client = self._command.connect()
        except RowlockError as error:
            raise pytest.UsageError(f"--rowlock-scan: {error}") from None

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["rowlock"] = (str(self._command.directory), os.getpid())

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        if remarks := getattr(node, "workeroutput", {}).get("rowlock"):
            self._remarks.append(Remarks(*remarks))

    def pytest_runtest_logreport(self) -> None:
        self._has_run_tests = True

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        # pytest-xdist interrupts the session for ``-x``.
        has_ended = session.exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        is_stopped = session.shouldfail or getattr(self._dsession(), "shouldstop", False)
        try:
            if has_ended or is_stopped:
                remarks = [*self._remarks, self._recording.finish()]
                status, self._report = self._command.finish(remarks, "pytest")
                session.exitstatus = session.exitstatus or status
            elif self._has_run_tests:
                self._report = self._command.abandon()
            else:
                self._report = ["There is no result, because pytest found no tests or stopped."]
            if session.testsfailed or not session.testscollected:
                directories = (self._config.invocation_params.dir, self._config.rootpath)
                self._report += support.django_advice(directories)
        except KeyboardInterrupt:
            session.exitstatus = pytest.ExitCode.INTERRUPTED
            self._report = self._command.abandon()
        finally:
            self._command.stop()

    def _dsession(self) -> object:
        return self._config.pluginmanager.get_plugin("dsession")

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._report:
            terminalreporter.section("rowlock scan")
        for line in self._report:
            terminalreporter.line(line)
        self._report = []

    def pytest_unconfigure(self) -> None:
        # With ``--no-summary``, the report is still pending.
        for line in self._report:
            print(line)
