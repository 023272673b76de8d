"""Records and replays the SQL of SQLAlchemy, and so of Flask-SQLAlchemy and SQLModel.

Nothing shows in advance which engine or connection a request will use. So the initial rows are read
just before the request's first statement, on the connection of that statement. That also works for
asynchronous drivers, whose calls SQLAlchemy makes synchronous at that point. If a request sends no
statement and only leaves changes in a session, the rows are read when it ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import Future
from importlib import import_module
from typing import Any, TypeVar

from rowlock import _sqlalchemy
from rowlock._scan import cachelib, calls, locks, recorder, sources
from rowlock._scan.calls import Call
from rowlock._scan.guard import guard
from rowlock._scan.recorder import (
    Database,
    Request,
    Response,
    Schema,
    Skip,
    databases,
    fetch,
    record,
)
from rowlock._scan.support import USE_OTHER_DATABASE

_Result = TypeVar("_Result")
# A session, its unflushed changes now, and those that it had when the request began.
_ChangedSession = tuple[Any, dict[Any, object], dict[Any, object]]

_VENDORS = {"postgresql": "postgres", "mysql": "mysql", "mariadb": "mysql", "sqlite": "sqlite"}

_MIXED_CHANGES = (
    "the application saves its changes together with changes that the test has not flushed",
    "have the test flush the session before it runs the application's code",
)

_UNFLUSHED_ASYNC = (
    "the function leaves its changes unflushed in an asynchronous session",
    "add a test of a caller that flushes or commits them",
)

_UNSHARED_CACHE = (
    "The racing requests did not share the caches of cachelib, so a lock in such a cache had no "
    "effect. To share them, install a synchronous database driver, such as psycopg or PyMySQL."
)

_SESSION_CLASSES = (
    ("sqlalchemy.engine.base", "Connection"),
    ("sqlalchemy.ext.asyncio.engine", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio.session", "AsyncSession"),
    ("sqlalchemy.orm.session", "Session"),
)

# In a fork that replays a request: the sessions and connections that the test has created, and may
# have passed to the application. `finish` ends their transactions.
_lent: list[Any] = []
# In a fork that replays a request: all instances of `scoped_session`.
_registries: list[Any] = []
# In a fork that replays a request: the model objects that `_detach_objects` has expunged from each
# asynchronous session.
_detached: dict[Any, list[Any]] = {}


def install() -> None:
    sqlalchemy = import_module("sqlalchemy")
    engine, session = sqlalchemy.engine.Engine, import_module("sqlalchemy.orm").Session
    # These generate the schema for the races. They are imported now, because an import during a
    # test would run with the test's mocks.
    import_module("rowlock._scan.translation")
    import_module("sqlalchemy.dialects.mysql")
    import_module("sqlalchemy.dialects.postgresql")
    sqlalchemy.event.listen(engine, "before_cursor_execute", _adapter.before_statement)
    sqlalchemy.event.listen(engine, "commit", _adapter.before_commit)
    # If a test wraps everything in an outer transaction, a commit only releases a savepoint.
    sqlalchemy.event.listen(engine, "release_savepoint", _adapter.before_commit)
    sqlalchemy.event.listen(session, "before_flush", _adapter.before_flush)
    sqlalchemy.event.listen(session, "after_flush_postexec", _adapter.after_flush)
    state = import_module("sqlalchemy.orm.state").InstanceState
    for owner, name in [(state, "_modified_event"), (session, "add"), (session, "delete")]:
        setattr(owner, name, _noting_write(getattr(owner, name)))
    databases.append(_adapter)


def _noting_write(change: Any) -> Any:
    """Wraps a method that modifies a session or a model object, so that it counts as a write.

    The module `locks` needs to know which functions write. The SQL of a change is sent only at the
    next flush, and by then the function that has made the change has often returned.
    """

    @functools.wraps(change)
    def note_and_change(owner: Any, *arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        # `owner` is a session, or the `InstanceState` of an object. In the latter, `session_id` is
        # None if the object is in no session, and its changes are then not writes.
        if recorder.session.running and getattr(owner, "session_id", True):
            with guard:
                for request in list(recorder.session.running):
                    request.locks.note_write(request.stack())
        return change(owner, *arguments, **keywords)

    return note_and_change


class _Adapter(Database):
    def __init__(self) -> None:
        self._request: Request | None = None
        # Identifies the database of the request's first statement, to notice the use of a second.
        self._address: object = None
        # The engine, its pool's connection and the statement's cursor, while the rows are read.
        self._engine: Any = None
        self._proxy: Any = None
        self._cursor: Any = None
        # The changes that the test had not flushed when the request began, by `Session.hash_key`.
        self._unflushed: dict[int, dict[Any, object]] = {}
        self._is_flushing_for_test = False
        # The `InstanceState` of each saved model object among the arguments of the function call
        # that was recorded last.
        self._arguments: list[Any] = []
        # In a fork that replays the call: the model objects that belong to `_arguments`.
        self._passed: list[object] = []
        # Whether the call's arguments include a saved model object or a session. A real caller
        # would then commit afterward, so the replay does too.
        self._commits_call = False
        # The transactions of the sessions in which the call has written.
        self._written_in: weakref.WeakSet[Any] = weakref.WeakSet()
        self._caches = cachelib.Snapshot()

    def defers(self, request: Request) -> bool:
        self._caches = cachelib.Snapshot()
        self._request, self._address, self._is_flushing_for_test = request, None, False
        self._unflushed = {
            session.hash_key: changes for session in _sessions() if (changes := _changes(session))
        }
        return True

    def lends_objects(self) -> bool:
        return any(session.identity_map or session._new for session in _sessions())

    def watch(self, call: Call) -> None:
        self.defers(call)
        objects = list(call.objects())
        kinds = set(map(type, objects))
        has_session = any(sources.inherits(k, *each) for k in kinds for each in _SESSION_CLASSES)
        mapped = {kind for kind in kinds if "_sa_class_manager" in vars(kind)}
        states = (vars(each).get("_sa_instance_state") for each in objects if type(each) in mapped)
        self._arguments = [each for each in dict.fromkeys(states) if each and each.persistent]
        self._commits_call = has_session or bool(self._arguments)
        self._written_in.clear()
        call.is_internal |= has_session
        call.hints["loads_arguments"] = bool(self._arguments)

    def record_deferred_writes(self, call: Call) -> None:
        if call.is_job and not self._commits_call:
            return
        sent = len(call.statements)
        if not any(map(_async_proxy, _sessions())):
            self.record_unflushed(call)
        elif not any(map(recorder.may_write, call.statements)):
            if changed := list(self._changed_sessions()):
                # The rows of an asynchronous session can be read only while it sends a statement.
                call.skip(*_UNFLUSHED_ASYNC)
                self._record_changes(call, changed)
        # The rest matters only for a race, and may search the heap.
        if self._commits_call or not call.fork:
            return
        is_open = any(each.is_active for each in self._written_in)
        if len(call.statements) > sent or (is_open and not _has_replaced_commit()):
            # The function has left uncommitted writes in a session that was not among its
            # arguments, such as `db.session`. So it relies on its caller to commit.
            call.hints["leaves_commit"] = call.is_internal = True

    def _changed_sessions(self) -> Iterator[_ChangedSession]:
        """Yields the sessions with unflushed changes other than those from before the request."""
        for session in _sessions():
            now, earlier = _changes(session), self._unflushed.get(session.hash_key, {})
            if now and now != earlier:
                yield session, now, earlier

    def replay_call(self, call: Call) -> Response:
        def load() -> None:
            call.load_arguments(lambda: all(map(_refresh, self._passed)))

        def commit() -> None:
            if leaves_commit := call.hints.get("leaves_commit", False):
                # Commit only the sessions that a caller could reach, such as those of a
                # `scoped_session`. A session that the function has created is not among them.
                for registry in _registries:
                    # The registry of another application may have no current scope.
                    with contextlib.suppress(RuntimeError):
                        _lent.extend([registry()] if registry.registry.has() else [])
            finish(commits=self._commits_call or leaves_commit)

        def run() -> object:
            try:
                load()
                value = call.invoke()
                commit()
                return value
            finally:
                _end_transactions()

        async def run_async() -> object:
            try:
                await run_sync(load)
                value = await call.invoke()
                await run_sync(commit)
                return value
            finally:
                await run_sync(_end_transactions)

        return call.answer((lambda: run_on_new_loop(run_async())) if call.is_async else run)

    def before_statement(
        self, connection: Any, cursor: Any, sql: str, _: object, context: Any, __: object
    ) -> None:
        with guard:
            query = getattr(getattr(context, "compiled", None), "statement", None)
            is_locking = getattr(query, "_for_update_arg", None) is not None
            if is_locking and connection.dialect.name == "sqlite":
                # SQLAlchemy omits this clause on SQLite, but will send it to the server in a race.
                sql += " FOR UPDATE"
            if recorder.session.test and not recorder.session.running:
                calls.note_other_statement(sql, sys._getframe(), lambda: _transaction(connection))
        request = self._request
        if not (request and request.is_recording) or self._is_flushing_for_test:
            return
        with request.guard():
            recorded = record(sql, lambda: _transaction(connection))
            if recorded is not request or not request.is_wanted:
                return
            self._check_database(connection.engine)
            if isinstance(request, Call) and recorder.may_write(sql):
                self._written_in.update(filter(None, [_owner(connection)]))
            if request.needs_state(sql):
                self._read_state(request, connection.engine, connection.connection, cursor)

    def before_commit(self, connection: Any, *_: object) -> None:
        """Reads the rows that the request is about to commit, while it still has a connection."""
        request = self._request
        if not (request and request.is_recording and request.is_wanted):
            return
        with request.guard():
            if connection.invalidated or _address(connection.engine) != self._address:
                return
            self._engine, self._proxy = connection.engine, connection.connection
            try:
                request.read_result(self)
            finally:
                self._engine = self._proxy = None

    def record_unflushed(self, request: Request) -> None:
        self._record_changes(request, self._changed_sessions())

    def _record_changes(self, request: Request, changed: Iterable[_ChangedSession]) -> None:
        if request is not self._request:
            return
        for session, now, earlier in changed:
            for state, change in now.items():
                if change == earlier.get(state) or not (writes := _outline(session, state)):
                    continue
                request.statements += writes
                if earlier:
                    request.skip(*_MIXED_CHANGES)
                bind = session.get_bind(state.mapper)
                self._check_database(bind.engine)
                if request.needs_state(writes[0]):
                    with _borrow(session, bind) as proxy:
                        self._read_state(request, bind.engine, proxy)

    def _check_database(self, engine: Any) -> None:
        previous, self._address = self._address, _address(engine)
        if previous not in (None, self._address):
            raise Skip(
                "the application uses more than one database",
                "point all its engines at the same test database",
            )

    def _read_state(self, request: Request, engine: Any, proxy: Any, cursor: Any = None) -> None:
        dialect = engine.dialect
        if dialect.name not in _VENDORS:
            raise Skip(f"a scan does not support its database, {dialect.name}", USE_OTHER_DATABASE)
        self._engine, self._proxy, self._cursor = engine, proxy, cursor
        try:
            request.read_state(self)
        finally:
            self._engine = self._proxy = self._cursor = None
        if dialect.name == "sqlite":
            request.hints["is_sqlite"] = True
            if problem := _load_driver(request.hints["target"], dialect.is_async):
                raise Skip(problem, "install one of them with pip")

    def before_flush(self, session: Any, *_: object) -> None:
        """Handles a flush of changes that the test made in a session before the request began.

        If the flush has only those changes and precedes the request's first statement, its
        statements are not recorded, and their rows become part of the initial state. Otherwise the
        test's writes cannot be separated from the request's, so the request is skipped.
        """
        with guard:
            request, changes = self._request, self._unflushed.pop(session.hash_key, None)
            if changes and request and request.is_recording:
                with request.guard():
                    if self._address is not None or changes != _changes(session):
                        raise Skip(*_MIXED_CHANGES)
                    self._is_flushing_for_test = True

    def after_flush(self, *_: object) -> None:
        self._is_flushing_for_test = False

    def vendor(self) -> str | None:
        return None if self._engine is None else _VENDORS[self._engine.dialect.name]

    def query(self, sql: str) -> Iterable[Sequence[object]]:
        is_idle = self.vendor() != "sqlite" and not self._is_in_transaction()
        return fetch(_dbapi(self._proxy), self.vendor(), sql, is_idle=is_idle)

    def _is_in_transaction(self) -> bool:
        driver = _driver(self._proxy)
        if self.vendor() == "mysql":
            # Not every driver reports whether a transaction is open. The server rejects this
            # statement within a transaction, and it is harmless outside of one.
            try:
                with contextlib.closing(_dbapi(self._proxy).cursor()) as cursor:
                    cursor.execute("SET TRANSACTION READ WRITE")
            except Exception:
                return True
            return False
        if hasattr(driver, "is_in_transaction"):
            return bool(driver.is_in_transaction())
        if hasattr(driver, "info"):
            # A named cursor of psycopg2 counts as an open transaction. Otherwise `fetch` would roll
            # back, and so invalidate the cursor that the application is about to use.
            is_named = getattr(self._cursor, "name", None) and not driver.autocommit
            return bool(driver.info.transaction_status or is_named)
        return bool(driver._in_transaction)

    def servers(self) -> Iterable[tuple[str | None, object, object]]:
        url = self._engine.url
        yield self.vendor(), url.query.get("host", url.host), url.query.get("port", url.port)
        # Also ask the driver, since `connect_args` or a `creator` may override the URL.
        driver = _driver(self._proxy)
        peer = driver.info if self.vendor() == "postgres" and hasattr(driver, "info") else driver
        if isinstance(port := getattr(peer, "port", None), int):
            yield self.vendor(), getattr(peer, "host", None), port

    def url(self) -> str:
        url = self._engine.url
        # The other parameters are specific to a driver, and `pg_dump` may reject them.
        query = {key: url.query[key] for key in ("host", "port", "sslmode") if key in url.query}
        if "host" in query:
            # A URL with a user needs a host. The `host` parameter takes precedence over this one.
            url = url.set(host="localhost")
        return str(url.set("postgresql", query=query).render_as_string(hide_password=False))

    def schema(self, target: str) -> Schema:
        from rowlock._scan import translation

        return translation.schema(self._models(), target, is_translated=self.vendor() == "sqlite")

    def _models(self) -> Any:
        """Returns a new ``MetaData`` with a copy of the model of each table in the test's database.

        The copy has none of the application's event listeners.
        """
        mappers = import_module("sqlalchemy.orm.mapper")
        mapped = {
            mapper.local_table for each in mappers._all_registries() for mapper in each.mappers
        }
        candidates: dict[str, list[Any]] = {}
        for metadata in _sqlalchemy.instances("sqlalchemy", "MetaData"):
            for name, table in getattr(metadata, "tables", {}).items():
                candidates.setdefault(name, []).append(table)
        if self.vendor() == "sqlite":
            sql = "SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c"
            sql += " WHERE m.type = 'table'"
        else:
            sql = "SELECT table_name::text, column_name::text FROM information_schema.columns"
            sql += " WHERE table_schema = current_schema()"
        columns: dict[object, set[object]] = {}
        for name, column in self.query(sql):
            columns.setdefault(name, set()).add(column)

        def fit(table: Any) -> tuple[bool, ...]:
            # Several `Table` objects may have the same name, for example from migrations, from
            # reflection or from other tests. This ranks them by how well they match the database.
            targets = (key.target_fullname.split(".")[-2:] for key in table.foreign_keys)
            return (
                {each.name for each in table.columns} == columns[table.name],
                all(target[-1] in columns.get(target[0], ()) for target in targets),
                len(candidates[table.name]) > 1 and self._has_created(table),
                table in mapped,
            )

        copy = import_module("sqlalchemy").MetaData()
        for name in sorted(candidates.keys() & columns.keys()):
            table = max(candidates[name], key=fit)
            copy.naming_convention = table.metadata.naming_convention
            table.to_metadata(copy)
        if not copy.tables:
            raise Skip("no SQLAlchemy model describes any of those tables")
        return copy

    def _has_created(self, table: Any) -> bool:
        """Returns whether the test's SQLite database has a table with exactly this definition."""
        if self.vendor() != "sqlite":
            return False
        try:
            create = import_module("sqlalchemy.schema").CreateTable(table)
            words = str(create.compile(dialect=self._engine.dialect)).split()
        except Exception:
            return False
        rows = self.query("SELECT sql FROM sqlite_master WHERE type = 'table'")
        return any(str(sql).split() == words for (sql,) in rows)

    def caches(self) -> object:
        return self._caches.identity()

    def additions(self, target: str, request: Request) -> dict[str, str]:
        if not cachelib.is_used():
            return {}
        if _load_driver(target, is_async=False):
            recorder.session.notes.add(_UNSHARED_CACHE)
            return {}
        return self._caches.additions(target, request)

    def prepare(self, target: str, request: Request) -> Callable[[], None]:
        self._request, self._unflushed = None, {}
        # Hold strong references, since an `InstanceState` refers to its object only weakly. When
        # the sessions are expired below, an object that only a relationship refers to would be
        # freed.
        self._passed = [state.object for state in self._arguments]
        with contextlib.suppress(Exception):
            import_module("sqlalchemy.orm").configure_mappers()
        if request.hints.get("is_sqlite"):
            from rowlock._scan import translation

            translation.use_plain_enums()
            _forget_sqlite_listeners()
        connections = _sqlalchemy.instances("sqlalchemy.engine", "Connection")
        connections = [each for each in connections if getattr(each, "_dbapi_connection", None)]
        _free_sessions(connections)
        redirect = _sqlalchemy.prepare(target, preloads=True)
        cachelib.share(target, request, _sqlalchemy.connect_directly)

        def start() -> None:
            redirect()
            for connection in connections:
                _sqlalchemy.keep(vars(connection).copy())
                # With these attributes cleared, the `Connection` gets a new DB-API connection from
                # its engine when it is next used.
                connection._dbapi_connection = connection._trans_context_manager = None
                connection._transaction = connection._nested_transaction = None
                connection.dialect = connection.engine.dialect
                _lent.append(connection)

        return start


_adapter = _Adapter()


def record_unflushed(request: Request) -> None:
    """Adds to a request's statements the writes that it has left unflushed in a session.

    Production may commit them after the request. The statements are derived from the session, and
    are not sent. A flush would give the real ones, but the test could notice the keys that it
    generates, its events and its errors. Call this within `Request.guard`.
    """
    _adapter.record_unflushed(request)


def reload(objects: Iterable[object]) -> bool:
    """Reloads those of `objects` that were detached from the test's asynchronous sessions.

    Objects of synchronous sessions need no reload, since they have been expired and so reload
    themselves. Returns whether all rows still exist.
    """
    wanted = set(map(id, objects))
    for session, detached in _detached.items():
        for each in (each for each in detached if id(each) in wanted):
            if not _refresh(each):
                return False
            # Detach the object again, since the application may add it to a session of its own.
            session.expunge_all()
    return True


def _refresh(instance: Any) -> bool:
    """Reloads a model object in the session that it had in the test.

    Returns false if its row has been deleted.
    """
    state = import_module("sqlalchemy").inspect(instance)
    for session, detached in _detached.items():
        if any(each is instance for each in detached):
            session.add(instance)
    try:
        state.session.refresh(instance, state.mapper.column_attrs.keys())
    except import_module("sqlalchemy.exc").InvalidRequestError:
        return False
    return True


def _owner(connection: Any) -> Any:
    """Returns the transaction of the session that is using a connection, if one is."""
    owners = (each.get_transaction() for each in _sessions())
    return next((t for t in owners if t and connection in t._connections), None)


def _has_replaced_commit() -> bool:
    """Returns whether the test has replaced ``commit`` on a session or a ``scoped_session``.

    Tests do so, as with ``session.commit = session.flush``, to keep their transaction open.
    """
    registries = _sqlalchemy.instances("sqlalchemy.orm", "scoped_session")
    sessions = [*_sessions(), *filter(None, map(_async_proxy, _sessions())), *registries]
    return any("commit" in vars(each) for each in sessions)


def _transaction(connection: Any) -> locks.IsHeld:
    """Returns a function that reports, when called later, if the current transaction is open."""
    # Prefer the session's transaction, since the connection's may be an outer one that stays open
    # for the whole test.
    owner = _owner(connection)
    transaction = owner or connection.get_transaction()
    # A strong reference to a session's transaction would keep the session alive. A connection's
    # transaction does not support weak references.
    current = weakref.ref(owner) if owner else lambda: transaction
    return lambda: bool(getattr(current(), "is_active", False))


def _async_proxy(session: Any) -> Any:
    """Returns the ``AsyncSession`` around a session, if it has one."""
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    return extension and extension.async_session(session)


def finish(commits: bool) -> None:
    """Closes the sessions and connections of the test that a replayed request has used.

    If `commits` is set, they are committed first. In production, the code that provides the session
    would do this, such as a FastAPI dependency, but the test has replaced that code.
    """
    with contextlib.ExitStack() as stack:
        for each in list(_lent):
            if each.in_transaction() or _changed_detached(each):
                stack.callback(each.close)
                if commits:
                    # In SQLAlchemy 1.4, a connection has no such method.
                    (each if hasattr(each, "commit") else each.get_transaction()).commit()


def _end_transactions() -> None:
    """Rolls back what a replayed function has not committed, which releases its locks."""
    finish(commits=False)
    for session in _sessions():
        if session.in_transaction():
            session.close()


def run_on_new_loop(coroutine: Coroutine[Any, Any, _Result]) -> _Result:
    """Runs a coroutine on a new event loop, and returns its result.

    It uses a new thread, because the current one may have been forked in the middle of a task of
    the test's event loop.
    """
    result: Future[_Result] = Future()

    def run() -> None:
        try:
            result.set_result(asyncio.run(coroutine))
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=contextvars.copy_context().run, args=[run]).start()
    return result.result()


async def run_sync(function: Callable[[], object]) -> object:
    """Calls a function that may use synchronous and asynchronous drivers."""
    if "sqlalchemy.ext.asyncio" in sys.modules and "greenlet" in sys.modules:
        return await import_module("sqlalchemy.util").greenlet_spawn(function)
    return function()


@functools.cache
def _load_driver(target: str, is_async: bool) -> str | None:
    """Imports a driver for the database `target`, so that not every replay has to import it.

    Returns None, or the reason for skipping the request if no driver is installed.
    """
    try:
        _sqlalchemy.load_driver(target, is_async)
    except ImportError as error:
        return f"its test uses SQLite, and to race on {target}, {error}"
    return None


def _dbapi(proxy: Any) -> Any:
    """Returns the DB-API connection inside a pooled connection.

    SQLAlchemy 1.4.24 renamed the attribute from ``connection`` to ``dbapi_connection``.
    """
    return getattr(proxy, "dbapi_connection", None) or proxy.connection


def _driver(proxy: Any) -> Any:
    """Returns the driver's own connection inside a pooled connection.

    For an asynchronous driver such as asyncpg, that is not the DB-API connection, which is only an
    adapter of SQLAlchemy.
    """
    if connection := getattr(proxy, "driver_connection", None):
        return connection
    return getattr(_dbapi(proxy), "_connection", None) or _dbapi(proxy)


def _address(engine: Any) -> object:
    url = engine.url
    is_in_memory = url.database in (None, "", ":memory:")
    return id(engine.pool) if is_in_memory else (url.host, url.port, url.database)


def _sessions() -> list[Any]:
    return list(import_module("sqlalchemy.orm.session")._sessions.values())


def _changes(session: Any) -> dict[Any, object]:
    """Returns the objects that a flush of the session would write, for comparison at a later time.

    It maps the ``InstanceState`` of each object to whether it is being deleted, and to the
    identities of its attribute values.
    """
    states = {*session._new, *session._deleted, *session.identity_map._modified}
    return {
        state: (state in session._deleted, {key: id(each) for key, each in state.dict.items()})
        for state in states
    }


def _outline(session: Any, state: Any) -> list[str]:
    """Returns abbreviated SQL for the statements that would flush one object.

    An example is ``UPDATE account SET balance``. ``rowlock`` needs only the verb, the table and the
    columns of a recorded statement. It selects the races by them, and expects the same verbs when
    the request is replayed.
    """
    mapper = state.mapper
    quote = session.get_bind(mapper).dialect.identifier_preparer.quote
    if state.pending or state in session._deleted:
        verb = "INSERT INTO" if state.pending else "DELETE FROM"
        return [f"{verb} {quote(table.name)}" for table in mapper.tables]
    writes = []
    for key in state.committed_state:
        if key not in mapper.attrs or not (history := state.attrs[key].history).has_changes():
            continue
        attribute = mapper.attrs[key]
        columns = list(getattr(attribute, "columns", ()))
        # A relationship writes its foreign keys, which may be in another table.
        columns += [column for _, column in getattr(attribute, "synchronize_pairs", ())]
        for column in (each for each in columns if getattr(each, "table", None) is not None):
            for verb in sorted(_verbs(attribute, history)):
                clause = f" SET {quote(column.name)}" if verb == "UPDATE" else ""
                writes.append(f"{verb} {quote(column.table.name)}{clause}")
    return writes


def _verbs(attribute: Any, history: Any) -> set[str]:
    """Returns the SQL verbs with which a flush writes the change of a column or a relationship."""
    if not hasattr(attribute, "direction") or attribute.direction.name == "MANYTOONE":
        return {"UPDATE"}
    has_links = attribute.secondary is not None
    added = (each._sa_instance_state for each in history.added if each is not None)
    verbs = {"UPDATE" if each.has_identity and not has_links else "INSERT INTO" for each in added}
    if any(each is not None for each in history.deleted):
        verbs.add("DELETE FROM" if has_links or attribute.cascade.delete_orphan else "UPDATE")
    return verbs


@contextlib.contextmanager
def _borrow(session: Any, bind: Any) -> Iterator[Any]:
    """Yields a pooled connection that sees the same rows as a session.

    That is the session's own connection if it has one. The session itself is not changed.
    """
    pool = bind.engine.pool
    if held := getattr(session.get_transaction(), "_connections", {}).get(bind):
        bind = held[0]
    with contextlib.ExitStack() as stack:
        if bind is not bind.engine:
            proxy = bind.connection
        elif isinstance(pool, import_module("sqlalchemy.pool").StaticPool):
            # Returning the only connection to its pool would roll back its other users.
            proxy = pool.connection
        elif _sqlalchemy.has_own_creator(pool) or _address(bind.engine) == id(pool):
            # A new pool could close the test's connection, or would open another database.
            raise Skip(
                "the application leaves its changes in a session without sending any SQL, so the "
                "scan has no connection on which to read the rows of the test",
                "commit the session within the request or call, as production does, for example "
                "in the test's dependency override",
            )
        else:
            # The test's pool may be exhausted, or belong to another event loop.
            pool = pool.recreate()
            stack.callback(pool.dispose)
            proxy = stack.enter_context(contextlib.closing(pool.connect()))
        loop = getattr(_driver(proxy), "_loop", None)
        if loop not in (None, asyncio.events._get_running_loop()):
            raise Skip(
                "the session and the application use different event loops",
                "run the test and the application on one loop, as httpx's AsyncClient does",
            )
        yield proxy


def _forget_sqlite_listeners() -> None:
    """Removes the event listeners that tests on SQLite commonly install.

    They send ``PRAGMA foreign_keys`` on connecting, or an explicit ``BEGIN``. The races run on a
    server, which rejects the former and does not need the latter.
    """
    import_module("sqlalchemy.pool").Pool.dispatch.connect.clear()
    for engine in _sqlalchemy.instances("sqlalchemy.engine", "Engine"):
        if "pool" in vars(engine) and engine.dialect.name == "sqlite":
            engine.dispatch.begin.for_modify(engine.dispatch).clear()


def _free_sessions(connections: list[Any]) -> None:
    """Resets all sessions in a fork, so that each starts a new transaction when it is next used.

    The sessions are still in the test's transactions, on connections that the fork shares with the
    test process. So this must not send anything, not even a rollback. A session that is bound to
    one of the test's `connections` will connect through that connection's engine instead.
    """
    orm = import_module("sqlalchemy.orm")
    _registries[:] = _sqlalchemy.instances("sqlalchemy.orm", "scoped_session")
    for registry in _registries:
        _restore_methods(registry)
    for session in _sessions():
        _sqlalchemy.keep(vars(session).copy())
        session._transaction = session._nested_transaction = session._trans_context_manager = None
        session.autobegin = True
        session._expunge_states(list(session._new))
        session._deleted.clear()
        _restore_methods(session)
        # In production, a request starts with an empty session and so reads current rows. The
        # objects that the test has loaded are therefore expired, or detached if they cannot be.
        if proxy := _async_proxy(session):
            _restore_methods(proxy)
            _detach_objects(session)
        else:
            session.expire_all()
        _lent.append(session)
    connect = orm.SessionTransaction._connection_for_bind

    def connect_to_engine(transaction: Any, bind: Any, *arguments: Any, **keywords: Any) -> Any:
        if bind in connections:
            bind = bind.engine
            if transaction.session not in _lent:
                _lent.append(transaction.session)
        return connect(transaction, bind, *arguments, **keywords)

    orm.SessionTransaction._connection_for_bind = connect_to_engine


def _restore_methods(session: Any) -> None:
    """Undoes ``session.commit = session.flush``, with which tests keep their transaction open."""
    for name in ("commit", "rollback", "close", "remove"):
        vars(session).pop(name, None)


def _detach_objects(session: Any) -> None:
    """Expunges all objects from an asynchronous session, and keeps their loaded values.

    They cannot be expired instead, because asynchronous code cannot lazily load an expired object,
    such as a user that the test supplies. If the application changes one of them, it is attached
    again before the next commit.
    """
    sqlalchemy = import_module("sqlalchemy")
    objects = _detached[session] = list(session.identity_map.values())
    for each in objects:
        state = sqlalchemy.inspect(each)
        state._commit_all(state.dict, session.identity_map)
    session.expunge_all()
    sqlalchemy.event.listen(session, "before_commit", _attach_changed)


def _attach_changed(session: Any) -> None:
    for state in _changed_detached(session):
        if state.key in session.identity_map:
            session.merge(state.object)
            # Otherwise the next commit would write these values again.
            state._commit_all(state.dict)
        else:
            session.add(state.object)


def _changed_detached(session: Any) -> list[Any]:
    states = map(import_module("sqlalchemy").inspect, _detached.get(session, ()))
    return [state for state in states if state.detached and state.modified]
