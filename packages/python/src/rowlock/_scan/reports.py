"""Keeps a scan from overwriting the reports of a `unittest` runner, such as JUnit XML files.

After the user's own run of the tests, a scan starts the same runner again with only a few tests,
and no common option turns its reports off. So the original reports are restored afterward.

A runner can write a report only when its suite has ended. A file therefore counts as a report if it
is open for writing at that time, or if this process writes it afterward.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any


class RunnerReports:
    """The files that the runner in this process has written after its tests."""

    def __init__(self) -> None:
        self._paths: set[Path] = set()
        self._is_watching = self._has_hook = False

    def watch(self) -> None:
        """Begins to collect the files that are written. Call it when a suite has ended."""
        with contextlib.suppress(FileNotFoundError):
            for number in os.listdir("/proc/self/fd"):
                # One of the descriptors was that of the listing itself.
                with contextlib.suppress(OSError):
                    if _overwrites(fcntl.fcntl(int(number), fcntl.F_GETFL)):
                        self._paths.add(Path("/proc/self/fd", number).readlink())
        self._is_watching = True
        if not self._has_hook:
            # The hook is added as late as possible, because it cannot be removed and would slow
            # down the tests.
            self._has_hook = True
            sys.addaudithook(self._audit)

    def suspend(self) -> None:
        """Stops collecting files. Call it before a suite, since its tests do not write reports."""
        self._is_watching = False

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        is_opening = self._is_watching and event == "open"
        if is_opening and _overwrites(arguments[2]) and not isinstance(arguments[0], int):
            # The current directory may have been deleted.
            with contextlib.suppress(OSError):
                self._paths.add(Path(os.fsdecode(arguments[0])).absolute())

    @contextlib.contextmanager
    def preserved(self) -> Iterator[None]:
        """Saves the contents of the report files, and restores them when the block ends."""
        contents = {}
        for path in self._paths.copy():
            with contextlib.suppress(OSError):
                if path.is_file() and not _is_inherited(path):
                    contents[path] = path.read_bytes()
        try:
            yield
        finally:
            for path, content in contents.items():
                try:
                    if not path.exists() or path.read_bytes() != content:
                        path.write_bytes(content)
                except OSError as error:
                    print(f"rowlock: cannot restore a test report: {error}", file=sys.stderr)


def _overwrites(flags: int) -> bool:
    """Returns whether ``open`` flags are write-only and do not append.

    A report is opened that way, unlike a log or a database.
    """
    return flags & (os.O_ACCMODE | os.O_APPEND) == os.O_WRONLY


def _is_inherited(path: Path) -> bool:
    """Returns whether other processes share a file, as after ``2>errors.txt`` in a shell."""
    for number in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if os.get_inheritable(number) and os.path.samestat(os.fstat(number), path.stat()):
                return True
    return False
