"""Makes racing requests share Django's caches, through the database table of the module `cache`."""

from __future__ import annotations

import base64
import contextlib
import sys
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

from rowlock._scan.cache import Connection, Entry, Store

# Runs a query on the test's own connection, and returns its rows.
Query = Callable[[str], Iterable[Sequence[Any]]]


def is_sending() -> bool:
    """Returns whether the SQL statement that is being sent comes from Django's ``DatabaseCache``.

    Such a statement is not recorded. A race replaces that backend like any other, so the replayed
    request will not send the statement.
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


def install(target: str) -> None:
    """Makes all configured cache backends keep their entries in the shared table.

    It replaces the methods of their classes, since the application may already hold instances.
    """
    _Shared.connection = Connection(target, _connect)
    for each in settings.CACHES.values():
        backend = import_string(each["BACKEND"])
        for name, method in {**vars(BaseCache), **vars(_Shared)}.items():
            if callable(method) and not name.startswith("__"):
                setattr(backend, name, method)


class _Shared(BaseCache):  # type: ignore[misc]
    connection: Connection

    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None
    ) -> bool:
        if self._is_over(timeout):
            return not self.has_key(key, version)
        return self._store().add(self.make_key(key, version), value)

    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None
    ) -> None:
        if self._is_over(timeout):
            self.delete(key, version)
        else:
            self._store().set(self.make_key(key, version), value)

    def get(self, key: str, default: Any = None, version: Any = None) -> Any:
        return self._store().get(self.make_key(key, version), default)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        return (self.delete if self._is_over(timeout) else self.has_key)(key, version)

    def delete(self, key: str, version: Any = None) -> bool:
        return self._store().delete(self.make_key(key, version))

    def incr(self, key: str, delta: int = 1, version: Any = None) -> int:
        total = self._store().increment(self.make_key(key, version), delta)
        if total is None:
            raise ValueError(f"Key '{key}' not found")
        return total

    def clear(self) -> None:
        self._store().clear()

    def _is_over(self, timeout: Any) -> bool:
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return timeout is not None and timeout <= 0

    def _store(self) -> Store:
        if isinstance(self, db.DatabaseCache):
            return Store(_Shared.connection, self._table)
        own = vars(self).get("_cache")
        stores = (name for name, entries in locmem._caches.items() if entries is own)
        return Store(_Shared.connection, next(stores, type(self).__name__))


def _connect() -> Any:
    # A report names a request's first connection after the request, and numbers the others. So the
    # application's own connection is opened before that of the cache.
    with contextlib.suppress(SynchronousOnlyOperation):
        connections[DEFAULT_DB_ALIAS].ensure_connection()
    # Use the driver directly, since Django's wrapper rejects blocking calls in asynchronous code.
    wrapper = connections.create_connection(DEFAULT_DB_ALIAS)
    return wrapper.Database.connect(**wrapper.get_connection_params())
