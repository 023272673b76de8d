"""Runs a generated program in an event loop. `drivers` runs the programs that need none."""

import asyncio
from abc import abstractmethod
from contextlib import suppress
from types import ModuleType

from client import Failed, Main, Reply, TimedOut
from drivers import RealClient, connect, postgres_url, reply_of


def run(main: Main, driver: ModuleType, connections: int) -> None:
    """Runs one instance of a program, after opening this number of connections."""
    client = _AsyncPyMySql(driver) if driver.__name__ == "pymysql" else _AsyncPsycopg2(driver)
    asyncio.run(_open_and_run(main, client, connections))


async def _open_and_run(main: Main, client: _AsyncClient, connections: int) -> None:
    for on in range(connections):
        await client.open()
        if connections > 1:
            await client.value("SELECT 1", on=on)
    await main(client)


class _AsyncClient(RealClient):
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
        connection = self._driver.connect(postgres_url(), async_=True)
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
        self._connections[len(self._connections)] = connect(self._driver)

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
