"""A copy of the test process, made just before a request, that serves the runs of its races.

It is a fork server with one function, which acts as an HTTP server for that request. It exits once
its socket is removed or pytest is gone.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import fcntl
import gc
import importlib
import itertools
import json
import os
import random
import re
import select
import signal
import socket
import stat
import sys
import tempfile
import traceback
import warnings
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from rowlock import _child, _fork_server, _network, _report
from rowlock._scan import peer

# Every fork holds a shared lock on this file.
ALIVE = "alive"

_CHECK_SECONDS = 0.1
_BODY_BYTES = 2048
_COPY_BYTES_MAX = 1 << 22

_DESTRUCTIVE_EVENTS = ("os.remove", "os.rmdir", "os.truncate", "shutil.rmtree")

_numbers = itertools.count()
_unreaped: list[int] = []
_originals: list[tuple[Any, dict[str, Any]]] = []

_Mocks = list[tuple[Any, str, Any]]


class Response(NamedTuple):
    status: int
    location: str | None = None
    body: bytes = b""


def remember_originals() -> None:
    """Notes what the forks depend on, before a test can replace it by a mock."""
    own = [_child, _fork_server, _network, _report, sys.modules[__name__]]
    standard = [os, os.path, socket, socket.socket, select, signal, json, tempfile]
    _originals[:] = [(each, dict(vars(each))) for each in [*standard, *own]]
    _originals.append((builtins, {"open": builtins.open}))
    # pytest-socket overrides this inherited method.
    _originals.append((socket.socket, {"connect": socket.socket.connect}))


@contextlib.contextmanager
def unmocked() -> Iterator[_Mocks]:
    """Takes the test's mocks out of the standard modules for a moment, and yields them."""
    mocks = [
        (owner, name, original)
        for owner, originals in _originals
        for current in [vars(owner)]
        for name, original in originals.items()
        if current.get(name, original) is not original
    ]
    mocks = _swap(mocks)
    try:
        yield mocks
    finally:
        _swap(mocks)


def _swap(values: _Mocks) -> _Mocks:
    previous = [(owner, name, vars(owner)[name]) for owner, name, _ in values]
    for owner, name, value in values:
        setattr(owner, name, value)
    return previous


def changed_file(event: str, arguments: tuple[Any, ...]) -> str | None:
    """Returns the file that an audit event is about to write, create or remove."""
    if event == "open":
        path = arguments[0] if arguments[2] & (os.O_WRONLY | os.O_RDWR) else None
    elif event in ("os.mkdir", *_DESTRUCTIVE_EVENTS):
        path = arguments[0]
    else:
        path = arguments[1] if event in ("os.rename", "os.link", "os.symlink") else None
    if not isinstance(path, (str, bytes, os.PathLike)):
        return None
    name = os.fsdecode(path)
    return None if name == os.devnull or (sys.pycache_prefix or "__pycache__") in name else name


def _destroyed_files(event: str, arguments: tuple[Any, ...], path: str) -> list[str]:
    """Returns the existing files whose contents would be lost, given the `changed_file`."""
    if event == "open":
        is_harmless = arguments[2] & (os.O_APPEND | os.O_EXCL) and not arguments[2] & os.O_TRUNC
        return [] if is_harmless or not os.path.isfile(path) else [path]
    paths = [path] if event in _DESTRUCTIVE_EVENTS else []
    if event == "os.rename":
        paths = [os.fsdecode(arguments[0]), path]
    return [each for each in paths if os.path.lexists(each)]


def _created_files(directory: Path, sockets: str = "*") -> set[bytes]:
    """Returns the absolute paths of the files that the runs have created."""
    paths = set()
    for log in directory.glob(f"{sockets}.files"):
        with contextlib.suppress(FileNotFoundError):
            paths.update(log.read_bytes().split(b"\0"))
    return paths


def remove_created_files(directory: Path, sockets: str = "*") -> None:
    """Removes the files that the runs have created, which neither a test nor the user expects."""
    paths = _created_files(directory, sockets)
    for log in directory.glob(f"{sockets}.files"):
        log.unlink()
    for path in sorted(paths, reverse=True):
        with contextlib.suppress(OSError):
            (os.rmdir if os.path.isdir(path) else os.unlink)(path)


def reap() -> None:
    """Collects the forks that have exited."""
    for pid in list(_unreaped):
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(pid, os.WNOHANG)[0] == 0:
                continue
        _unreaped.remove(pid)


class PausedFork:
    """The handle that the test process has."""

    def __init__(
        self,
        directory: Path,
        owner: int,
        prepare: Callable[[dict[str, Any]], Callable[[], None]],
        replay: Callable[[], Response],
    ) -> None:
        self._owner, self._prepare, self._replay = owner, prepare, replay
        # Python warns about forking while other threads exist.
        with unmocked() as self._mocks, warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            self.socket = directory / f"{os.getpid()}-{next(_numbers)}"
            self._offsets = _offsets()
            functions = {"request": _child.Function(self._serve_request)}
            with (
                _fork_server.ForkServer(self.socket, functions, [self._start_run]) as server,
                open(directory / ALIVE, "rb") as alive,
            ):
                fcntl.flock(alive, fcntl.LOCK_SH)
                self._pid = os.fork()
                if self._pid == 0:
                    self._main(server)
        _unreaped.append(self._pid)
        self._loaded = set(sys.modules), _patterns()
        del self._prepare, self._replay, self._mocks

    def advise(self, hints: Mapping[str, Any]) -> None:
        """Tells the fork what the request has loaded in the test."""
        modules, patterns = self._loaded
        del self._loaded
        loaded = {
            "modules": [name for name in list(sys.modules) if name not in modules],
            "patterns": list(_patterns() - patterns),
        }
        with open(f"{self.socket}.hints", "w", encoding="utf-8") as file:
            json.dump({**hints, **loaded}, file)

    def stop(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self.socket)

    def _is_needed(self) -> bool:
        try:
            os.kill(self._owner, 0)
            os.stat(self.socket)
        except OSError:
            return False
        return True

    def _main(self, server: _fork_server.ForkServer) -> NoReturn:
        try:
            # A collection would copy the parent's pages and finalize the parent's garbage.
            gc.disable()
            # Coverage tools and debuggers would only slow the runs down.
            sys.settrace(None)
            sys.setprofile(None)
            os.setpgid(0, 0)
            signal.set_wakeup_fd(-1)
            for number in signal.valid_signals():
                if callable(signal.getsignal(number)):
                    signal.signal(number, signal.SIG_DFL)
            _detach(self._offsets)
            # Unlike a check in a loop, the timer also ends an import that hangs.
            signal.signal(signal.SIGALRM, lambda *_: self._is_needed() or os._exit(0))
            signal.setitimer(signal.ITIMER_REAL, _CHECK_SECONDS, _CHECK_SECONDS)
            server.wait_for_client()
            self._warm_up()
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            with server:
                server.serve_while(self._is_needed, _CHECK_SECONDS)
        finally:
            os._exit(0)

    def _warm_up(self) -> None:
        """Most forks are never used, so this waits for the first run."""
        warnings.simplefilter("ignore")
        asyncio.events._set_running_loop(None)
        self._failure: BaseException | None = None
        try:
            with open(f"{self.socket}.hints", encoding="utf-8") as file:
                hints = json.load(file)
            for name in hints["modules"]:
                with contextlib.suppress(Exception):
                    importlib.import_module(name)
            for pattern, flags in hints["patterns"]:
                with contextlib.suppress(re.error, ValueError):
                    re.compile(pattern, flags)
            self._redirect = self._prepare(hints)
            # Unlike `get_objects`, this does not write to every page of the parent.
            kinds = {random.Random, *random.Random.__subclasses__()}
            self._generators = [each for each in gc.get_referrers(*kinds) if type(each) in kinds]
        except BaseException as error:
            self._failure = error
        gc.freeze()

    def _start_run(self) -> None:
        if self._failure is not None:
            raise self._failure
        _detach({key: offset for key, offset in self._offsets.items() if offset is not None})
        for generator in self._generators:
            random.Random.seed(generator)
        self._redirect()

    def _serve_request(self) -> NoReturn:
        listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
        listener.settimeout(None)
        while not _is_from_rowlock(connection := _accept_request(listener)):
            connection.close()
        sys.addaudithook(self._guard_files)
        # The supervisor guards the network, and the application has to reach the database.
        _swap([each for each in self._mocks if not _is_socket_guard(each[2])])
        try:
            status, location, body = self._replay()
        except BaseException:
            traceback.print_exc()
            status, location, body = Response(500)
        with unmocked():
            body = body[:_BODY_BYTES]
            head = [f"HTTP/1.1 {status} ", f"Content-Length: {len(body)}", "Connection: close"]
            head += [f"Location: {location}"] if location else []
            with connection:
                connection.sendall("\r\n".join([*head, "", ""]).encode() + body)
        while True:
            _accept_request(listener).close()

    def _guard_files(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Notes new files, and protects the others, such as a search index that the tests use."""
        path, log = changed_file(event, arguments), f"{self.socket}.files"
        if path is None or path in (log, os.environ.get("ROWLOCK_EVENT_FILE")):
            return
        with unmocked():
            for existing in _destroyed_files(event, arguments, path):
                if os.fsencode(os.path.abspath(existing)) not in _created_files(self.socket.parent):
                    raise PermissionError(f"a race may not change the existing file {existing}")
            if event not in _DESTRUCTIVE_EVENTS and not os.path.lexists(path):
                with open(log, "ab") as file:
                    file.write(os.fsencode(os.path.abspath(path)) + b"\0")


def _patterns() -> set[tuple[str, int]]:
    """Returns the regular expressions that have been compiled."""
    return {key[1:] for key in list(getattr(re, "_cache", ())) if key[0] is str}


def _is_socket_guard(mock: object) -> bool:
    return str(getattr(mock, "__module__", "")).startswith("pytest_socket")


def _is_from_rowlock(connection: socket.socket) -> bool:
    with unmocked():
        return peer.is_own_user(connection)


def _accept_request(listener: socket.socket) -> socket.socket:
    """Returns a connection from which a whole request has been read."""
    while True:
        connection, _ = listener.accept()
        connection.settimeout(None)
        with contextlib.suppress(OSError), connection.makefile("rb") as reader:
            length = 0
            for line in reader:
                name, _, value = line.partition(b":")
                if name.lower() == b"content-length":
                    length = int(value)
                elif not line.strip():
                    reader.read(length)
                    return connection
        connection.close()


def _offsets() -> dict[int, int | None]:
    """Returns the open descriptors that have shared state, with the position if it is a file."""
    offsets: dict[int, int | None] = dict.fromkeys(range(3))
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            mode = os.fstat(descriptor).st_mode
            if descriptor in offsets or stat.S_ISDIR(mode) or stat.S_ISCHR(mode):
                continue
            offsets[descriptor] = (
                os.lseek(descriptor, 0, os.SEEK_CUR) if stat.S_ISREG(mode) else None
            )
    return offsets


def _detach(offsets: Mapping[int, int | None]) -> None:
    """Stops sharing descriptors with the parent, without freeing their numbers.

    Otherwise a fork would keep the test's pipes, ports and locks open, move the position in its
    files, and could end its database session.
    """
    for descriptor, offset in offsets.items():
        with _private_copy(descriptor, offset) as copy:
            os.dup2(copy.fileno(), descriptor, inheritable=descriptor < 3)


def _private_copy(descriptor: int, offset: int | None) -> Any:
    with contextlib.suppress(OSError):
        access = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
        copy: Any = None
        if offset is None or access == os.O_WRONLY:
            pass
        elif access == os.O_RDONLY and sys.platform == "linux":
            copy = open(f"/proc/self/fd/{descriptor}", "rb", buffering=0)
        elif (size := os.fstat(descriptor).st_size) <= _COPY_BYTES_MAX:
            copy = tempfile.TemporaryFile(buffering=0)
            copy.write(os.pread(descriptor, size, 0))
        if copy is not None:
            copy.seek(offset)
            return copy
    return open(os.devnull, "r+b", buffering=0)
