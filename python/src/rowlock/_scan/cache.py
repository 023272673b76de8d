"""Replaces Django's caches in a race by one table, which both requests see.

In production a cache is shared, and ``cache.add`` or ``cache.incr`` may be all that guards against
a race. Each operation is one statement on a connection of its own, so it is atomic and no rollback
undoes it. A race is too short for an entry to expire.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import pickle
import re
import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from datetime import MAXYEAR
from types import FrameType
from typing import Any

from django.conf import settings
from django.core.cache.backends import db, locmem
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils.module_loading import import_string

_TABLE = "rowlock_cache"
_BIGINT = range(-(1 << 63), 1 << 63)

# The store, the key, the pickled value and the time of expiry.
Entry = tuple[str, str, bytes, float | None]

# Runs a query on the test's own connection, and returns its rows.
Query = Callable[[str], Iterable[Sequence[Any]]]

_lock = threading.Lock()
_connections: list[Any] = []


def setup(target: str) -> str:
    key, value = ("varchar", "text") if target == "postgres" else ("varbinary", "longtext")
    columns = f"store {key}(200), entry {key}(200), pickled {value}, counter bigint"
    return f"CREATE TABLE {_TABLE} ({columns}, PRIMARY KEY (store, entry))"


def is_sending() -> bool:
    """Returns whether the current statement comes from Django's database cache.

    A race replaces that cache like any other, so it will not send the statement.
    """
    frame: FrameType | None = sys._getframe()
    backend = vars(db)
    while frame is not None and frame.f_globals is not backend:
        frame = frame.f_back
    return frame is not None


def entries(query: Query) -> list[Entry]:
    """Returns the entries of the caches in this process's memory and in the default database."""
    found = [
        (store, key, pickled, locmem._expire_info[store].get(key))
        for store, own in list(locmem._caches.items())
        for key, pickled in list(own.items())
    ]
    for table in _database_cache_tables():
        found += _entries_in_table(table, query)
    return found


def _database_cache_tables() -> list[str]:
    tables = set()
    for each in settings.CACHES.values():
        # A backend that has not been imported has not stored anything.
        module, _, name = each["BACKEND"].rpartition(".")
        backend = getattr(sys.modules.get(module), name, None)
        if isinstance(backend, type) and issubclass(backend, db.DatabaseCache):
            tables.add(each.get("LOCATION", ""))
    return sorted(tables)


def _entries_in_table(table: str, query: Query) -> list[Entry]:
    connection = connections[DEFAULT_DB_ALIAS]
    if connection.connection is None:
        return []
    try:
        stored = query(f"SELECT cache_key, value, expires FROM {connection.ops.quote_name(table)}")
    except connection.Database.Error:
        # The tests have not created the table, or a router has put it into another database.
        return []
    found = []
    for key, value, expires in stored:
        expiry = None
        if expires.year < MAXYEAR:
            expiry = expires.replace(tzinfo=expires.tzinfo or connection.timezone).timestamp()
        found.append((table, key, base64.b64decode(value), expiry))
    return found


def rows(cached: Iterable[Entry], now: float | None) -> str:
    """Returns a script that inserts those `entries` that have not expired, if `now` is known."""
    return "".join(
        f"\nINSERT INTO {_TABLE} VALUES {_row(store, key, pickled)};"
        for store, key, pickled, expiry in cached
        if expiry is None or now is None or expiry > now
    )


def install() -> None:
    """Changes the classes of the backends, since the application may hold on to their instances."""
    for each in settings.CACHES.values():
        backend = import_string(each["BACKEND"])
        for name, method in {**vars(BaseCache), **vars(_Shared)}.items():
            if callable(method) and not name.startswith("__"):
                setattr(backend, name, method)


class _Shared(BaseCache):  # type: ignore[misc]
    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None
    ) -> bool:
        if self._is_over(timeout):
            return not self.has_key(key, version)
        row = _row(self._store(), self.make_key(key, version), pickle.dumps(value))
        if _is_postgres():
            return _execute(f"INSERT INTO {_TABLE} VALUES {row} ON CONFLICT DO NOTHING")[0] > 0
        return _execute(f"INSERT IGNORE INTO {_TABLE} VALUES {row}")[0] > 0

    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None
    ) -> None:
        if self._is_over(timeout):
            self.delete(key, version)
            return
        pickled = pickle.dumps(value)
        row = _row(self._store(), self.make_key(key, version), pickled)
        upsert = "ON CONFLICT (store, entry) DO" if _is_postgres() else "ON DUPLICATE KEY"
        update = "UPDATE SET" if _is_postgres() else "UPDATE"
        change = "pickled = {}, counter = {}".format(*_columns(pickled))
        _execute(f"INSERT INTO {_TABLE} VALUES {row} {upsert} {update} {change}")

    def get(self, key: str, default: Any = None, version: Any = None) -> Any:
        _, row = _execute(f"SELECT pickled, counter FROM {_TABLE} {self._where(key, version)}")
        if row is None:
            return default
        return row[1] if row[0] is None else pickle.loads(base64.b64decode(row[0]))

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        return (self.delete if self._is_over(timeout) else self.has_key)(key, version)

    def delete(self, key: str, version: Any = None) -> bool:
        return _execute(f"DELETE FROM {_TABLE} {self._where(key, version)}")[0] > 0

    def incr(self, key: str, delta: int = 1, version: Any = None) -> int:
        where, total = f"{self._where(key, version)} AND pickled IS NULL", f"counter + {delta:d}"
        if _is_postgres():
            change = f"{total} {where} RETURNING counter"
        else:
            change = f"CAST(LAST_INSERT_ID({total}) AS SIGNED) {where}"
        count, row = _execute(f"UPDATE {_TABLE} SET counter = {change}")
        if count == 0:
            raise ValueError(f"Key '{key}' not found")
        # MySQL returns an unsigned number.
        return int(row[0]) if row[0] in _BIGINT else int(row[0]) - (1 << 64)

    def clear(self) -> None:
        _execute(f"DELETE FROM {_TABLE} WHERE store = {_name(self._store())}")

    def _is_over(self, timeout: Any) -> bool:
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return timeout is not None and timeout <= 0

    def _store(self) -> str:
        if isinstance(self, db.DatabaseCache):
            return str(self._table)
        own = vars(self).get("_cache")
        stores = (name for name, entries in locmem._caches.items() if entries is own)
        return str(next(stores, type(self).__name__))

    def _where(self, key: str, version: Any) -> str:
        store, entry = _name(self._store()), _name(self.make_key(key, version))
        return f"WHERE store = {store} AND entry = {entry}"


def _row(store: str, key: str, pickled: bytes) -> str:
    return f"({', '.join([_name(store), _name(key), *_columns(pickled)])})"


def _columns(pickled: bytes) -> tuple[str, str]:
    # Only an integer is loaded, since loading an object runs the application's code.
    if re.fullmatch(rb"(?s)\x80.(\x95.{8})?(K.|M..|J.{4}|\x8a[\0-\x08].{0,8})\.", pickled):
        return "NULL", str(pickle.loads(pickled))
    return f"'{base64.b64encode(pickled).decode()}'", "NULL"


def _name(text: str) -> str:
    """Returns a literal that fits into the key, and is the same in every dialect."""
    if not re.fullmatch(r"[\w:.@=?&/+-]{0,200}", text, re.ASCII):
        text = hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()
    return f"'{text}'"


def _is_postgres() -> bool:
    return bool(connections[DEFAULT_DB_ALIAS].vendor == "postgresql")


def _execute(sql: str) -> tuple[int, Any]:
    """Returns the number of rows, and the first row or else the last generated ID."""
    with _lock:
        if not _connections:
            # A report names the first connection after its request, and numbers the others.
            with contextlib.suppress(SynchronousOnlyOperation):
                connections[DEFAULT_DB_ALIAS].ensure_connection()
            # The driver's own connection also works where Django forbids blocking calls.
            wrapper = connections.create_connection(DEFAULT_DB_ALIAS)
            connection = wrapper.Database.connect(**wrapper.get_connection_params())
            if _is_postgres():
                connection.autocommit = True
            else:
                connection.autocommit(True)
            _connections.append(connection)
        with _connections[0].cursor() as cursor:
            cursor.execute(sql)
            row = cursor.fetchone() if cursor.description else [getattr(cursor, "lastrowid", 0)]
            return cursor.rowcount, row
