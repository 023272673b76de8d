"""A copy of the test process, made just before a request, that serves the runs of its races.

It is a fork server. Its function ``request`` acts as an HTTP server for that request, and
``warm-up`` becomes a second fork server that has loaded what the request needs. It exits once its
socket is removed or pytest is gone. It can reach no socket and open no file for writing, and nor
can a child until the command supervises it.
"""

from __future__ import annotations

import asyncio
import base64
import builtins
import contextlib
import fcntl
import functools
import gc
import hashlib
import importlib
import inspect
import itertools
import json
import os
import pickle
import random
import re
import select
import signal
import socket
import stat
import sys
import tempfile
import threading
import traceback
import warnings
import weakref
from collections.abc import Callable, Iterator, Mapping
from operator import is_
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from rowlock import _child, _confinement, _fork, _fork_server, _inherited, _network, _report
from rowlock._scan import peer
from rowlock._scan.client import Client
from rowlock._scan.guard import describe, failures, guard
from rowlock._sqlalchemy import instances

# Every fork holds a shared lock on this file.
ALIVE = "alive"

_CHECK_SECONDS = 0.1

# What a fork tells the test process, unless it describes an error.
_READY = b"\0"

# The command refuses a response of 16 MiB, so a body above this size is replaced by its digest.
BODY_BYTES_MAX = 8 << 20

_numbers = itertools.count()
_unreaped: list[int] = []
_originals: list[tuple[Any, dict[str, Any]]] = []
_generators: weakref.WeakValueDictionary[int, random.Random] = weakref.WeakValueDictionary()
_replaying = threading.Event()

_Mocks = list[tuple[Any, str, Any]]


class Response(NamedTuple):
    status: int
    location: str | None = None
    body: bytes = b""
    content_encoding: str | None = None

    def encode(self) -> bytes:
        """Returns the response in HTTP/1.1."""
        body = self.body
        headers = {"Location": self.location, "Content-Encoding": self.content_encoding}
        if len(body) > BODY_BYTES_MAX:
            body = hashlib.sha256(body).hexdigest().encode()
            del headers["Content-Encoding"]
        head = [f"HTTP/1.1 {self.status} ", f"Content-Length: {len(body)}", "Connection: close"]
        head += [f"{name}: {value}" for name, value in headers.items() if value]
        return "\r\n".join([*head, "", ""]).encode() + body


def remember_originals() -> None:
    """Notes what the scan and its forks depend on, before a test can replace it by a mock."""
    own = [_child, _confinement, _fork, _fork_server, _inherited, _network, _report]
    own.append(sys.modules[__name__])
    standard = [os, os.path, socket, socket.socket, select, signal, json, tempfile]
    standard += [base64, fcntl, gc, hashlib, inspect, pickle]
    _originals[:] = [(each, dict(vars(each))) for each in [*standard, *own]]
    _originals.append((builtins, {"open": builtins.open}))
    # pytest-socket overrides this inherited method.
    _originals.append((socket.socket, {"connect": socket.socket.connect}))


def track_generators() -> None:
    """Keeps a list of the random generators, so that no fork has to search its memory for them."""
    for each in instances("random", "Random"):
        _generators[id(each)] = each
    initialize = random.Random.__init__

    @functools.wraps(initialize)
    def initialize_and_track(generator: random.Random, *arguments: Any, **keywords: Any) -> None:
        with guard:
            _generators[id(generator)] = generator
        initialize(generator, *arguments, **keywords)

    random.Random.__init__ = initialize_and_track  # type: ignore[assignment,method-assign]


@contextlib.contextmanager
def unmocked() -> Iterator[_Mocks]:
    """Takes the test's mocks out of the standard modules for a moment, and yields them."""
    mocks = [
        (owner, name, original)
        for owner, originals in _originals
        for current in [vars(owner)]
        # This runs several times for each request, and most modules have no mock.
        if not all(map(is_, current.values(), originals.values()))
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


def is_replaying() -> bool:
    """Returns whether this process is a run, and has begun with its request."""
    return _replaying.is_set()


def report(event: str) -> None:
    """Reports an effect of the request in a run."""
    with unmocked():
        _report.report(event)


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
        client: Client,
        prepare: Callable[[dict[str, Any]], Callable[[], None]],
        replay: Callable[[], Response],
    ) -> None:
        self._client, self._prepare, self._replay = client, prepare, replay
        self._is_warm = False
        with unmocked() as self._mocks:
            self.socket = client.directory / f"{os.getpid()}-{next(_numbers)}"
            with (
                self._server(self.socket) as server,
                open(client.directory / ALIVE, "rb") as alive,
            ):
                fcntl.flock(alive, fcntl.LOCK_SH)
                reader, writer = os.pipe()
                own = {server.fileno(), alive.fileno(), writer}
                with open(reader, "rb", buffering=0) as ready:
                    try:
                        self._pid = _fork.fork(lambda: self._detach(own, writer))
                        if self._pid == 0:
                            self._main(server)
                    finally:
                        os.close(writer)
                    # The test must not change its open files while the fork copies them.
                    answer = ready.read(select.PIPE_BUF)
        _unreaped.append(self._pid)
        if answer != _READY:
            self.stop()
            cause = answer.decode(errors="replace") or "it has ended"
            raise ChildProcessError(f"the copy of the test process has failed: {cause}")
        self._loaded = set(sys.modules), _patterns()
        del self._prepare, self._replay, self._mocks

    def loaded_since(self) -> dict[str, object]:
        """Returns the hints on what the test process has loaded since the fork."""
        modules, patterns = self._loaded
        del self._loaded
        return {
            "modules": [name for name in list(sys.modules) if name not in modules],
            "patterns": list(_patterns() - patterns),
        }

    def advise(self, hints: Mapping[str, Any]) -> None:
        """Tells the fork what has happened in the test. Its first run needs that."""
        with open(f"{self.socket}.hints", "w", encoding="utf-8") as file:
            json.dump(hints, file)

    def stop(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self.socket)

    def _is_needed(self) -> bool:
        try:
            os.kill(self._client.owner, 0)
            os.stat(self.socket)
        except OSError:
            return False
        return True

    def _server(self, path: Path) -> _fork_server.ForkServer:
        functions = {
            "request": _child.Function(self._serve_request),
            "warm-up": _child.Function(self._serve_warm),
        }
        return _fork_server.ForkServer(path, functions, [self._start_run])

    def _detach(self, own: set[int], ready: int) -> None:
        """Stops sharing anything with the test process, and tells it so.

        Otherwise a fork would keep the test's pipes, ports and locks open, move the position in its
        files, and could end its database session.
        """
        # A collection would copy the parent's pages and finalize the parent's garbage.
        gc.disable()
        # Coverage tools and debuggers would only slow the runs down.
        sys.settrace(None)
        sys.setprofile(None)
        threading.setprofile(None)
        os.setpgid(0, 0)
        signal.set_wakeup_fd(-1)
        for descriptor, status in list(_inherited.descriptors()):
            is_channel = stat.S_ISSOCK(status.st_mode) or stat.S_ISFIFO(status.st_mode)
            is_standard = descriptor < _inherited.STANDARD_DESCRIPTORS
            if (is_channel or is_standard) and descriptor not in own:
                _inherited.disable(descriptor)
        try:
            _inherited.make_private(None, keep=own)
        except Exception as error:
            os.write(ready, f"{type(error).__name__}: {error}".encode(errors="replace"))
            raise
        os.write(ready, _READY)
        os.close(ready)
        if self._client.filter:
            _confinement.install_filter(self._client.filter)

    def _main(self, server: _fork_server.ForkServer) -> NoReturn:
        try:
            for number in signal.valid_signals():
                if callable(signal.getsignal(number)):
                    signal.signal(number, signal.SIG_DFL)
            server.serve_while(self._is_needed, _CHECK_SECONDS)
        finally:
            os._exit(0)

    def _serve_warm(self) -> None:
        """Loads once what each run would have to load, and serves the runs until it is killed."""
        self._warm_up()
        server = self._server(Path(os.environ["ROWLOCK_FORK_SERVER"]))
        for descriptor in range(_inherited.STANDARD_DESCRIPTORS):
            _inherited.disable(descriptor)
        _report.report("listening")
        server.serve_while(lambda: True, _CHECK_SECONDS)

    def _warm_up(self) -> None:
        # The adapters look for objects, and do not find frozen ones.
        gc.unfreeze()
        warnings.simplefilter("ignore")
        asyncio.events._set_running_loop(None)
        with open(f"{self.socket}.hints", encoding="utf-8") as file:
            hints = json.load(file)
        for name in hints["modules"]:
            with contextlib.suppress(Exception):
                importlib.import_module(name)
        for pattern, flags in hints["patterns"]:
            with contextlib.suppress(re.error, ValueError):
                re.compile(pattern, flags)
        self._redirect = self._prepare(hints)
        gc.freeze()
        self._is_warm = True

    def _start_run(self) -> None:
        if not self._client.is_confined:
            _inherited.make_private(None)
        if not self._is_warm:
            self._warm_up()
        for generator in list(_generators.values()):
            random.Random.seed(generator)
        self._redirect()

    def _serve_request(self) -> NoReturn:
        listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
        listener.settimeout(None)
        while not peer.is_own_user(connection := _accept_request(listener)):
            connection.close()
        # The supervisor guards the network, and the application has to reach the database.
        originals = _swap([each for each in self._mocks if not _is_socket_guard(each[2])])
        _replaying.set()
        try:
            response = self._replay()
        except BaseException:
            traceback.print_exc()
            response = Response(500)
        mocks = _swap(originals)
        if failures:
            # An effect may have gone unreported, so the run must not count.
            raise RuntimeError(f"an error in Rowlock ({describe(*failures.popitem())})")
        with connection:
            connection.sendall(response.encode())
        _swap(mocks)
        while True:
            _accept_request(listener).close()


def _patterns() -> set[tuple[str, int]]:
    """Returns the regular expressions that have been compiled."""
    return {key[1:] for key in list(getattr(re, "_cache", ())) if key[0] is str}


def _is_socket_guard(mock: object) -> bool:
    return str(getattr(mock, "__module__", "")).startswith("pytest_socket")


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


def written_bytes() -> int | None:
    """Returns a number that grows when this process writes to a file that it does not keep open.

    Returns None on a system that does not count; see proc_pid_io(5).
    """
    with unmocked():
        try:
            with open("/proc/self/io", "rb") as file:
                counters = dict(line.split(b":") for line in file)
        except OSError:
            return None
        # Logs and captured output grow by what is written to them.
        sizes = {
            (status.st_dev, status.st_ino): status.st_size
            for descriptor, status in _inherited.descriptors()
            if stat.S_ISREG(status.st_mode)
            and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
        }
        return int(counters[b"wchar"]) - sum(sizes.values())
