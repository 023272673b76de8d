"""Runs a generated program with a real driver and real timers, as Rowlock's subject."""

import asyncio
import os
import time
import uuid
from abc import abstractmethod
from contextlib import suppress
from datetime import UTC, datetime
from types import ModuleType

from client import Client, Failed, Main, Reply, TimedOut
from generator import Pair


def run(main: Main, driver: ModuleType, pair: Pair) -> None:
    """Runs one instance of a program on the database that the environment names."""
    if pair.has_event_loop:
        client = _AsyncPyMySql(driver) if pair.database == "mysql" else _AsyncPsycopg2(driver)
        asyncio.run(_open_and_run(main, client, pair.connections))
    else:
        # The client never suspends the coroutine, so this one step runs it to its end.
        with suppress(StopIteration):
            main(_BlockingClient(driver)).send(None)


async def _open_and_run(main: Main, client: "_AsyncClient", connections: int) -> None:
    for on in range(connections):
        await client.open()
        if connections > 1:
            await client.value("SELECT 1", on=on)
    await main(client)


def reply_of(cursor) -> Reply:
    """Returns the result of the statement that a cursor of any driver has executed."""
    rows = tuple(cursor.fetchall()) if cursor.description else ()
    return Reply(rows, cursor.rowcount)


def _connect(driver: ModuleType):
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
    connection = driver.connect(_postgres_url())
    connection.autocommit = True
    return connection


def _postgres_url() -> str:
    # A TLS handshake would take longer than the rest of the program.
    url = os.environ["DATABASE_URL"].partition("?")[0]
    return f"{url}?sslmode=disable&gssencmode=disable"


class _RealClient(Client):
    def __init__(self, driver: ModuleType) -> None:
        super().__init__(str(uuid.uuid4()))
        self._driver = driver
        self._connections = {}

    def now(self):
        return datetime.now(UTC)


class _BlockingClient(_RealClient):
    """The client of a program that has one task, and no timer other than its sleeps.

    It opens each connection at its first use, and again after losing it, as a pool does.
    """

    async def send(self, sql, values, on, timeout):
        assert timeout is None
        try:
            if on not in self._connections:
                self._connections[on] = _connect(self._driver)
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


class _AsyncClient(_RealClient):
    """A client for `asyncio`.

    Its connections are opened and used once in advance, as by a pool. Setting up a connection
    takes steps that the enumeration does not know, and that would change the order of the replies.
    """

    def __init__(self, driver: ModuleType) -> None:
        super().__init__(driver)
        self._abandoned: dict[int, asyncio.Task] = {}

    async def send(self, sql, values, on, timeout):
        await self._discard_reply(on)
        if timeout is None:
            return await self._request(sql, values, on)
        request = asyncio.create_task(self._request(sql, values, on))
        await asyncio.wait([request], timeout=timeout)
        if request.done():
            return request.result()
        self._abandoned[on] = request
        raise TimedOut

    async def drain(self):
        for on in list(self._abandoned):
            await self._discard_reply(on)

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)

    def spawn(self, task):
        return asyncio.create_task(task)

    def start_idle_timer(self, period_seconds):
        loop = asyncio.get_running_loop()
        loop.call_later(period_seconds, self.start_idle_timer, period_seconds)

    async def _discard_reply(self, on: int) -> None:
        if request := self._abandoned.pop(on, None):
            with suppress(Failed):
                await request

    async def _request(self, sql: str, values: tuple, on: int) -> Reply:
        try:
            return await self._exchange(self._connections[on], sql, values)
        except self._driver.Error as error:
            raise Failed from error

    @abstractmethod
    async def open(self) -> None:
        """Opens one more connection."""

    @abstractmethod
    async def _exchange(self, connection, sql: str, values: tuple) -> Reply:
        """Sends a statement, and waits for its reply without blocking the event loop."""


class _AsyncPsycopg2(_AsyncClient):
    async def open(self):
        connection = self._driver.connect(_postgres_url(), async_=True)
        self._connections[len(self._connections)] = connection
        await self._complete(connection)

    async def _exchange(self, connection, sql, values):
        cursor = connection.cursor()
        cursor.execute(sql, values)
        await self._complete(connection)
        return reply_of(cursor)

    async def _complete(self, connection) -> None:
        states = self._driver.extensions
        while (state := connection.poll()) != states.POLL_OK:
            await _ready(connection.fileno(), for_writing=state == states.POLL_WRITE)


class _AsyncPyMySql(_AsyncClient):
    """Calls the two private halves of PyMySQL's `query`. A thread would make each run slower."""

    async def open(self):
        self._connections[len(self._connections)] = _connect(self._driver)

    async def _exchange(self, connection, sql, values):
        query = connection.cursor().mogrify(sql, values)
        connection._execute_command(self._driver.constants.COMMAND.COM_QUERY, query)
        await _ready(connection._sock.fileno(), for_writing=False)
        count = connection._read_query_result()
        return Reply(connection._result.rows or (), count)


async def _ready(descriptor: int, for_writing: bool) -> None:
    loop = asyncio.get_running_loop()
    is_ready = asyncio.Event()
    watch = loop.add_writer if for_writing else loop.add_reader
    unwatch = loop.remove_writer if for_writing else loop.remove_reader
    watch(descriptor, is_ready.set)
    await is_ready.wait()
    unwatch(descriptor)
