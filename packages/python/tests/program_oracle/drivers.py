"""Runs a generated program with a real driver and real timers, as Rowlock's subject.

A program that is started as a command pays for these imports at every start. The clients that need
`asyncio` are therefore in `async_drivers`.
"""

import os
import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime
from types import ModuleType

from client import Client, Failed, Main, Reply


def run(main: Main, driver: ModuleType) -> None:
    """Runs one instance of a program that needs no event loop."""
    # The client never suspends the coroutine, so this one step runs it to its end.
    with suppress(StopIteration):
        main(_BlockingClient(driver)).send(None)


def reply_of(cursor) -> Reply:
    """Returns the result of the statement that a cursor of any driver has executed."""
    rows = tuple(cursor.fetchall()) if cursor.description else ()
    return Reply(rows, cursor.rowcount)


def connect(driver: ModuleType):
    """Opens a connection in autocommit mode to the database that the environment names."""
    if driver.__name__ == "sqlite3":
        return driver.connect(os.environ["DATABASE_PATH"], isolation_level=None)
    if driver.__name__ == "pymysql":
        return driver.connect(
            host=os.environ["MYSQL_HOST"],
            port=int(os.environ["MYSQL_PORT"]),
            user=os.environ["MYSQL_USER"],
            database=os.environ["MYSQL_DATABASE"],
            autocommit=True,
            ssl_disabled=True,
        )
    connection = driver.connect(postgres_url())
    connection.autocommit = True
    return connection


def postgres_url() -> str:
    """Returns the URL of the PostgreSQL database that the environment names."""
    # A TLS handshake would take longer than the rest of the program.
    url = os.environ["DATABASE_URL"].partition("?")[0]
    return f"{url}?sslmode=disable&gssencmode=disable"


class RealClient(Client):
    """A client with a real driver and the real time of day."""

    def __init__(self, driver: ModuleType) -> None:
        super().__init__(str(uuid.uuid4()))
        self._driver = driver
        self._connections = {}

    def now(self):
        return datetime.now(UTC)


class _BlockingClient(RealClient):
    """The client of a program that has one task, and no timer other than its sleeps.

    It opens each connection at its first use, and again after losing it, as a pool does.
    """

    async def send(self, sql, values, on, timeout):
        assert timeout is None
        try:
            if on not in self._connections:
                self._connections[on] = connect(self._driver)
            cursor = self._connections[on].cursor()
            is_qmark = self._driver.paramstyle == "qmark"
            cursor.execute(sql.replace("%s", "?") if is_qmark else sql, values)
            return reply_of(cursor)
        except self._driver.Error as error:
            if getattr(self._connections.get(on), "closed", False):
                del self._connections[on]
            raise Failed from error

    async def drain(self):
        pass

    async def sleep(self, seconds):
        time.sleep(seconds)

    def spawn(self, task):
        raise AssertionError("a second task needs an event loop")

    def start_idle_timer(self, period_seconds):
        raise AssertionError("a timer needs an event loop")
