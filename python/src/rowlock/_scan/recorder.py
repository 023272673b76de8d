"""Records the requests of the running test. This is the interface for the adapters.

An adapter is a module with a function ``install()``, which `recording` calls once, after the tests
have imported the adapter's framework. That function also imports the libraries that the adapter
needs later, because an import within a test would run with the mocks of that test.

A *framework* adapter wraps the function through which every request enters the application::

    with Request() as request:
        with request.guard():
            request.identify(method, path)
        request.pause(replay)  # `replay` runs only in forks, and returns a `Response`
        response = original(...)
        with request.guard():
            request.status, request.route = ...

A *database* adapter appends a `Database` to `databases`, and calls `record` for each statement.

A function that a test calls directly is a request too; see `calls`.

No error of the scan may reach a test. Entering and leaving a `Request`, and `Request.pause`, raise
none. Everything else that an adapter does in the test process belongs under `guard.guard`, or under
`Request.guard` if it may raise `Skip`.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import hashlib
import itertools
import os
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
from rowlock._scan.guard import failures, guard, is_interruption, text_of
from rowlock._scan.paused import PausedFork, Response

if TYPE_CHECKING:
    from rowlock._scan.calls import Call

__all__ = ["Database", "Request", "Response", "Skip", "databases", "fetch", "record", "session"]

# Each fork keeps a copy of every page that the test process changes afterward.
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

# Why the requests of a test are skipped after a failure of a hook, and the remedy.
HOOK_FAILED = "the scan could not record its test", "see the error at the end of the output"
_INTERRUPTED = "its test was interrupted"

_SEND_ALONE = "also send it in a test without threads or concurrent tasks"


class Skip(Exception):
    """The request cannot be raced. The report gives the reason, and the remedy, both as clauses."""

    def __init__(self, reason: str, remedy: str | None = None) -> None:
        super().__init__(reason)
        self.remedy = remedy


class Schema(NamedTuple):
    """The tables of the models on the server of the races.

    Attributes:
        script: Creates them.
        conversions: The table, the name and an expression of SQLite for each column whose values
            the server would misread. The expression has the value in the server's notation.
    """

    script: str
    conversions: list[tuple[str, str, str]]


class Database:
    """An ORM. The parameter `target` names the server of the races: postgres, mysql or mariadb."""

    def vendor(self) -> str | None:
        """Returns postgres, mysql or sqlite, or None if the test does not use this ORM.

        It is called first for each request, and may choose the connection for the other methods.
        """
        raise NotImplementedError

    def defers(self, request: Request) -> bool:
        """Returns whether the adapter calls `Request.read_state` itself, at the first statement.

        It is called if no adapter has a `vendor`, and suits an ORM that has no default connection.
        """
        return False

    def watch(self, call: Call) -> None:
        """Precedes a direct call. The adapter then reads the rows when `Request.needs_state`."""
        raise NotImplementedError

    def record_deferred_writes(self, call: Call) -> None:
        """Adds to a call that has returned the writes which its caller's commit would send."""

    def end_call(self, call: Call, value: object) -> None:
        """Follows a direct call that may be raced, and that has returned `value`."""

    def replay_call(self, call: Call) -> Response:
        """Repeats such a call in a run, and ends its transactions as a worker would."""
        raise NotImplementedError

    def query(self, sql: str) -> Iterable[Sequence[object]]:
        """Reads on the test's own connection, unseen by the ORM, and leaves it as it was."""
        raise NotImplementedError

    def url(self) -> str:
        """Returns the URL of the test database, with its password, for ``pg_dump``."""
        raise NotImplementedError

    def servers(self) -> Iterable[tuple[str | None, object, object]]:
        """Returns the vendor, host and port of each database of the tests, without connecting."""
        raise NotImplementedError

    def schema(self, target: str) -> Schema:
        """Returns the tables of the models. It must not connect."""
        raise NotImplementedError

    def overrides(self) -> object:
        """Returns the settings that the test has replaced, as plain data; see `guard.text_of`."""
        return None

    def additions(self, target: str, request: Request) -> dict[str, str]:
        """Returns the scripts ``setup`` and ``rows`` for tables that only the races have."""
        return {}

    def prepare(self, target: str, request: Request) -> Callable[[], None]:
        """Does once, in the paused fork, what each run would otherwise have to repeat.

        The function that it returns is called in each run, before the request. That points the ORM
        at ``DATABASE_URL``, and must neither use nor close an inherited connection.
        """
        raise NotImplementedError


@dataclass
class Test:
    """The running test."""

    file: str = ""
    function: CodeType | None = None
    thread: int = field(default_factory=threading.get_ident)
    requests: list[Request] = field(default_factory=list)
    # Whether its races need files that its teardown may remove, such as a directory for uploads.
    has_changed_files: bool = False
    # The mocks whose calls it has looked at, by their IDs and whether that includes their children.
    inspected: dict[tuple[int, bool], object] = field(default_factory=dict)
    # The ID of the frame of its latest call of a library that has written or locked rows.
    library_call: int | None = None
    # The locks that it has taken itself, outside its requests and calls.
    own_locks: list[locks.IsHeld] = field(default_factory=list)

    def contains(self, code: CodeType) -> bool:
        """Returns whether a function is local to the test."""
        return _contains(self.function, code)


class Session:
    """The scan, as seen from one process that runs tests."""

    def __init__(self) -> None:
        self.client: Client | None = None
        self.test: Test | None = None
        self.running: list[Request] = []
        self.has_atomic_requests = False
        # Sentences for the end of the report.
        self.notes: set[str] = set()
        # Whether this pass only notes the requests, without their rows and without forks.
        self.is_noting = False
        # The beginnings of the writes whose tables the command knows; see `Request.needs_state`.
        self.known_writes: set[str] = set()
        self.edits = Edits()
        # The result of `locks.always_locked` for the first pass, once that has ended.
        self.locked_functions: set[str] = set()
        # The routes of the direct calls that have written in the first pass, once that has ended.
        self.writing_calls: set[str] | None = None
        # Before Python 3.12, the profile function that looks for direct calls, and the cheaper one
        # that takes its place during a request.
        self.profile: object = None
        self.request_profile: Any = None

    def leave(self) -> None:
        """Stops recording in a fork, whether it is the scan's or the test's own."""
        self.test = None
        self.running.clear()
        failures.clear()


session = Session()
databases: list[Database] = []
# Each gets the `Request.hints` once, in the paused fork.
preloaders: list[Callable[[dict[str, Any]], None]] = []

# The variables from which a driver takes the host and the port, and the usual port.
_DEFAULTS = {
    "postgres": ("PGHOST", "PGPORT", 5432),
    "mysql": ("MYSQL_HOST", "MYSQL_TCP_PORT", 3306),
}
_ROW_WRITERS = ("INSERT", "UPDATE")
_mysql_sockets: dict[tuple[str, ...], list[str]] = {}

_Self = TypeVar("_Self", bound="Request")

_current: contextvars.ContextVar[Request | None] = contextvars.ContextVar("request", default=None)


class Request:
    """A request of a test. One that is nested in another, or sent outside a test, is ignored.

    Attributes:
        status: The status of the response. It remains 500 if the application raises an exception.
        route: The path with placeholders, such as ``/orders/{id}``. By default, the path.
        hints: What the request has loaded, in values that JSON can hold. The paused fork gets the
            final content before `Database.prepare`. The core takes care of modules.
        environment: A digest of the mocked time and the overridden settings. Two requests are raced
            together only if it is equal.
        contents: Its parts whose secrets are masked in the report.
        mock_calls: The key and the mock of each call that may be an effect.
        locks: The locks that it has taken, and the functions that rely on them.
        functions: The functions that it has run, among those that have changed since the base.
    """

    def __init__(self, method: str = "", path: str = "", *, on_any_thread: bool = False) -> None:
        """`on_any_thread` is for clients that run the application on a thread of their own."""
        self.identify(method, path)
        self.status = 500
        self.hints: dict[str, Any] = {}
        self.statements: list[str] = []
        self.environment = ""
        self.contents = Contents()
        self.mock_calls: list[tuple[str, Any]] = []
        self.locks = locks.Locks()
        self.functions: set[str] = set()
        self.state: int | None = None
        self.fork: PausedFork | None = None
        self.reason: str | None = None
        self.remedy: str | None = None
        self.is_recording = False
        self._on_any_thread = on_any_thread
        self._written_bytes: int | None = None
        self._writes_read: set[str] = set()
        self._test: Test | None = None
        self._frame: FrameType | None = None
        self._profile: Any = None
        self._token: contextvars.Token[Request | None] | None = None

    def identify(self, method: str, path: str) -> None:
        self.method, self.path, self.route = method, path, path

    def __enter__(self: _Self, start: FrameType | None = None) -> _Self:
        """`start` is the first frame of a direct call."""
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
            self.skip("the test sends it from another thread", _SEND_ALONE)
        if len(session.running) > 1:
            for request in list(session.running):
                request.skip("the test sends it while another request is running", _SEND_ALONE)
        self.is_recording = True

    def __exit__(self, *_: object) -> None:
        if self._test is None:
            return
        self.is_recording, self._frame = False, None
        with guard:
            try:
                # A process that the request has forked leaves it too, and must not stop its fork.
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
        if self.fork is None:
            return
        with paused.unmocked():
            if self.statements and not self.reason:
                before, after = self._written_bytes, paused.written_bytes()
                test.has_changed_files |= before is None or after is None or after > before
                self.hints.update(self.fork.loaded_since())
            else:
                self.discard()

    def give_way(self) -> None:
        """Is called if another request begins while this one is running."""

    def needs_state(self, sql: str) -> bool:
        """Returns whether `read_state` has to be called before this statement.

        A pass that only notes needs just the names in the database. It reads them at its first
        statement, and again for each write with a new beginning, such as ``INSERT INTO account``.
        """
        if not session.is_noting:
            return self.is_wanted and self.state is None
        beginning = " ".join(sql.split(maxsplit=3)[:3]) if may_write(sql) else ""
        if not self.is_wanted or beginning in session.known_writes:
            return False
        session.known_writes.add(beginning)
        return self.state is None

    @property
    def is_wanted(self) -> bool:
        """Whether the request may still be raced."""
        return self._test is not None and self.reason is None

    @property
    def database(self) -> Database:
        """The adapter that has read its rows, once one has."""
        return databases[int(self.hints["database"])]

    def pause(self, replay: Callable[[], Response]) -> None:
        """Takes the rows and forks. Call it where `Database.query` can run, before the request.

        `replay` runs once in each run, as the only thread, with the context variables and the mocks
        of this moment and without a running event loop. It may raise an exception for a 500.
        """
        if not self.is_wanted:
            return
        self.is_recording = False
        try:
            with self.guard():
                self._pause(replay)
        except BaseException:
            # The numbers of the states are lost with the connection.
            for request in self._test.requests if self._test else ():
                request.skip(_INTERRUPTED)
            raise
        finally:
            self.is_recording = True

    def _pause(self, replay: Callable[[], Response]) -> None:
        client, test = session.client, self._test
        if client is None or test is None:
            raise Skip("the scan has stopped")
        if sum(type(each) is type(self) for each in test.requests if each.fork) >= _FORKS_MAX:
            raise Skip(f"its test has sent {_FORKS_MAX} requests before it", "split the test")
        # pyfakefs replaces `os` in every module. A fork needs real files for its imports.
        if type(os) is not ModuleType:
            raise Skip(
                "its test has a fake file system", "also send it in a test with the real one"
            )
        self._find_database()
        if session.is_noting:
            return

        def prepare(hints: dict[str, Any]) -> Callable[[], None]:
            self.hints = hints
            for preload in preloaders:
                preload(hints)
            return self.database.prepare(hints["target"], self)

        # This connects, which tells the client how to restrict the fork.
        client.target()
        self.fork = PausedFork(client, prepare, replay)
        self._written_bytes = paused.written_bytes()
        with paused.unmocked():
            for path in _inherited.large_files():
                session.notes.add(f"The races cannot use {path}, which is open and exceeds 16 MiB.")

    def _find_database(self) -> None:
        if database := next((each for each in databases if each.vendor()), None):
            if session.is_noting:
                self.environment = ascii(database.overrides())
            else:
                self.read_state(database)
        elif not any(each.defers(self) for each in databases):
            raise Skip(
                "the scan did not find the database of its test",
                "send it in a test that may use the default database",
            )

    def read_state(self, database: Database) -> None:
        """Has the command read the rows and the schema. Call it within `guard`."""
        client, vendor = session.client, database.vendor()
        if client is None or vendor is None:
            raise Skip("the scan has stopped")

        def answer(question: dict[str, str]) -> object:
            if question["ask"] == "query":
                return [[_text(value) for value in row] for row in database.query(question["sql"])]
            if question["ask"] == "url":
                return database.url()
            return database.schema(question["database"])._asdict()

        minute = _mocked_minute(client.directory)
        with paused.unmocked():
            if self.state is None:
                self.hints["database"] = databases.index(database)
                if not session.is_noting:
                    self.environment = _digest([minute, database.overrides()])
            target = client.target() or ("postgres" if vendor == "sqlite" else vendor)
            message = {"type": "state", "database": vendor, **database.additions(target, self)}
            self.state = client.send({**message, "addresses": _addresses(database)}, answer)
        self.hints["target"] = target

    def read_result(self, database: Database) -> None:
        """Has the command read the rows that the request has left, which no fix may forbid.

        It does so again only after a new write, so a loop of commits does not repeat it.
        """
        writes = {sql for sql in self.statements if sql.lstrip()[:6].upper() in _ROW_WRITERS}
        if session.is_noting or self.state is None or writes <= self._writes_read:
            return
        self._writes_read = writes
        before, was_recording, self.is_recording = self.state, self.is_recording, False
        try:
            # The request can be raced even if it has left a failed transaction.
            with contextlib.suppress(ScanError, Skip):
                self.read_state(database)
        finally:
            self.state, self.is_recording = before, was_recording

    def skip(self, reason: str, remedy: str | None = None) -> None:
        """Keeps the request out of the races. The first reason is reported."""
        if self.reason is None:
            self.reason, self.remedy = reason, remedy

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Like `guard.guard`, but `Skip` and a refusal by the command only skip the request."""
        with guard:
            try:
                yield
            except Skip as error:
                self.skip(str(error), error.remedy)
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
            "contents": self.contents.message(),
            "state": self.state,
            "socket": self.fork and os.fspath(self.fork.socket),
            "functions": sorted(self.functions),
            "skip": self.reason,
            "remedy": self.remedy,
        }

    def _is_called_by_test(self, frame: FrameType | None) -> bool:
        """Returns whether the stack has a mock's side effect, or a function local to the test."""
        test = self._test
        while test and frame is not None and frame is not self._frame:
            code, frame = frame.f_code, frame.f_back
            if code.co_filename == test.file:
                caller = frame and frame.f_globals.get("__name__")
                if caller in ("unittest.mock", "mock.mock") or test.contains(code):
                    return True
        return False

    def stack(self) -> Iterator[str]:
        """Yields the places of the application's functions that are running within the request."""
        return locks.running_functions(sys._getframe(1), self._frame)


def may_write(sql: str) -> bool:
    """Judges by the first word, so it misses a query that calls a function which writes."""
    return not sql.lstrip("( \t\r\n")[:9].upper().startswith(_READING)


def observe_locks(backend: Any) -> None:
    """Makes a successful ``add`` to a class of caches count as a lock, until its ``delete``.

    An entry that the request goes on to increment is a counter, such as that of a rate limit.
    """
    if not session.is_noting:
        return
    add = backend.add

    @functools.wraps(add)
    def add_and_note(cache: Any, key: Any, *arguments: Any, **keywords: Any) -> Any:
        result = add(cache, key, *arguments, **keywords)
        with guard:
            # Django itself uses the method to store sessions, and in `get_or_set`.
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
        # A thread that the request has started does not have its context.
        request = next((each for each in list(session.running) if each.is_recording), None)
    if request is not None:
        request.statements.append(sql)
        if may_write(sql):
            request.locks.note_write(request.stack())
        elif is_held := locks.taken_by(sql, transaction):
            request.locks.take(sql, is_held, request.stack())
        if request.is_wanted and request._is_called_by_test(sys._getframe(1)):
            request.skip(
                "a function of the test runs SQL during the request",
                "also send it in a test without that mock or callback",
            )
    return request


def fetch(
    connection: Any, vendor: str | None, sql: str, *parameters: object, is_idle: bool
) -> list[Sequence[object]]:
    """Implements `Database.query` on a DB-API connection, which is rolled back if `is_idle`."""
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


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def clock() -> float | None:
    """Returns the time of the test, or None if that is a mock, which may count its calls."""
    module = getattr(time.time, "__module__", None)
    if module == "freezegun.api" and (clocks := sys.modules[module].freeze_factories):
        # With `auto_tick_seconds`, each reading advances the clock, so this reads a copy.
        now = copy(clocks[-1])()
        return float(timegm(now.timetuple()) + now.microsecond / 1e6)
    # time-machine changes the built-in function.
    return time.time() if module == "time" else None


def _mocked_minute(directory: Path) -> int | None:
    """Returns the minute to which the test has moved the clock, if it has."""
    if (now := clock()) is None:
        return None
    with paused.unmocked():
        # The time of a file is one that no library mocks.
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
