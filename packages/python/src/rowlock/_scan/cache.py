"""A database table that replaces an application's caches while two of its requests are raced.

Each request runs in a process of its own, and so would have its own copy of an in-memory cache. In
production the cache is shared, and ``cache.add`` or ``cache.incr`` may be all that guards against a
race. The table gives both requests the same entries.

Each operation is one statement on a separate connection, so it is atomic and the application's
rollbacks do not undo it. Entries never expire, since a race is too short for that.

The modules `django_cache` and `cachelib` implement the methods of those libraries with a `Store`.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import pickle
import re
import threading
from collections.abc import Callable, Iterable
from typing import Any

_TABLE = "rowlock_cache"
_BIGINT = range(-(1 << 63), 1 << 63)

# An entry of a cache: the name of the cache, the key, the pickled value, and the time of expiry in
# seconds since the epoch, or None if it never expires.
Entry = tuple[str, str, bytes, float | None]


def additions(target: str, cached: Iterable[Entry], now: float | None) -> dict[str, str]:
    """Returns the SQL scripts that create the cache table (``setup``) and fill it (``rows``).

    `target` names the database of the races: postgres, mysql or mariadb. If the current time `now`
    is known, the entries of `cached` that have expired are omitted.
    """
    key, value = ("varchar", "text") if target == "postgres" else ("varbinary", "longtext")
    columns = f"store {key}(200), entry {key}(200), pickled {value}, counter bigint"
    rows = "".join(
        f"\nINSERT INTO {_TABLE} VALUES {_row(store, key, pickled)};"
        for store, key, pickled, expiry in cached
        if expiry is None or now is None or expiry > now
    )
    return {"setup": f"CREATE TABLE {_TABLE} ({columns}, PRIMARY KEY (store, entry))", "rows": rows}


class Connection:
    """A request's connection to the cache table. It is opened when the first statement is sent."""

    def __init__(self, target: str, connect: Callable[[], Any]) -> None:
        """`connect` returns a new DB-API connection to the database in which the race runs."""
        self.is_postgres = target == "postgres"
        self._connect = connect
        self._lock = threading.Lock()

    @functools.cached_property
    def _driver(self) -> Any:
        connection = self._connect()
        if callable(connection.autocommit):
            connection.autocommit(True)
        else:
            connection.autocommit = True
        return connection

    def execute(self, sql: str) -> tuple[int, Any]:
        """Runs a statement, and returns its row count and its first row.

        The row is None if a query finds nothing. For a statement without a result set, it is a list
        with the cursor's ``lastrowid``.
        """
        with self._lock, contextlib.closing(self._driver.cursor()) as cursor:
            cursor.execute(sql)
            row = cursor.fetchone() if cursor.description else [getattr(cursor, "lastrowid", 0)]
            return cursor.rowcount, row


class Store:
    """The entries of one cache in the shared table. Stores with the same `name` share entries."""

    def __init__(self, connection: Connection, name: str) -> None:
        self._execute, self._is_postgres = connection.execute, connection.is_postgres
        self._name = name

    def add(self, key: str, value: object) -> bool:
        """Stores a value unless the key has one, and returns whether it has stored it."""
        into = f"INTO {_TABLE} VALUES {_row(self._name, key, pickle.dumps(value))}"
        if self._is_postgres:
            return self._execute(f"INSERT {into} ON CONFLICT DO NOTHING")[0] > 0
        return self._execute(f"INSERT IGNORE {into}")[0] > 0

    def set(self, key: str, value: object) -> None:
        pickled = pickle.dumps(value)
        row = _row(self._name, key, pickled)
        upsert = "ON CONFLICT (store, entry) DO" if self._is_postgres else "ON DUPLICATE KEY"
        update = "UPDATE SET" if self._is_postgres else "UPDATE"
        change = "pickled = {}, counter = {}".format(*_columns(pickled))
        self._execute(f"INSERT INTO {_TABLE} VALUES {row} {upsert} {update} {change}")

    def get(self, key: str, default: Any = None) -> Any:
        _, row = self._execute(f"SELECT pickled, counter FROM {_TABLE} {self._where(key)}")
        if row is None:
            return default
        return row[1] if row[0] is None else pickle.loads(base64.b64decode(row[0]))

    def delete(self, key: str) -> bool:
        return self._execute(f"DELETE FROM {_TABLE} {self._where(key)}")[0] > 0

    def increment(self, key: str, delta: int) -> int | None:
        """Returns the new value, or None if the key does not have an integer."""
        where, total = f"{self._where(key)} AND pickled IS NULL", f"counter + {delta:d}"
        if self._is_postgres:
            change = f"{total} {where} RETURNING counter"
        else:
            change = f"CAST(LAST_INSERT_ID({total}) AS SIGNED) {where}"
        count, row = self._execute(f"UPDATE {_TABLE} SET counter = {change}")
        if count == 0:
            return None
        # MySQL's `LAST_INSERT_ID` is unsigned, so a negative counter has to be converted back.
        return int(row[0]) if row[0] in _BIGINT else int(row[0]) - (1 << 64)

    def clear(self) -> None:
        self._execute(f"DELETE FROM {_TABLE} WHERE store = {_name(self._name)}")

    def _where(self, key: str) -> str:
        return f"WHERE store = {_name(self._name)} AND entry = {_name(key)}"


def _row(store: str, key: str, pickled: bytes) -> str:
    return f"({', '.join([_name(store), _name(key), *_columns(pickled)])})"


def _columns(pickled: bytes) -> tuple[str, str]:
    """Returns the SQL literals for the columns ``pickled`` and ``counter``, of which one is NULL.

    An integer is stored in ``counter``, so that one ``UPDATE`` can increment it.
    """
    # The pattern matches the pickle of an integer of up to 64 bits. No other value is unpickled,
    # since that could run the application's code.
    if re.fullmatch(rb"(?s)\x80.(\x95.{8})?(K.|M..|J.{4}|\x8a[\0-\x08].{0,8})\.", pickled):
        return "NULL", str(pickle.loads(pickled))
    return f"'{base64.b64encode(pickled).decode()}'", "NULL"


def _name(text: str) -> str:
    """Returns a cache's name or key as an SQL literal that is valid in every dialect.

    A text that is too long for the primary key, or has special characters, is replaced by its hash.
    """
    if not re.fullmatch(r"[\w:.@=?&/+-]{0,200}", text, re.ASCII):
        text = hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()
    return f"'{text}'"
