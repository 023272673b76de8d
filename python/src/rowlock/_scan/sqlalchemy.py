"""The adapter for SQLAlchemy, and so for Flask-SQLAlchemy and SQLModel.

Nothing shows in advance which engine or connection a request will use. So the rows are read just
before its first statement, on the connection of that statement. That also works for asynchronous
drivers, whose calls SQLAlchemy makes synchronous at that point. If a request has only left changes
in a session, the rows are read at its end.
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

_VENDORS = {"postgresql": "postgres", "mysql": "mysql", "mariadb": "mysql", "sqlite": "sqlite"}

_MIXED_CHANGES = (
    "it saves changes that the test has not flushed, along with its own",
    "flush the session before the request",
)

_UNFLUSHED_ASYNC = (
    "it leaves its changes unflushed in an asynchronous session",
    "add a test of a caller that flushes or commits them",
)

_UNSHARED_CACHE = (
    "The requests did not share the caches of cachelib, so a lock in one had no effect. To share "
    "them, install a synchronous driver, such as psycopg or PyMySQL."
)

_SESSION_CLASSES = (
    ("sqlalchemy.engine.base", "Connection"),
    ("sqlalchemy.ext.asyncio.engine", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio.session", "AsyncSession"),
    ("sqlalchemy.orm.session", "Session"),
)

# In a fork, the sessions and connections that the test has lent to the application.
_lent: list[Any] = []
# In a fork, the instances of ``scoped_session``.
_registries: list[Any] = []
# In a fork, the objects that have been taken out of each asynchronous session.
_detached: dict[Any, list[Any]] = {}


def install() -> None:
    sqlalchemy = import_module("sqlalchemy")
    engine, session = sqlalchemy.engine.Engine, import_module("sqlalchemy.orm").Session
    # The schema of the races is generated with these, during a test.
    import_module("rowlock._scan.translation")
    import_module("sqlalchemy.dialects.mysql")
    import_module("sqlalchemy.dialects.postgresql")
    sqlalchemy.event.listen(engine, "before_cursor_execute", _adapter.before_statement)
    sqlalchemy.event.listen(engine, "commit", _adapter.before_commit)
    # That is what a commit becomes in a test that has a transaction around it.
    sqlalchemy.event.listen(engine, "release_savepoint", _adapter.before_commit)
    sqlalchemy.event.listen(session, "before_flush", _adapter.before_flush)
    sqlalchemy.event.listen(session, "after_flush_postexec", _adapter.after_flush)
    if recorder.session.is_noting:
        state = import_module("sqlalchemy.orm.state").InstanceState
        for owner, name in [(state, "_modified_event"), (session, "add"), (session, "delete")]:
            setattr(owner, name, _noting_write(getattr(owner, name)))
    databases.append(_adapter)


def _noting_write(change: Any) -> Any:
    """Makes a change to a session or to one of its objects count as a write, for `locks`.

    The function that makes the change has often returned when its caller flushes the session.
    """

    @functools.wraps(change)
    def note_and_change(owner: Any, *arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        # The state of an object that is in no session has no such ID.
        if recorder.session.running and getattr(owner, "session_id", True):
            with guard:
                for request in list(recorder.session.running):
                    request.locks.note_write(request.stack())
        return change(owner, *arguments, **keywords)

    return note_and_change


class _Adapter(Database):
    def __init__(self) -> None:
        self._request: Request | None = None
        # The database of the request's first statement.
        self._address: object = None
        # The engine, its pool's connection and the statement's cursor, while the rows are read.
        self._engine: Any = None
        self._proxy: Any = None
        self._cursor: Any = None
        # The changes that the test has left unflushed, by the key of its session.
        self._unflushed: dict[int, dict[Any, object]] = {}
        self._is_flushing_for_test = False
        # The states of the saved model objects that the latest direct call has got.
        self._arguments: list[Any] = []
        # In a fork, those objects themselves.
        self._passed: list[object] = []
        # Whether the call has got one of those or a session, so that its caller would commit.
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
        elif not any(map(recorder.may_write, call.statements)) and self._has_new_changes():
            # The rows of an asynchronous session can be read only while it sends a statement.
            call.skip(*_UNFLUSHED_ASYNC)
            self.record_unflushed(call)
        if self._commits_call:
            return
        is_open = any(each.is_active for each in self._written_in)
        if len(call.statements) > sent or (is_open and not _has_replaced_commit()):
            # It has left its writes in a session that it has found by itself, such as `db.session`.
            call.hints["leaves_commit"] = call.is_internal = True

    def _has_new_changes(self) -> bool:
        """Returns whether a session has unflushed changes that it lacked when the call began."""
        changes = ((_changes(each), self._unflushed.get(each.hash_key)) for each in _sessions())
        return any(now and now != earlier for now, earlier in changes)

    def replay_call(self, call: Call) -> Response:
        def load() -> None:
            call.load_arguments(lambda: all(map(_refresh, self._passed)))

        def commit() -> None:
            if leaves_commit := call.hints.get("leaves_commit", False):
                # No caller can commit a session that the function has kept to itself.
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
            if getattr(context, "isddl", False):
                # Each test may have tables of its own under the same names.
                recorder.session.known_writes.clear()
            query = getattr(getattr(context, "compiled", None), "statement", None)
            is_locking = getattr(query, "_for_update_arg", None) is not None
            if is_locking and connection.dialect.name == "sqlite":
                # The races will have the clause that this dialect leaves out.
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
        """Reads the rows that the request leaves, while it still has a connection."""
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
        if request is not self._request:
            return
        for session in _sessions():
            earlier = self._unflushed.get(session.hash_key, {})
            for state, change in _changes(session).items():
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
            raise Skip("it uses more than one database", "give its engines the same test database")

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
        """Counts what the test has left in a shared session among the initial rows."""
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
            # Not every driver knows, but the server refuses this statement in a transaction.
            try:
                with contextlib.closing(_dbapi(self._proxy).cursor()) as cursor:
                    cursor.execute("SET TRANSACTION READ WRITE")
            except Exception:
                return True
            return False
        if hasattr(driver, "is_in_transaction"):
            return bool(driver.is_in_transaction())
        if hasattr(driver, "info"):
            # A rollback would invalidate the server-side cursor that psycopg2 has just made.
            is_named = getattr(self._cursor, "name", None) and not driver.autocommit
            return bool(driver.info.transaction_status or is_named)
        return bool(driver._in_transaction)

    def servers(self) -> Iterable[tuple[str | None, object, object]]:
        url = self._engine.url
        yield self.vendor(), url.query.get("host", url.host), url.query.get("port", url.port)
        # `connect_args` or a creator may decide where the driver connects to.
        driver = _driver(self._proxy)
        peer = driver.info if self.vendor() == "postgres" and hasattr(driver, "info") else driver
        if isinstance(port := getattr(peer, "port", None), int):
            yield self.vendor(), getattr(peer, "host", None), port

    def url(self) -> str:
        url = self._engine.url
        # The other parameters are those of a particular driver.
        query = {key: url.query[key] for key in ("host", "port", "sslmode") if key in url.query}
        if "host" in query:
            # A standard URL cannot have a user without a host. The parameter takes precedence.
            url = url.set(host="localhost")
        return str(url.set("postgresql", query=query).render_as_string(hide_password=False))

    def schema(self, target: str) -> Schema:
        from rowlock._scan import translation

        return translation.schema(self._models(), target, is_translated=self.vendor() == "sqlite")

    def _models(self) -> Any:
        """Returns a copy of the tables, which has none of the application's event listeners."""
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
            # Migrations, reflection and the models of other tests have tables of the same name.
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
            raise LookupError("no model describes the tables of the first database that it uses")
        return copy

    def _has_created(self, table: Any) -> bool:
        """Returns whether SQLite has a table with just this definition, such as its constraints."""
        if self.vendor() != "sqlite":
            return False
        try:
            create = import_module("sqlalchemy.schema").CreateTable(table)
            words = str(create.compile(dialect=self._engine.dialect)).split()
        except Exception:
            return False
        rows = self.query("SELECT sql FROM sqlite_master WHERE type = 'table'")
        return any(str(sql).split() == words for (sql,) in rows)

    def overrides(self) -> object:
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
        # Expiring an object would free its related ones, to which their states refer weakly.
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
                # In this state, it takes a new connection from its engine when it is used.
                connection._dbapi_connection = connection._trans_context_manager = None
                connection._transaction = connection._nested_transaction = None
                connection.dialect = connection.engine.dialect
                _lent.append(connection)

        return start


_adapter = _Adapter()


def record_unflushed(request: Request) -> None:
    """Counts what a request has left in a session among its writes, as production may commit it.

    A flush would give the real statements, but the test could notice its keys, events and errors.
    Call it within `Request.guard`.
    """
    _adapter.record_unflushed(request)


def reload(objects: Iterable[object]) -> bool:
    """Reads those objects again that could not be expired. Returns whether all still exist."""
    wanted = set(map(id, objects))
    for session, detached in _detached.items():
        for each in (each for each in detached if id(each) in wanted):
            if not _refresh(each):
                return False
            # The application may add it to a session of its own.
            session.expunge_all()
    return True


def _refresh(instance: Any) -> bool:
    """Reads an object in the session that it had in the test. Returns false if its row is gone."""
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
    """Returns whether the test keeps a session from committing; see `_restore_methods`."""
    registries = _sqlalchemy.instances("sqlalchemy.orm", "scoped_session")
    sessions = [*_sessions(), *filter(None, map(_async_proxy, _sessions())), *registries]
    return any("commit" in vars(each) for each in sessions)


def _transaction(connection: Any) -> locks.IsHeld:
    """Returns a function that tells whether the present transaction is still open."""
    # The connection's transaction may be one that the test keeps open around all its sessions.
    owner = _owner(connection)
    transaction = owner or connection.get_transaction()
    # Only that of a session can be referred to weakly, and it would keep the session alive.
    current = weakref.ref(owner) if owner else lambda: transaction
    return lambda: bool(getattr(current(), "is_active", False))


def _async_proxy(session: Any) -> Any:
    """Returns the ``AsyncSession`` around a session, if it has one."""
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    return extension and extension.async_session(session)


def finish(commits: bool) -> None:
    """Ends the transactions on what the test has lent, as the code that it replaces would."""
    with contextlib.ExitStack() as stack:
        for each in list(_lent):
            if each.in_transaction() or _changed_detached(each):
                stack.callback(each.close)
                if commits:
                    # In SQLAlchemy 1.4, a connection has no such method.
                    (each if hasattr(each, "commit") else each.get_transaction()).commit()


def _end_transactions() -> None:
    """Rolls back what a direct call has not committed, which releases its locks."""
    finish(commits=False)
    for session in _sessions():
        if session.in_transaction():
            session.close()


def run_on_new_loop(coroutine: Coroutine[Any, Any, _Result]) -> _Result:
    """Uses a new thread, because this one is in the middle of a task of the test's event loop."""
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
    """Saves each run from importing it. Returns the reason if that fails."""
    try:
        _sqlalchemy.load_driver(target, is_async)
    except ImportError as error:
        return f"its test uses SQLite, and to race on {target}, {error}"
    return None


def _dbapi(proxy: Any) -> Any:
    """Returns the DB-API connection in a pool's one. Version 1.4.24 has renamed it."""
    return getattr(proxy, "dbapi_connection", None) or proxy.connection


def _driver(proxy: Any) -> Any:
    """Like `_dbapi`, but returns the own connection of an asynchronous driver."""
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
    """Returns the state of each object that a flush would write, and a summary of its values."""
    states = {*session._new, *session._deleted, *session.identity_map._modified}
    return {
        state: (state in session._deleted, {key: id(each) for key, each in state.dict.items()})
        for state in states
    }


def _outline(session: Any, state: Any) -> list[str]:
    """Returns the verbs and names of the statements that would flush an object.

    The command takes no more than that from a statement. It selects the races by them, and expects
    the same verbs when the request runs again.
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
    """Returns how a flush writes the change of a column or a relationship."""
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
    """Yields a pool's connection that sees the rows of a session, which remains as it is."""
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
                "it sends no statement, so the rows of its test cannot be read",
                "have the test's dependency commit its session, as production does",
            )
        else:
            # The test's pool may be exhausted, or belong to another event loop.
            pool = pool.recreate()
            stack.callback(pool.dispose)
            proxy = stack.enter_context(contextlib.closing(pool.connect()))
        loop = getattr(_driver(proxy), "_loop", None)
        if loop not in (None, asyncio.events._get_running_loop()):
            raise Skip(
                "its session belongs to another event loop",
                "run the test and the application on one loop, as httpx's AsyncClient does",
            )
        yield proxy


def _forget_sqlite_listeners() -> None:
    """Removes the usual ``PRAGMA foreign_keys`` and ``BEGIN``, which only SQLite needs."""
    import_module("sqlalchemy.pool").Pool.dispatch.connect.clear()
    for engine in _sqlalchemy.instances("sqlalchemy.engine", "Engine"):
        if "pool" in vars(engine) and engine.dialect.name == "sqlite":
            engine.dispatch.begin.for_modify(engine.dispatch).clear()


def _free_sessions(connections: list[Any]) -> None:
    """Takes the sessions out of the test's transactions, without sending anything."""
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
        # In production a request finds no object in its session, and so reads current rows.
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
    """Asynchronous code cannot read an expired object, such as a user that the test supplies."""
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
