"""Records the requests of the running test. This is the interface for the adapters.

An adapter is a module that hooks into one web framework or ORM. It has a function ``install()``,
which `recording` calls once, after the tests have imported that library. The function also imports
everything that the adapter needs later, because an import within a test would run with the mocks of
that test.

A *framework* adapter wraps the function through which every request enters the application::

    with Request() as request:
        with request.guard():
            request.identify(method, path)
        request.pause(replay)  # `replay` runs only in forks, and returns a `Response`
        response = original(...)
        with request.guard():
            request.status, request.route = ...

A *database* adapter appends a `Database` to `databases`, and calls `record` for each statement.

A test's direct call of an application function is recorded as a request too; see `calls`.

No error of the scan may reach a test. Entering and leaving a `Request`, and `Request.pause`, raise
none. Everything else that an adapter does in the test process belongs under `guard.guard`, or under
`Request.guard` if it may raise `Skip`.
"""

from __future__ import annotations

import contextlib
import contextvars
import enum
import functools
import hashlib
import itertools
import os
import signal
import sys
import threading
import time
from calendar import timegm
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FrameType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from rowlock import _inherited
from rowlock._scan import locks, paused, sources
from rowlock._scan.client import Client, ScanError
from rowlock._scan.contents import Contents
from rowlock._scan.edits import Edits
from rowlock._scan.guard import failures, guard, is_interruption, message_of, text_of
from rowlock._scan.paused import PausedFork, Response

if TYPE_CHECKING:
    from rowlock._scan.calls import Call

__all__ = ["Database", "Request", "Response", "Skip", "databases", "fetch", "record", "session"]

# The most forks that one test makes for its HTTP requests, and likewise for its direct calls. Each
# fork needs memory for every page that the test process changes afterward.
_FORKS_MAX = 64

_READING = (
    "SELECT",
    "SAVEPOINT",
    "RELEASE",
    "ROLLBACK",
    "BEGIN",
    "COMMIT",
    "SET",
    "SHOW",
    "PRAGMA",
)

_READING_METHODS = ("GET", "HEAD", "OPTIONS")

# The reason and the advice for skipping a test's requests after an exception in the scan's code.
HOOK_FAILED = "the scan could not record its test", "see the error at the end of the output"
_INTERRUPTED = "its test was interrupted"

_SEND_ALONE = "also send the request in a test without threads or concurrent tasks"


class Skip(Exception):
    """Raised if the current request cannot be raced.

    The report prints `reason` and `advice`, so each is a clause in lower case without a period.
    """

    def __init__(self, reason: str, advice: str | None = None) -> None:
        super().__init__(reason)
        self.advice = advice


class Schema(NamedTuple):
    """The tables of the application's ORM models, for the database server on which races run.

    Attributes:
        script: The SQL that creates the tables.
        conversions: The columns whose values have to be converted when rows are copied from SQLite,
            such as durations. Each item has the table, the column, and an SQLite expression that
            gives the value in the form that the server expects.
    """

    script: str
    conversions: list[tuple[str, str, str]]


class Database:
    """The interface through which the scan uses an ORM, such as Django's or SQLAlchemy.

    In all methods, `target` names the database on which the races run: postgres, mysql or mariadb.
    """

    def vendor(self) -> str | None:
        """Returns the kind of the test's database, or None if the test does not use this ORM.

        The kinds are postgres, mysql and sqlite. This is the first method that is called for each
        request, so it may choose the connection that the other methods use.
        """
        raise NotImplementedError

    def defers(self, request: Request) -> bool:
        """Returns whether this adapter will read the rows while the request is running.

        It does so by calling `Request.read_state` before the first statement for which
        `Request.needs_state` is true. That suits an ORM without a default connection, such as
        SQLAlchemy, and a request that will probably not be raced.
        """
        return False

    def lends_objects(self) -> bool:
        """Returns whether the next request may change model objects that the test has loaded.

        A late fork would then replay the request with the changed objects.
        """
        return False

    def watch(self, call: Call) -> None:
        """Is called just before a function of the application that a test calls directly.

        The adapter must then call `Request.read_state` before the first statement for which
        `Request.needs_state` is true.
        """
        raise NotImplementedError

    def record_deferred_writes(self, call: Call) -> None:
        """Adds to a call's statements the writes that it has left unflushed in an ORM session.

        It is called when the function has returned. In production, its caller's commit would send
        those writes.
        """

    def end_call(self, call: Call, value: object) -> None:
        """Is called after a function that a test has called directly, if that call may be raced.

        `value` is what the function has returned.
        """

    def replay_call(self, call: Call) -> Response:
        """Calls a recorded function again in a race, and returns its outcome as a response.

        Afterward it ends the function's open transactions, as a task worker would.
        """
        raise NotImplementedError

    def query(self, sql: str) -> Iterable[Sequence[object]]:
        """Runs a query on the test's own connection, and returns the rows.

        It bypasses the ORM, whose queries the test may count, and leaves the connection's
        transaction as it was.
        """
        raise NotImplementedError

    def url(self) -> str:
        """Returns the URL of the test database, with its password, for ``pg_dump``."""
        raise NotImplementedError

    def servers(self) -> Iterable[tuple[str | None, object, object]]:
        """Returns the vendor, host and port of each database of the tests, without connecting."""
        raise NotImplementedError

    def schema(self, target: str) -> Schema:
        """Generates the tables of the ORM's models for `target`, without connecting to it."""
        raise NotImplementedError

    def overrides(self) -> object:
        """Returns the settings that the test has overridden, as plain data.

        A request with other settings may reach another limit. Convert the test's objects with
        `guard.text_of`, since their `repr` may raise an exception.
        """
        return None

    def caches(self) -> object:
        """Returns plain data that identifies the caches of the test.

        Two requests are raced together only if it is equal. With separate caches, both would get a
        lock that they share in production.
        """
        return None

    def additions(self, target: str, request: Request) -> dict[str, str]:
        """Returns SQL scripts for extra tables that the races need, such as a shared cache.

        The key ``setup`` has the script that creates them, and ``rows`` the one that fills them.
        """
        return {}

    def prepare(self, target: str, request: Request) -> Callable[[], None]:
        """Prepares the ORM for replays of a request. It runs once, in a fork of the test process.

        Each replay runs in a new child of that fork, so work that is done here is not repeated. The
        returned function is called in each child, before the request. It must point the ORM at
        ``DATABASE_URL``, and must neither use nor close a connection inherited from the test.
        """
        raise NotImplementedError


class Forking(enum.Enum):
    """The requests and calls of a test for which the process forks, so that they can be raced."""

    ALL = enum.auto()
    # All requests, and the calls of the functions that seem to use the database.
    USEFUL = enum.auto()
    # As few as possible, until a request runs a function that a pull request has changed, and
    # writes. The requests up to that one then get late forks, and the test continues with `ALL`.
    AFFECTED = enum.auto()
    NONE = enum.auto()


@dataclass
class Test:
    """The running test."""

    file: str = ""
    function: CodeType | None = None
    forking: Forking = Forking.ALL
    thread: int = field(default_factory=threading.get_ident)
    requests: list[Request] = field(default_factory=list)
    # Whether one of its requests has written files. Its races then have to finish before its
    # teardown, which may remove what they need, such as a directory for uploads.
    has_changed_files: bool = False
    # The mocks whose recorded calls the test has read, as with `assert_called_once`. The key is the
    # mock's ID, and whether the attribute that was read also lists the calls of child mocks.
    inspected: dict[tuple[int, bool], object] = field(default_factory=dict)
    # The `id` of the frame of the test's latest call of a library function that has written or
    # locked rows, such as `objects.create`. Callbacks that this function runs afterward are not
    # recorded as calls of the test.
    library_call: int | None = None
    # The database locks that the test has taken itself, outside the requests and the calls that are
    # recorded. Each item reports whether its lock is still held.
    own_locks: list[locks.IsHeld] = field(default_factory=list)

    def contains(self, code: CodeType) -> bool:
        """Returns whether `code` belongs to a function that is defined inside the test function."""
        return _contains(self.function, code)


class Session:
    """The state of the scan in one process that runs tests."""

    def __init__(self) -> None:
        self.client: Client | None = None
        self.test: Test | None = None
        self.running: list[Request] = []
        self.has_atomic_requests = False
        # Sentences for the end of the report.
        self.notes: set[str] = set()
        # Whether the database may have stored routines, through which even a `SELECT` can write.
        self.has_routines = True
        self.edits = Edits()
        # Before Python 3.12, functions for `sys.setprofile`. `profile` detects the test's calls
        # into the application. `request_profile` replaces it during an HTTP request, and is
        # cheaper: it only detects functions that a pull request has changed, or is None.
        self.profile: object = None
        self.request_profile: Any = None

    def leave(self) -> None:
        """Stops recording. It runs in the child after every fork, by the scan or by a test."""
        self.test = None
        self.running.clear()
        failures.clear()


session = Session()
databases: list[Database] = []
# Functions that load in advance what the replays of a request need. Each is called once with
# `Request.hints`, in the fork from which the request is replayed.
preloaders: list[Callable[[dict[str, Any]], None]] = []

# For each kind of server: the environment variables from which a driver takes the host and the
# port, and the default port.
_DEFAULTS = {
    "postgres": ("PGHOST", "PGPORT", 5432),
    "mysql": ("MYSQL_HOST", "MYSQL_TCP_PORT", 3306),
}
_ROW_WRITERS = ("INSERT", "UPDATE")
_mysql_sockets: dict[tuple[str, ...], list[str]] = {}

_Replay = Callable[[], Response]
_Self = TypeVar("_Self", bound="Request")

_current: contextvars.ContextVar[Request | None] = contextvars.ContextVar("request", default=None)


class Request:
    """A request that a test sends, which is recorded for the duration of a ``with`` block.

    A request that is nested in another, or sent outside a test, is ignored.

    Attributes:
        status: The status of the response. It remains 500 if the application raises an exception.
        route: The path with placeholders, such as ``/orders/{id}``. By default, the path.
        hints: Data for the fork that replays the request, such as the templates that the request
            has loaded. The fork gets the final content as JSON, before `Database.prepare`, and so
            also learns what has happened after it was made. This class adds the imported modules.
        environment: A digest of the mocked time, the caches and the overridden settings.
        clock_and_caches: A digest of only the mocked time and the caches. Two requests are raced
            together only if it is equal.
        contents: The headers, the body and other data that may have secrets, which the report
            masks.
        mock_calls: One item for each call of a mock that may be a side effect, with the key that
            identifies the mock, and the mock itself.
        locks: The locks that it has taken, and the functions that have written under them.
        redis_keys: The keys of Redis that it has changed, one of which may serve as a lock.
        functions: In a scan of a pull request, the changed functions that it has run.
        state: The number by which ``rowlock`` refers to the rows before the request, once it has
            read them.
        fork: The copy of the test process from which the request is replayed.
        is_late: Whether that copy was made after the request.
        has_changed_memory: Whether the request is known to have changed the memory of the process
            in a way that matters to its replay, so that a late fork is useless.
        reason: Why the request is skipped, or None if it can be raced.
        advice: What the user can do about that reason.
    """

    def __init__(self, method: str = "", path: str = "", *, on_any_thread: bool = False) -> None:
        """Creates a request, which is not recorded until it is entered.

        A request outside the test's own thread is skipped, unless `on_any_thread` is set. That is
        for test clients that run the application on a separate thread, as Starlette's does.
        """
        self.identify(method, path)
        self.status = 500
        self.hints: dict[str, Any] = {}
        self.statements: list[str] = []
        self.environment = ""
        self.clock_and_caches = ""
        self.contents = Contents()
        self.mock_calls: list[tuple[str, Any]] = []
        self.locks = locks.Locks()
        self.redis_keys = locks.RedisKeys()
        self.functions: set[str] = set()
        self.state: int | None = None
        self.fork: PausedFork | None = None
        self.is_late = False
        self.has_changed_memory = False
        self.reason: str | None = None
        self.advice: str | None = None
        self.is_recording = False
        self._on_any_thread = on_any_thread
        self._written_bytes: int | None = None
        # The function with which a late fork would replay the request.
        self._late_replay: _Replay | None = None
        self._writes_read: set[str] = set()
        self._test: Test | None = None
        self._frame: FrameType | None = None
        self._profile: Any = None
        self._token: contextvars.Token[Request | None] | None = None

    def identify(self, method: str, path: str) -> None:
        self.method, self.path, self.route = method, path, path

    def __enter__(self: _Self, start: FrameType | None = None) -> _Self:
        """Starts recording. For a test's direct call of a function, `start` is its frame."""
        with guard:
            self._begin(start or sys._getframe(1), is_direct=start is not None)
        return self

    def _begin(self, frame: FrameType, *, is_direct: bool) -> None:
        for request in list(session.running):
            request.give_way()
        outer, test = _current.get(), session.test
        if test is None or outer in session.running:
            return
        self._test, self._frame = test, frame
        if not is_direct and session.profile and sys.getprofile() is session.profile:
            self._profile = session.profile
            sys.setprofile(session.request_profile)
        self._token = _current.set(self)
        test.requests.append(self)
        session.running.append(self)
        if not self._on_any_thread and threading.get_ident() != test.thread:
            self.skip("the test sends the request from another thread", _SEND_ALONE)
        if len(session.running) > 1:
            for request in list(session.running):
                request.skip("the test sends the request while another one is running", _SEND_ALONE)
        self.is_recording = True

    def __exit__(self, *_: object) -> None:
        if self._test is None:
            return
        self.is_recording, self._frame = False, None
        with guard:
            try:
                # If the application has forked during the request, the child gets here too. Its
                # `session.running` is empty, so it does not stop the fork that replays the request.
                if self in session.running:
                    session.running.remove(self)
                    self._end(self._test)
            finally:
                if self._token:
                    with contextlib.suppress(ValueError):
                        _current.reset(self._token)
                if self._profile:
                    sys.setprofile(self._profile)

    def _end(self, test: Test) -> None:
        self.contents.add_environment()
        if not self.statements or self.reason:
            if self.fork:
                with paused.unmocked(os, signal):
                    self.discard()
            return
        if self.fork:
            self.hints.update(self.fork.loaded_since())
        if self.state is not None and (self.fork or self._late_replay):
            before, after = self._written_bytes, paused.written_bytes()
            test.has_changed_files |= before is None or after is None or after > before
        if test.forking is Forking.AFFECTED and self.functions:
            if session.has_routines or any(map(may_write, self.statements)):
                test.forking = Forking.ALL
                for request in reversed(test.requests):
                    if request.has_changed_memory:
                        break
                    request._fork_late(self)

    def _fork_late(self, latest: Request) -> None:
        """Forks for this request after the request `latest` has ended, which may be this one."""
        # The test may have removed a mock or changed a setting since. If `rowlock` then needs this
        # request, it runs the test again.
        is_current = self is latest or (
            self.environment == latest.environment and not self.mock_calls
        )
        if self._late_replay and self.is_wanted and self.state is not None and is_current:
            with self.guard():
                self._fork(self._late_replay)
                self.is_late = True

    def give_way(self) -> None:
        """Is called if another request begins while this one is running. `Call` overrides it."""

    def needs_state(self, sql: str) -> bool:
        """Returns whether the adapter has to call `read_state` before it sends this statement.

        Until its first write, a request has not changed the rows. So they are read earlier only if
        the request may be raced even if it does not write, as the partner of another request.
        """
        may_be_raced = self.fork or (self.functions and self.method not in _READING_METHODS)
        is_due = bool(may_be_raced) or session.has_routines or may_write(sql)
        return self.is_wanted and self.state is None and is_due

    @property
    def is_wanted(self) -> bool:
        """Whether the request belongs to a test and has not been skipped."""
        return self._test is not None and self.reason is None

    @property
    def database(self) -> Database:
        """The adapter of the ORM through which the rows were read. It is set by `read_state`."""
        return databases[int(self.hints["database"])]

    def pause(
        self, replay: _Replay, duplicate: Callable[[], _Replay | None] = lambda: None
    ) -> None:
        """Captures the database rows and forks the process, so that the request can be replayed.

        Call it just before the request, on a thread on which `Database.query` can run. It returns
        in the test process only. An adapter may postpone the reading of the rows.

        `replay` sends the request again. It is called once for each run of a race, in a child of
        the fork. There it is the only thread, has the context variables and the mocks of this
        moment, and has no running event loop. If it raises an exception, the response is a 500.

        `duplicate` copies the request's input, and returns a function like `replay` that sends the
        copy. The fork can then wait until the request is known to be needed. It returns None if the
        input has objects that cannot be copied.
        """
        if not self.is_wanted:
            return
        self.is_recording = False
        try:
            with self.guard():
                self._pause(replay, duplicate)
        except BaseException:
            # An interruption closes the connection to `rowlock`, which then forgets the rows that
            # it has read for this test's earlier requests.
            for request in self._test.requests if self._test else ():
                request.skip(_INTERRUPTED)
            raise
        finally:
            self.is_recording = True

    def _pause(self, replay: _Replay, duplicate: Callable[[], _Replay | None]) -> None:
        if session.client is None or self._test is None:
            raise Skip("the scan has stopped")
        # pyfakefs replaces `os` in every module. A fork needs real files for its imports.
        if type(os) is not ModuleType:
            raise Skip(
                "its test has a fake file system",
                "add a test that runs the same code on the real file system",
            )
        forking = self._test.forking
        if forking is Forking.AFFECTED and not any(each.lends_objects() for each in databases):
            self._late_replay = duplicate()
        forks_now = self._forks_beforehand(forking)
        self._find_database(forks_now=forks_now)
        if forks_now:
            self._fork(replay)
        if forks_now or self._late_replay:
            self._written_bytes = paused.written_bytes()

    def _forks_beforehand(self, forking: Forking) -> bool:
        return forking is not Forking.NONE and self._late_replay is None

    def _fork(self, replay: _Replay) -> None:
        client, test = session.client, self._test
        if client is None or test is None:
            raise Skip("the scan has stopped")
        if sum(type(each) is type(self) for each in test.requests if each.fork) >= _FORKS_MAX:
            raise Skip(
                f"a scan records only {_FORKS_MAX} requests and {_FORKS_MAX} direct calls of a "
                "test",
                "split the test",
            )
        if not paused.has_room(client):
            # A wait in the middle of the user's test could exceed its time limit. If a race needs
            # this fork, the test runs again, and can then wait.
            if client.greeting()["tests"] is None:
                return
            client.send({"type": "crowded"})
            if not paused.has_room(client):
                raise Skip(
                    f"a scan keeps only {paused.PAUSED_MAX} copies of the test process",
                    "split the test",
                )

        def prepare(hints: dict[str, Any]) -> Callable[[], None]:
            self.hints = hints
            for preload in preloaders:
                preload(hints)
            return self.database.prepare(hints["target"], self)

        # This connects to `rowlock`, whose greeting has the seccomp filter that the fork needs.
        client.target()
        self.fork = PausedFork(client, prepare, replay)
        with paused.unmocked():
            for path in _inherited.large_files():
                session.notes.add(
                    f"The races cannot use {path}, because the tests keep it open and it exceeds "
                    "16 MiB. If the application needs that file, make it smaller."
                )

    def _find_database(self, *, forks_now: bool) -> None:
        if database := next((each for each in databases if each.vendor()), None):
            if forks_now or not database.defers(self):
                self.read_state(database)
        elif not any(each.defers(self) for each in databases):
            raise Skip(
                "the scan did not find the database of its test",
                "send the request in a test that is allowed to use the default database",
            )

    def read_state(self, database: Database) -> None:
        """Has ``rowlock`` copy the schema and the current rows of the test's database.

        ``rowlock`` sends its queries to this process, which runs them on the test's own connection,
        so that they see uncommitted rows. Call it within `guard`.
        """
        client, vendor = session.client, database.vendor()
        if client is None or vendor is None:
            raise Skip("the scan has stopped")

        def answer(question: dict[str, str]) -> object:
            if question["ask"] == "query":
                rows = database.query(question["sql"])
                # Nearly all values are strings, and a call for each would be slow.
                return [[each if type(each) is str else _text(each) for each in r] for r in rows]
            if question["ask"] == "url":
                return database.url()
            return _schema(database, question["database"])._asdict()

        minute = _mocked_minute(client.directory)
        with paused.unmocked():
            if self.state is None:
                self.hints["database"] = databases.index(database)
                self.clock_and_caches = _digest([minute, database.caches()])
                self.environment = _digest([self.clock_and_caches, database.overrides()])
            target = client.target() or ("postgres" if vendor == "sqlite" else vendor)
            message = {"type": "state", "database": vendor, **database.additions(target, self)}
            addressed = {**message, "addresses": _addresses(database)}
            self.state, session.has_routines = client.send(addressed, answer)
        self.hints["target"] = target

    def read_result(self, database: Database) -> None:
        """Has ``rowlock`` read the rows that exist after the request's inserts and updates.

        ``rowlock`` uses them to avoid suggesting a fix that valid data would violate, such as a
        unique index. The rows are read again only after a write with a new text, so a loop of
        commits does not repeat the work. They are not read for a request that will not be raced.
        """
        writes = {sql for sql in self.statements if sql.lstrip()[:6].upper() in _ROW_WRITERS}
        if not (self.fork or self.functions) or self.state is None or writes <= self._writes_read:
            return
        self._writes_read = writes
        before, was_recording, self.is_recording = self.state, self.is_recording, False
        try:
            # The request can be raced even if it has left a failed transaction.
            with contextlib.suppress(ScanError, Skip):
                self.read_state(database)
        finally:
            self.state, self.is_recording = before, was_recording

    def skip(self, reason: str, advice: str | None = None) -> None:
        """Keeps the request out of the races. The first reason is reported."""
        if self.reason is None:
            self.reason, self.advice = reason, advice

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Keeps exceptions in the block from reaching the test, and skips the request instead.

        `Skip`, and an error reply from ``rowlock``, become the reason for skipping it. Any other
        exception is also reported as an error in Rowlock, unless it is an interruption such as
        `KeyboardInterrupt`, which is raised again.
        """
        with guard:
            try:
                yield
            except Skip as error:
                self.skip(str(error), error.advice)
            except ScanError as error:
                self.skip(str(error))
            except BaseException as error:
                if is_interruption(error):
                    self.skip(_INTERRUPTED)
                else:
                    self.skip(*HOOK_FAILED)
                raise

    def discard(self) -> None:
        if self.fork:
            self.fork.stop()
            self.fork = None

    def message(self) -> dict[str, object]:
        return {
            "method": self.method,
            "path": self.path,
            "route": self.route,
            "status": self.status,
            "statements": self.statements,
            "environment": self.environment,
            "clock_and_caches": self.clock_and_caches,
            "contents": self.contents.message(),
            "state": self.state,
            "socket": self.fork and os.fspath(self.fork.socket),
            "is_late": self.is_late,
            "functions": sorted(self.functions),
            "locks": self.locks.message(),
            "redis_lock": self.redis_keys.lock and self.redis_keys.lock._asdict(),
            "skip": self.reason,
            "advice": self.advice,
        }

    def _is_called_by_test(self, frame: FrameType | None) -> bool:
        """Returns whether the request has called back into code of the test to reach `frame`.

        That code is a mock's side effect in the test's file, or a function that is defined inside
        the test function.
        """
        test = self._test
        while test and frame is not None and frame is not self._frame:
            code, frame = frame.f_code, frame.f_back
            if code.co_filename == test.file:
                caller = frame and frame.f_globals.get("__name__")
                if caller in ("unittest.mock", "mock.mock") or test.contains(code):
                    return True
        return False

    def stack(self) -> Iterator[str]:
        """Yields the `sources.place` of each application function that this request is now in."""
        frames = locks.running_functions(sys._getframe(1), self._frame)
        return (sources.place(frame.f_code) for frame in frames)


def may_write(sql: str) -> bool:
    """Returns whether an SQL statement may write, judging only by its first word.

    It therefore misses a ``SELECT`` that calls a function which writes.
    """
    return not sql.lstrip("( \t\r\n")[:9].upper().startswith(_READING)


def observe_locks(backend: Any) -> None:
    """Wraps the methods of a cache backend class, to notice the locks that requests take in it.

    A successful ``add`` counts as taking a lock, and ``delete`` as releasing it. An entry that the
    request increments stops counting as a lock, since it is a counter, such as that of a rate
    limit.
    """
    add = backend.add

    @functools.wraps(add)
    def add_and_note(cache: Any, key: Any, *arguments: Any, **keywords: Any) -> Any:
        result = add(cache, key, *arguments, **keywords)
        with guard:
            # Django itself calls `add` to store sessions and in `get_or_set`, which are not locks.
            is_storing = sources.is_in(sys._getframe(1).f_globals.get("__name__"), ("django",))
            for request in list(session.running) if result is True and not is_storing else ():
                request.locks.take(text_of(key), locks.until_the_end, request.stack())
        return result

    def releasing(method: Any) -> Any:
        @functools.wraps(method)
        def call_and_note(cache: Any, key: Any, *arguments: Any, **keywords: Any) -> Any:
            with guard:
                for request in list(session.running):
                    request.locks.release(text_of(key))
            return method(cache, key, *arguments, **keywords)

        return call_and_note

    backend.add = add_and_note
    for name in {"delete", "inc", "incr"}.intersection(dir(backend)):
        setattr(backend, name, releasing(getattr(backend, name)))


def record(sql: str, transaction: Callable[[], locks.IsHeld] | None = None) -> Request | None:
    """Adds a statement to the running request, and returns that request if there is one.

    `transaction` is as for `locks.taken_by`.
    """
    request = _current.get()
    if request is None or not request.is_recording:
        # A thread that the request has started does not inherit the context variable.
        request = next((each for each in list(session.running) if each.is_recording), None)
    if request is not None:
        request.statements.append(sql)
        if may_write(sql):
            request.locks.note_write(request.stack())
            request.redis_keys.note_sql_write()
        elif is_held := locks.taken_by(sql, transaction):
            request.locks.take(sql, is_held, request.stack())
        if request.is_wanted and request._is_called_by_test(sys._getframe(1)):
            request.skip(
                "a mock or a callback that the test defines runs SQL when the application calls it",
                "add a test that runs the same code without that mock or callback",
            )
    return request


def fetch(
    connection: Any, vendor: str | None, sql: str, *parameters: object, is_idle: bool
) -> list[Sequence[object]]:
    """Runs a query on a test's DB-API connection without disturbing it, and returns the rows.

    `is_idle` says that no transaction is open. The connection is then rolled back afterward.
    """
    with contextlib.closing(connection.cursor()) as cursor, contextlib.ExitStack() as restore:
        if is_idle:
            # The driver may begin a transaction for the query.
            restore.callback(connection.rollback)
        elif vendor == "postgres":
            # An error must not abort the test's transaction.
            cursor.execute("SAVEPOINT rowlock")
            restore.callback(cursor.execute, "RELEASE SAVEPOINT rowlock")
            restore.callback(cursor.execute, "ROLLBACK TO SAVEPOINT rowlock")
        cursor.execute(sql, *parameters)
        return list(cursor.fetchall()) if cursor.description else []


def _schema(database: Database, target: str) -> Schema:
    """Calls `Database.schema`, and turns its failure into a `ScanError` that a user can read."""
    try:
        return database.schema(target)
    except Exception as error:
        if is_interruption(error):
            raise
        kind = "" if isinstance(error, Skip) else f"{type(error).__name__}: "
        raise ScanError(
            "the test uses SQLite, and the scan cannot create its tables on a database server "
            f"({kind}{message_of(error)}); run the tests on PostgreSQL, MySQL or MariaDB"
        ) from None


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def clock() -> float | None:
    """Returns the current time as the test sees it, in seconds since the epoch.

    It follows freezegun and time-machine. If `time.time` is any other mock, it returns None instead
    of calling it, since the test may count the calls.
    """
    module = getattr(time.time, "__module__", None)
    if module == "freezegun.api" and (clocks := sys.modules[module].freeze_factories):
        # With `auto_tick_seconds`, each reading advances the clock, so this reads a copy.
        now = copy(clocks[-1])()
        return float(timegm(now.timetuple()) + now.microsecond / 1e6)
    # time-machine patches the built-in function in place, so its module is still `time`.
    return time.time() if module == "time" else None


def _mocked_minute(directory: Path) -> int | None:
    """Returns the test's mocked time in minutes since the epoch, or None if the time is real.

    A clock that is less than a minute off counts as real.
    """
    if (now := clock()) is None:
        return None
    with paused.unmocked(os):
        # Get the real time from a file's modification time, which no library mocks.
        os.utime(directory)
        real = os.stat(directory).st_mtime
    return int(now // 60) if abs(now - real) >= 60 else None


def _addresses(database: Database) -> list[str]:
    """Returns the addresses of the tests' database servers, which no race may reach."""
    found = []
    for vendor, host, port in database.servers():
        if vendor not in _DEFAULTS:
            continue
        host_variable, port_variable, default = _DEFAULTS[vendor]
        hosts = str(host or os.environ.get(host_variable) or "localhost").split(",")
        ports = str(port or os.environ.get(port_variable) or default).split(",")
        for name, number in itertools.product(hosts, ports):
            # A server with a Unix socket may listen on its port too.
            found.append(f"{'localhost' if name.startswith('/') else name}:{number}")
    if database.vendor() == "mysql":
        if (key := tuple(found)) not in _mysql_sockets:
            _mysql_sockets[key] = [str(_text(row[0])) for row in database.query("SELECT @@socket")]
        found += _mysql_sockets[key]
    return found


def _contains(outer: CodeType | None, inner: CodeType) -> bool:
    nested = [each for each in getattr(outer, "co_consts", ()) if isinstance(each, CodeType)]
    return any(each is inner or _contains(each, inner) for each in nested)


def _text(value: object) -> str | None:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode(errors="replace")
    return None if value is None else str(value)
