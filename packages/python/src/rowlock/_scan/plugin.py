"""The hooks that pytest calls during a scan."""

from __future__ import annotations

import collections
import os
import re
import shlex
import sys
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rowlock import RowlockError, _options
from rowlock._scan import client, reruns, support, tracing
from rowlock._scan.command import Command
from rowlock._scan.guard import guard
from rowlock._scan.recorder import session
from rowlock._scan.recording import Recording, Remarks, resets_database

# The `dest` names of pytest's options that select tests. They are dropped from the command that a
# report suggests for repeating one test. `-m` is not dropped, since it may override an `-m` in
# `addopts` that would deselect the test.
_SELECTORS = frozenset(
    """deselect failedfirst group ignore ignore_glob keyword last_failed_no_failures lf newfirst
    pyargs splits stepwise stepwise_reset stepwise_skip""".split()
)

# The arguments that are added when the scan runs pytest again, by the `dest` name of the option
# that makes them necessary. They make pytest run in one process, continue after a failure, and
# leave the reports of the user's own run alone. `{}` is replaced by a temporary directory.
_OVERRIDES = {
    "allure_report_dir": "--alluredir=",
    "basetemp": "--basetemp={}/tmp",
    "cov_source": "--no-cov",
    "htmlpath": "--html=",
    "json_report": "--json-report-file=none",
    "maxfail": "--maxfail=0",
    "report_log": "--report-log=",
    "testmon": "--no-testmon",
    "tx": "--numprocesses=0 --dist=no",
    "xmlpath": "--junitxml=",
}
# The arguments that are added when the scan runs pytest again, by the built-in plugin that has to
# be enabled for them. The scan's report may quote pytest's output, so that output must not show the
# values of variables or captured logs.
_BUILT_IN_OVERRIDES = {
    "cacheprovider": "--override-ini=cache_dir={}/cache",
    "logging": "--log-file={}/log",
    "terminal": "--tb=native --show-capture=no",
}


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
    if later := reruns.Rerun.take():
        recording.join(later.client)
        config.pluginmanager.register(_RerunHooks(later, recording))
    elif shared := getattr(config, "workerinput", {}).get("rowlock"):
        recording.join(client.Client(Path(shared[0]), shared[1]))
    else:
        config.pluginmanager.register(_CommandHooks(config, arguments, recording))


def _later_arguments(config: pytest.Config, temporary: Path) -> list[str]:
    """Returns the arguments of ``python`` with which the scan runs pytest again."""
    own = [str(word) for word in config.invocation_params.args]
    module = getattr(sys.modules["__main__"].__spec__, "name", "").removesuffix(".__main__")
    # A script such as ``runtests.py`` may prepare the project, and pass its arguments on to pytest.
    is_from_program = own == sys.argv[1:] or "--rowlock-scan" in sys.argv
    if is_from_program and module:
        words = ["-m", module, *sys.argv[1:]]
    elif is_from_program and os.path.isfile(sys.argv[0]):
        words = [os.path.abspath(sys.argv[0]), *sys.argv[1:]]
    else:
        words = ["-m", "pytest", *own]
    # A scan of a pull request also runs the new tests on the old code, where an import may fail.
    added = ["--continue-on-collection-errors"]
    for name, arguments in _BUILT_IN_OVERRIDES.items():
        added += arguments.split() if config.pluginmanager.hasplugin(name) else []
    for destination, arguments in _OVERRIDES.items():
        added += arguments.split() if config.getoption(destination, None) else []
    added = [word.format(temporary) for word in added]
    # The names of the tests depend on the root directory. Without a configuration file, pytest
    # derives it from the arguments that are existing paths, which now include that of the report.
    if config.inipath is None:
        added.append(f"--rootdir={os.path.relpath(config.rootpath, config.invocation_params.dir)}")
    end = words.index("--") if "--" in words else len(words)
    return [*words[:end], *added, *words[end:]]


def match_tests(wanted: Sequence[str], collected: Sequence[str]) -> dict[int, str]:
    """Finds the tests that an earlier run of pytest has named among those that are collected now.

    The result maps an index into `collected` to the name in `wanted`.

    A test's ID can differ between runs, because a parameter is generated or pytest-xdist has added
    a group. If an ID is missing, another test of the same function is used in its place.
    """

    def function(name: str) -> str:
        file, _, rest = name.partition("::")
        return file + re.split(r"[\[@]", rest)[0]

    positions = {name: at for at, name in enumerate(collected)}
    spare = collections.defaultdict(list)
    for name in sorted(positions.keys() - set(wanted), key=positions.__getitem__):
        spare[function(name)].append(positions[name])
    found = {}
    for name in wanted:
        at = positions.get(name, positions.get(name.rpartition("@")[0]))
        if at is None and spare[function(name)]:
            at = spare[function(name)].pop(0)
        if at is not None:
            found[at] = name
    return found


def lasting_arguments(config: pytest.Config) -> list[str]:
    """Returns the options of this run of pytest that are needed to repeat any one of its tests.

    That excludes paths, the options that select tests, and those that start with ``--rowlock-``.
    """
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
        self._is_passing = self._has_failed = False
        # By the node ID of each test: its position in this run, and its ID in the scan's first run
        # of the tests, which may differ.
        self._positions: dict[str, int] = {}
        self._names: dict[str, str] = {}

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None, Any, None]:
        collected = list(items)
        yield
        # Plugins may select or shuffle the tests differently in each run.
        if (wanted := self._recording.tests) is not None:
            names = match_tests(wanted, [item.nodeid for item in collected])
            items[:] = [collected[at] for at in names]
            self._names = {collected[at].nodeid: name for at, name in names.items()}
        self._positions = {item.nodeid: at for at, item in enumerate(items)}

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, Any, None]:
        self._is_passing, self._has_failed = True, False
        with guard:
            name = self._names.get(item.nodeid, item.nodeid)
            self._recording.begin_test(name, getattr(item, "function", None))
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
            self._has_failed |= report.failed

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(
        self, item: pytest.Item, nextitem: object
    ) -> Generator[None, Any, None]:
        with guard:
            self._recording.end_test(self._is_passing, lambda: self._describe(item))
            if self._recording.is_over:
                item.session.shouldstop = "the scan needs no further tests"
            elif nextitem is None or item.session.shouldfail or item.session.shouldstop:
                self._recording.wait_for_races()
        yield

    def _describe(self, item: pytest.Item) -> dict[str, object]:
        # The test may now have to wait for its races, which must not trigger pytest-timeout.
        if cancel := getattr(item.config.hook, "pytest_timeout_cancel_timer", None):
            cancel(item=item)
        # Before pytest 7, an item has only `fspath`.
        path = getattr(item, "path", None) or item.fspath
        file = os.path.relpath(path, self._config.invocation_params.dir)
        # pytest-django resets the database for a test with this fixture or this marker.
        is_isolated = "_django_db_helper" in getattr(item, "fixturenames", ())
        is_isolated |= bool(item.get_closest_marker("django_db"))
        is_isolated |= resets_database(getattr(item, "cls", None))
        # Any other test may need the rows of the earlier tests in its file.
        selector = "::".join([file, *item.nodeid.split("::")[1:]]) if is_isolated else file
        return {
            "command": shlex.join(["pytest", selector, *self._repeated]),
            "arguments": self._repeated,
            "selector": selector,
            "has_failed": self._has_failed,
            "position": self._positions.get(item.nodeid, 0),
            "total": len(self._positions),
            "shared_file": None if is_isolated else file,
        }

    def pytest_sessionfinish(self) -> None:
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput["rowlock"] = tuple(self._recording.finish())

    @pytest.hookimpl(hookwrapper=True)
    def pytest_unconfigure(self) -> Generator[None, Any, None]:
        yield
        if session.client:
            session.client.close()
        session.client = session.test = None


class _RerunHooks:
    def __init__(self, later: reruns.Rerun, recording: Recording) -> None:
        self._later, self._recording = later, recording
        self._has_run_tests = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        """Reduces each test path on the command line to the nearest existing file or directory.

        These tests may run on the code before a pull request, which lacks the files and the tests
        that the pull request adds. pytest would stop with an error for those.
        """
        config = session.config
        if not config.getoption("pyargs"):
            paths = (config.invocation_params.dir / each.partition("::")[0] for each in config.args)
            existing = (next(filter(Path.exists, [each, *each.parents])) for each in paths)
            config.args = list(dict.fromkeys(map(str, existing)))

    def pytest_runtest_call(self) -> None:
        self._has_run_tests = True

    @pytest.hookimpl(trylast=True)
    def pytest_unconfigure(self) -> None:
        if self._has_run_tests:
            self._later.end(self._recording.finish().problems)


class _CommandHooks:
    def __init__(
        self, config: pytest.Config, arguments: Sequence[str], recording: Recording
    ) -> None:
        self._config, self._recording = config, recording
        self._remarks: list[Remarks] = []
        self._session: pytest.Session | None = None
        self._has_run_tests = False
        try:
            self._command = Command(arguments, config.rootpath)
            config.add_cleanup(self._command.stop)
            recording.join(self._command.connect())
        except RowlockError as error:
            raise pytest.UsageError(f"--rowlock-scan: {error}") from None
        # The tests may change the directory and `sys.argv`.
        words = _later_arguments(config, self._command.directory)
        self._invocation = reruns.invocation(words, config.invocation_params.dir)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["rowlock"] = (str(self._command.directory), os.getpid())

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        if remarks := getattr(node, "workeroutput", {}).get("rowlock"):
            self._remarks.append(Remarks(*remarks))

    def pytest_runtest_logreport(self) -> None:
        self._has_run_tests = True

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self._session = session
        self._remarks.append(self._recording.finish())

    @pytest.hookimpl(trylast=True)
    def pytest_unconfigure(self) -> None:
        """Ends the scan last of all, since a rerun needs the databases and ports of the tests."""
        if self._session is None:
            return
        terminal: Any = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal:
            terminal.section("rowlock scan")
            terminal.flush()
        try:
            report = self._finish(self._session)
        except KeyboardInterrupt:
            self._session.exitstatus = pytest.ExitCode.INTERRUPTED
            report = self._command.abandon()
        finally:
            self._command.stop()
        for line in report:
            (terminal.line if terminal else print)(line)

    def _finish(self, session: pytest.Session) -> list[str]:
        """Waits for the races, sets pytest's exit status, and returns the lines of the report."""
        # With `-x`, pytest-xdist gives the session the status of an interruption. That is
        # recognized by `shouldstop`, and the races still run.
        has_ended = session.exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        distributor = self._config.pluginmanager.get_plugin("dsession")
        if has_ended or session.shouldfail or getattr(distributor, "shouldstop", False):
            status, report = self._command.finish(self._remarks, "pytest", self._invocation)
            session.exitstatus = session.exitstatus or status
        elif self._has_run_tests:
            report = self._command.abandon()
        else:
            report = ["There is no result, because pytest found no tests or stopped."]
        if session.testsfailed or not session.testscollected:
            directories = (self._config.invocation_params.dir, self._config.rootpath)
            report += support.django_advice(directories)
        return report
