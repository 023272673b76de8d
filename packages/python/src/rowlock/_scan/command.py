"""Starts and stops the ``rowlock scan --capture`` process, which runs beside the tests."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from rowlock import RowlockError, find_binary
from rowlock._scan import client, paused
from rowlock._scan.recorder import session
from rowlock._scan.recording import Remarks

_POLL_SECONDS = 0.01
_START_SECONDS = 60
_STOP_SECONDS = 10
_FOUND_RACES = 1
_INCONCLUSIVE = 3
_FOR_REVIEW = 6

_VERDICTS = {
    _FOUND_RACES: "has new findings",
    _INCONCLUSIVE: "is inconclusive",
    _FOR_REVIEW: "has new findings for review",
}

# This is bound at import time, because a test may replace `time.sleep` by a mock.
_sleep = time.sleep


class Command:
    """A running ``rowlock scan --capture`` process, which races the requests and writes the report.

    Attributes:
        directory: A temporary directory with its socket, and the sockets of the forks that replay
            requests.
    """

    def __init__(self, arguments: Sequence[str], project: Path) -> None:
        """Starts ``rowlock`` in the directory `project`, or raises `RowlockError`."""
        binary = find_binary()
        self._prints_text = not any(each.startswith("--format=") for each in arguments)
        self.directory = Path(tempfile.mkdtemp(prefix="rowlock-"))
        # This shell removes the directory when its standard input closes, which happens even if
        # this process is killed. A signal handler is not used, because the tests could notice it.
        self._janitor = subprocess.Popen(
            ["/bin/sh", "-c", 'read _; rm -rf "$0"', self.directory],
            cwd="/",
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        (self.directory / paused.ALIVE).touch()
        self._client = client.Client(self.directory, os.getpid())
        with open(self.directory / "report", "wb") as report:
            self._process = subprocess.Popen(
                [binary, "scan", f"--capture={self.directory / client.SOCKET}", *arguments],
                cwd=project,
                stdin=subprocess.DEVNULL,
                stdout=report,
                start_new_session=True,
            )

    def connect(self) -> client.Client:
        """Waits until ``rowlock`` listens on its socket, or raises `RowlockError`."""
        socket = self.directory / client.SOCKET
        for _ in range(int(_START_SECONDS / _POLL_SECONDS)):
            if socket.exists() or self._process.poll() is not None:
                break
            _sleep(_POLL_SECONDS)
        if not socket.exists() and self._process.poll() is not None:
            raise RowlockError("rowlock has ended with the error above")
        if not socket.exists():
            raise RowlockError(
                f"rowlock was not ready after {_START_SECONDS} seconds; if the machine is not "
                "overloaded, please report this as a bug in Rowlock"
            )
        return self._client

    def finish(
        self, remarks: Sequence[Remarks], runner: str, invocation: object
    ) -> tuple[int, list[str]]:
        """Waits for the races, and returns the exit status and the lines of the report.

        Args:
            remarks: The summary from each process that has run tests.
            runner: How messages refer to the program that has run the tests, such as "pytest".
            invocation: How ``rowlock`` can start that program again; see `reruns.invocation`.
        """
        problems = sorted({problem for each in remarks for problem in each.problems})
        # If the tests use a web framework that cannot be recorded, the scan may still have raced
        # the functions that they call directly. It must not pass although it has seen no HTTP
        # request.
        blind_spots = []
        if not any(each.has_used_client for each in remarks):
            blind_spots = sorted({each.blind_spot for each in remarks if each.blind_spot})
        try:
            # The problems quote exceptions, which may contain secrets. Only `rowlock` can mask
            # those.
            problems = self._client.send({"type": "sanitize", "lines": problems})
            # `rowlock` writes the report, perhaps to a file that is read without this output. So
            # the report itself has to say that it is incomplete.
            problem = None
            if problems or blind_spots:
                problem = f"not all tests could be recorded; the output of {runner} says why"
            end = {"problem": problem, "invocation": invocation, "edits": session.edits.message()}
            self._client.send({"type": "end", **end})
        except client.ScanError as error:
            problems = [str(error)]
            self._interrupt()
        self._client.close()
        status, lines = self._process.wait(), self._lines()
        if status != 0 and status not in _VERDICTS:
            problems = [
                f"rowlock exited with status {status}; if no error above says why, please report "
                "this as a bug in Rowlock"
            ]
        elif status == _INCONCLUSIVE and not any(each.has_statements for each in remarks):
            # No SQL was recorded. `rowlock` does not know why, but the test processes do.
            obstacle = max(remarks, key=lambda each: (each.has_requests, each.has_tests)).obstacle
            lines = [obstacle] if self._prints_text else [*lines, obstacle]
            problems = [each for each in problems if each != obstacle]
        else:
            problems += blind_spots
        lines += [f"error: the scan is incomplete: {problem}" for problem in problems]
        if status in _VERDICTS:
            return status, [*lines, f"The scan {_VERDICTS[status]}, so {runner} fails."]
        return _INCONCLUSIVE if status or problems else 0, lines

    def abandon(self) -> list[str]:
        """Interrupts the races, and returns the lines of the report on those that have finished."""
        self._interrupt()
        return self._lines() or ["The scan was interrupted."]

    def _lines(self) -> list[str]:
        text = (self.directory / "report").read_text(encoding="utf-8", errors="replace")
        # `splitlines` would also split at U+2028. Text from the application could then start a
        # line, and GitHub Actions executes a line that starts with `::` as a workflow command.
        return text.removesuffix("\n").split("\n") if text else []

    def _interrupt(self) -> None:
        """Ends ``rowlock``, after giving it some time to stop the servers that it has started."""
        try:
            self._process.send_signal(signal.SIGINT)
            self._process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            pass
        finally:
            self._process.kill()
            self._process.wait()

    def stop(self) -> None:
        """Ends ``rowlock`` and the forks that replay requests. Calling it twice is harmless."""
        with contextlib.suppress(FileNotFoundError), open(self.directory / paused.ALIVE) as alive:
            try:
                self._interrupt()
            finally:
                shutil.rmtree(self.directory, ignore_errors=True)
                with self._janitor:
                    self._janitor.kill()
            # Each fork holds a shared lock on this file until it exits.
            for _ in range(int(_STOP_SECONDS / _POLL_SECONDS)):
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(alive, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                _sleep(_POLL_SECONDS)
