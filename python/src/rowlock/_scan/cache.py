"""The table that replaces an application's caches in a race, so that both requests see them.

In production a cache is shared, and ``cache.add`` or ``cache.incr`` may be all that guards against
a race. Each operation is one statement on a connection of its own, so it is atomic and no rollback
undoes it. A race is too short for an entry to expire.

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

# The store, the key, the pickled value and the time of expiry.
Entry = tuple[str, str, bytes, float | None]


def additions(target: str, cached: Iterable[Entry], now: float | None) -> dict[str, str]:
    """Returns the scripts that create and fill the table; see `Database.additions`.

    If the time `now` is known, the entries that have expired are left out.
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
    """A request's connection to the table, which is opened for the first statement."""

    def __init__(self, target: str, connect: Callable[[], Any]) -> None:
        """`connect` returns a new DB-API connection to the database of the run."""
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
        """Returns the number of rows, and the first row or else the last generated ID."""
        with self._lock, contextlib.closing(self._driver.cursor()) as cursor:
            cursor.execute(sql)
            row = cursor.fetchone() if cursor.description else [getattr(cursor, "lastrowid", 0)]
            return cursor.rowcount, row


class Store:
    """The entries of one cache. Two requests share them if they use the same `name`."""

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
        # MySQL returns an unsigned number.
        return int(row[0]) if row[0] in _BIGINT else int(row[0]) - (1 << 64)

    def clear(self) -> None:
        self._execute(f"DELETE FROM {_TABLE} WHERE store = {_name(self._name)}")

    def _where(self, key: str) -> str:
        return f"WHERE store = {_name(self._name)} AND entry = {_name(key)}"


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
