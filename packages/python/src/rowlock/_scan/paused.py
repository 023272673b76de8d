"""A *paused fork*: a copy of the test process that can replay one request.

A race executes the request many times. For each of those runs, ``rowlock`` asks the paused fork for
a new child process, which starts with the settings and the mocks of the test.

The paused fork is a `ForkServer` with two functions. With ``request``, the child acts as an HTTP
server that answers by replaying the request. With ``warm-up``, the child loads what the request
needs, and then becomes a second fork server, whose children start faster.

The paused fork exits once its socket is removed or the process that owns the scan has ended. On
Linux, a seccomp filter keeps it from connecting to any socket and from opening a file for writing.
The same applies to each child until ``rowlock`` has begun to supervise it.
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
import posix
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

# Every fork holds a shared lock on the file with this name, so that the end of a scan can wait
# until all of them have exited.
ALIVE = "alive"

# The most paused forks of all test processes together. Between two tests, `rowlock` keeps only 80.
PAUSED_MAX = 100
# The name of a paused fork's socket: the ID of the test process, and a serial number.
_SOCKET_NAME = re.compile(r"\d+-\d+")

# How often an idle fork checks whether the scan has died. A fork that is no longer needed is woken.
_CHECK_SECONDS = 2

# A new fork sends this to the test process once it is ready. Any other data is an error message.
_READY = b"\0"

# `rowlock` rejects a response of 16 MiB, so a body above this size is replaced by its digest.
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
    """Saves the attributes of the modules that the scan relies on, before a test can mock them.

    `unmocked` puts the saved values back temporarily.
    """
    own = [_child, _confinement, _fork, _fork_server, _inherited, _network, _report]
    own.append(sys.modules[__name__])
    standard = [os, os.path, socket, socket.socket, select, signal, json, tempfile]
    standard += [base64, fcntl, gc, hashlib, inspect, pickle]
    _originals[:] = [(each, dict(vars(each))) for each in [*standard, *own]]
    _originals.append((builtins, {"open": builtins.open}))
    # pytest-socket overrides this inherited method.
    _originals.append((socket.socket, {"connect": socket.socket.connect}))


def track_generators() -> None:
    """Keeps track of all instances of `random.Random`, which each replay has to seed again.

    Without this list, every fork would have to search its heap for them.
    """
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
def unmocked(*owners: object) -> Iterator[_Mocks]:
    """Restores the attributes that `remember_originals` has saved, until the block ends.

    This lets the scan use modules such as `os` and `json` while a test has mocked parts of them. It
    yields the mocks that it has removed, each as its owner, the attribute's name and the mock.

    Looking for mocks takes longer than many queries. A block that runs for every request should
    therefore name the modules that it uses as `owners`, so that only those are restored.
    """
    mocks = [
        (owner, name, original)
        for owner, originals in _originals
        if not owners or owner in owners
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
    """Returns whether this process is a fork that has begun to replay a request for a race."""
    return _replaying.is_set()


def report(event: str) -> None:
    """Tells ``rowlock`` about a side effect of the replayed request, such as "mail sent"."""
    with unmocked():
        _report.report(event)


def has_room(client: Client) -> bool:
    """Returns whether the scan has fewer than `PAUSED_MAX` paused forks."""
    # The test may have mocked `os.listdir`.
    names = posix.listdir(client.directory)
    return sum(1 for name in names if _SOCKET_NAME.fullmatch(name)) < PAUSED_MAX


def reap() -> None:
    """Reaps the forks that have exited, so that they do not remain as zombie processes."""
    for pid in list(_unreaped):
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(pid, os.WNOHANG)[0] == 0:
                continue
        _unreaped.remove(pid)


class PausedFork:
    """A copy of the test process that replays one request on demand.

    Creating this object forks. The test process keeps it as a handle and goes on with the test,
    while the copy waits for ``rowlock`` and forks again for each replay.
    """

    def __init__(
        self,
        client: Client,
        prepare: Callable[[dict[str, Any]], Callable[[], None]],
        replay: Callable[[], Response],
    ) -> None:
        self._client, self._prepare, self._replay = client, prepare, replay
        self._is_warm = False
        # After the fork, touching all these objects would copy the pages that they are on.
        self._loaded = set(sys.modules), _patterns()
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
        del self._prepare, self._replay, self._mocks

    def loaded_since(self) -> dict[str, object]:
        """Returns the modules and regular expressions that this process has loaded since the fork.

        The request has needed them, so the fork can load them once for all its replays.
        """
        modules, patterns = self._loaded
        del self._loaded
        return {
            "modules": [name for name in list(sys.modules) if name not in modules],
            "patterns": [key[1:] for key in _patterns() - patterns if key[0] is str],
        }

    def advise(self, hints: Mapping[str, Any]) -> None:
        """Writes a file with what the fork needs to know about the rest of its test.

        Examples are the modules that the request has imported, and the mocks that the test has
        inspected. The fork reads the file before it first replays the request.
        """
        with open(f"{self.socket}.hints", "w", encoding="utf-8") as file:
            json.dump(hints, file)

    def stop(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self.socket)
            # Once the fork has been reaped, its ID may belong to another process.
            if os.waitpid(self._pid, os.WNOHANG)[0] == 0:
                os.kill(self._pid, signal.SIGKILL)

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
        """Runs in the new fork, and stops it from sharing descriptors with the test process.

        Otherwise the fork would keep the test's pipes, ports and locks open, move the position in
        its files, and could end its database session.

        `own` has the descriptors to keep. The test process waits for a reply on the pipe `ready`.
        """
        # A garbage collection would touch, and so copy, the memory pages that are shared with the
        # parent. It would also run the finalizers of the parent's garbage.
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
        """Loads what the request needs once, and then forks for each replay until it is killed."""
        self._warm_up()
        server = self._server(Path(os.environ["ROWLOCK_FORK_SERVER"]))
        for descriptor in range(_inherited.STANDARD_DESCRIPTORS):
            _inherited.disable(descriptor)
        _report.report("listening")
        server.serve_while(lambda: True, _CHECK_SECONDS)

    def _warm_up(self) -> None:
        # `_prepare` searches the heap for objects such as engines, and `gc` hides frozen objects.
        gc.unfreeze()
        warnings.simplefilter("ignore")
        asyncio.events._set_running_loop(None)
        with open(f"{self.socket}.hints", encoding="utf-8") as file:
            hints = json.load(file)
        for name in hints.get("modules", ()):
            with contextlib.suppress(Exception):
                importlib.import_module(name)
        for pattern, flags in hints.get("patterns", ()):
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
        # Put the test's mocks back, except those with which pytest-socket blocks the network. The
        # request has to reach the database, and `rowlock` already blocks other addresses.
        originals = _swap([each for each in self._mocks if not _is_socket_guard(each[2])])
        _replaying.set()
        try:
            response = self._replay()
        except BaseException:
            traceback.print_exc()
            response = Response(500)
        mocks = _swap(originals)
        if failures:
            # One of the scan's hooks has failed, so a side effect may have gone unreported. The
            # replay must fail instead of returning a response.
            raise RuntimeError(f"an error in Rowlock ({describe(*failures.popitem())})")
        with connection:
            connection.sendall(response.encode())
        _swap(mocks)
        while True:
            _accept_request(listener).close()


def _patterns() -> set[Any]:
    """Returns the type, the text and the flags of each compiled regular expression."""
    return set(getattr(re, "_cache", ()))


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
    """Returns a counter that grows when this process writes to a file and then closes it.

    Comparing it before and after a request shows whether the request may have changed files, for
    example by saving an upload. Returns None on a system without ``/proc/self/io``; see
    proc_pid_io(5).
    """
    with unmocked(builtins, os, fcntl):
        try:
            with open("/proc/self/io", "rb") as file:
                counters = dict(line.split(b":") for line in file)
        except OSError:
            return None
        # Writes to files that stay open, such as logs and captured output, must not count. Those
        # files grow by what is written, so subtracting their sizes cancels the writes out.
        sizes = {
            (status.st_dev, status.st_ino): status.st_size
            for descriptor, status in _inherited.descriptors()
            if stat.S_ISREG(status.st_mode)
            and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
        }
        return int(counters[b"wchar"]) - sum(sizes.values())
