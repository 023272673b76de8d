"""The hooks that pytest calls during a scan."""

from __future__ import annotations

import contextlib
import fcntl
import importlib
import inspect
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rowlock import RowlockError, find_binary
from rowlock._scan import client, paused
from rowlock._scan.recorder import Test, session

# Each adapter, and the modules whose presence shows that it is needed.
_ADAPTERS = {
    "django": ("django.db",),
    "sqlalchemy": ("sqlalchemy",),
    "wsgi": ("flask",),
    "asgi": ("starlette",),
}

# The options that select tests. `-m` is kept, since it may override one in `addopts`.
_SELECTORS = frozenset(
    """deselect failedfirst group ignore ignore_glob keyword last_failed_no_failures lf newfirst
    pyargs splits stepwise stepwise_reset stepwise_skip""".split()
)

_NOTHING_RECORDED = (
    "The scan records requests from the test clients of Django, Flask, Starlette and FastAPI, and "
    "SQL from Django's ORM and SQLAlchemy. It does not see a view that a test calls directly. For "
    "other applications, use `rowlock scan --server`."
)
_NO_PYTEST_DJANGO = (
    "To run the tests of a Django project with pytest, install pytest-django and add "
    "`--ds=PROJECT.settings -o 'python_files=test*.py'`."
)

# The reasons why the scan is incomplete, and whether SQL was recorded.
_Remarks = tuple[list[str], bool]

_POLL_SECONDS = 0.01
_START_SECONDS = 60
_STOP_SECONDS = 10
_FOUND_RACES = 1
_INCONCLUSIVE = 3
_FOR_REVIEW = 6

# Bound here, since tests replace the attributes of modules.
_sleep = time.sleep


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


class Recording:
    """Records the tests of this process. With pytest-xdist, each worker has one."""

    def __init__(self, config: pytest.Config, repeated: Sequence[str]) -> None:
        self._config, self._repeated = config, repeated
        self._adapters = dict(_ADAPTERS)
        self._is_passing = self._has_statements = False
        self._problems: set[str] = set()
        session.has_atomic_requests = config.getoption("rowlock_atomic_requests")
        paused.remember_originals()
        os.register_at_fork(after_in_child=session.leave)
        if shared := getattr(config, "workerinput", {}).get("rowlock"):
            session.client = client.Client(Path(shared[0]), shared[1])

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, Any, None]:
        self._install_adapters()
        code = None
        with contextlib.suppress(Exception):
            code = inspect.unwrap(item.function).__code__  # type: ignore[attr-defined]
        session.test, self._is_passing = Test(code.co_filename if code else "", code), True
        yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self) -> Generator[None, Any, None]:
        yield
        self._install_adapters()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        is_skipped_subtest = report.skipped and hasattr(report, "context")
        self._is_passing &= report.passed or is_skipped_subtest

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None, Any, None]:
        test, session.test = session.test, None
        try:
            if test and test.requests:
                with paused.unmocked():
                    self._hand_over(item, test)
                    paused.reap()
        except Exception as error:
            self._problems.add(f"the requests of a test were not scanned: {error}")
        yield

    def _hand_over(self, item: pytest.Item, test: Test) -> None:
        for request in test.requests:
            self._has_statements |= bool(request.statements)
            if request in session.running:
                request.skip("it was still running when its test ended")
            if request.reason or not self._is_passing:
                request.discard()
        if not self._is_passing or session.client is None:
            return
        # The time of the races does not count against the limit of pytest-timeout.
        if cancel := getattr(item.config.hook, "pytest_timeout_cancel_timer", None):
            cancel(item=item)
        # Before pytest 7, an item has only `fspath`.
        path = getattr(item, "path", None) or item.fspath
        file = os.path.relpath(path, self._config.invocation_params.dir)
        selector = "::".join([file, *item.nodeid.split("::")[1:]])
        message = {
            "type": "test",
            "name": item.nodeid,
            "command": shlex.join(["pytest", selector, *self._repeated]),
            "arguments": self._repeated,
            "selector": selector,
            "notes": sorted(session.notes),
            "waits": test.has_changed_files,
            "requests": [request.message() for request in test.requests],
        }
        session.client.send(message)

    def _install_adapters(self) -> None:
        for name, modules in list(self._adapters.items()):
            if any(module in sys.modules for module in modules):
                del self._adapters[name]
                try:
                    importlib.import_module(f"rowlock._scan.{name}").install()
                except Exception as error:
                    self._problems.add(f"the adapter for {modules[0]} failed: {error!r}")

    def remarks(self) -> _Remarks:
        failure = session.client and session.client.failure
        problems = [failure] if failure else sorted(self._problems)
        return problems, self._has_statements

    def pytest_sessionfinish(self) -> None:
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput["rowlock"] = self.remarks()

    def pytest_unconfigure(self) -> None:
        if session.client:
            session.client.close()
        session.client = session.test = None


class Command:
    """Runs ``rowlock scan --capture`` beside the tests, and prints its report."""

    def __init__(
        self, config: pytest.Config, arguments: Sequence[str], recording: Recording
    ) -> None:
        self._config, self._recording = config, recording
        self._remarks: list[_Remarks] = []
        self._report: list[str] = []
        try:
            binary = find_binary()
        except RowlockError as error:
            raise pytest.UsageError(f"--rowlock-scan: {error}") from None
        self._directory = Path(tempfile.mkdtemp(prefix="rowlock-"))
        # Removes the directory if pytest is killed. A signal handler would be visible to the tests.
        self._janitor = subprocess.Popen(
            ["/bin/sh", "-c", 'read _; rm -rf "$0"', self._directory],
            cwd="/",
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        (self._directory / paused.ALIVE).touch()
        socket = self._directory / client.SOCKET
        terminal: Any = config.pluginmanager.get_plugin("terminalreporter")
        if terminal and terminal.hasmarkup:
            arguments = [*arguments, "--color=always"]
        with open(self._directory / "report", "wb") as report:
            self._process = subprocess.Popen(
                [binary, "scan", f"--capture={socket}", *arguments],
                cwd=config.rootpath,
                stdin=subprocess.DEVNULL,
                stdout=report,
                start_new_session=True,
            )
        config.add_cleanup(self._stop)
        for _ in range(int(_START_SECONDS / _POLL_SECONDS)):
            if socket.exists() or self._process.poll() is not None:
                break
            _sleep(_POLL_SECONDS)
        if not socket.exists():
            raise pytest.UsageError("--rowlock-scan: rowlock did not start")
        session.client = self._client = client.Client(self._directory, os.getpid())

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["rowlock"] = (str(self._directory), os.getpid())

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._remarks.append(getattr(node, "workeroutput", {}).get("rowlock", ([], False)))

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        # pytest-xdist interrupts the session for ``-x``.
        has_ended = session.exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        try:
            if has_ended or session.shouldfail or getattr(self._dsession(), "shouldstop", False):
                status = self._finish()
                session.exitstatus = session.exitstatus or status
            else:
                self._report = ["There is no result, because pytest found no tests or stopped."]
                if session.testsfailed or not session.testscollected:
                    self._suggest_pytest_django()
        except KeyboardInterrupt:
            self._report = ["The scan was interrupted."]
            session.exitstatus = pytest.ExitCode.INTERRUPTED
        finally:
            self._stop()

    def _suggest_pytest_django(self) -> None:
        config = self._config
        directories = (config.rootpath, config.invocation_params.dir)
        is_django = any((each / "manage.py").exists() for each in directories)
        if is_django and "DJANGO_SETTINGS_MODULE" not in os.environ:
            self._report.append(_NO_PYTEST_DJANGO)

    def _dsession(self) -> object:
        return self._config.pluginmanager.get_plugin("dsession")

    def _finish(self) -> int:
        self._remarks.append(self._recording.remarks())
        problems = sorted({problem for problems, _ in self._remarks for problem in problems})
        try:
            # They quote exceptions, and only the command knows the secrets.
            problems = self._client.send({"type": "sanitize", "lines": problems})
            self._client.send({"type": "end"})
        except client.ScanError as error:
            problems = [str(error)]
            self._interrupt()
        self._client.close()
        status = self._process.wait()
        text = (self._directory / "report").read_text(encoding="utf-8", errors="replace")
        if status not in (0, _FOUND_RACES, _INCONCLUSIVE, _FOR_REVIEW):
            problems = [f"rowlock exited with status {status}"]
        # `splitlines` would also break at U+2028, and so could start a workflow command.
        self._report = text.removesuffix("\n").split("\n") if text else []
        self._report += [f"error: the scan is incomplete: {problem}" for problem in problems]
        if status == _FOUND_RACES:
            self._report.append("The scan has found new races, so pytest fails.")
            return pytest.ExitCode.TESTS_FAILED
        if status == _FOR_REVIEW:
            self._report.append("The scan has new findings for review, so pytest fails.")
            return _FOR_REVIEW
        if status == _INCONCLUSIVE:
            if not any(has_statements for _, has_statements in self._remarks):
                self._report.append(_NOTHING_RECORDED)
                self._suggest_pytest_django()
            self._report.append("The scan is inconclusive, so pytest fails.")
        return _INCONCLUSIVE if status or problems else pytest.ExitCode.OK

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

    def _interrupt(self) -> None:
        """Gives the command a chance to stop the servers that it has started."""
        try:
            self._process.send_signal(signal.SIGINT)
            self._process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            pass
        finally:
            self._process.kill()
            self._process.wait()

    def _stop(self) -> None:
        with contextlib.suppress(FileNotFoundError), open(self._directory / paused.ALIVE) as alive:
            try:
                self._interrupt()
            finally:
                shutil.rmtree(self._directory, ignore_errors=True)
                with self._janitor:
                    self._janitor.kill()
            for _ in range(int(_STOP_SECONDS / _POLL_SECONDS)):
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(alive, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                _sleep(_POLL_SECONDS)
            paused.reap()
