"""Computes what an instance of a program does after any sequence of inputs, without a database."""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from client import RECORD_RESULT, Client, Failed, Reply, TimedOut, load
from generator import Pair

ERROR = "error"
"""The reply to a statement that has failed."""

TIMER = "timer"
"""The input that ends a sleep or a timeout."""


def time_of_day(time_ms: int) -> datetime:
    """Returns the time of day at `time_ms` after the start of a run."""
    return datetime(2030, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)


class Request(NamedTuple):
    """A statement that an instance has sent."""

    connection: int
    sql: str | None
    """`None` if the request cannot affect other sessions, so that no server has to execute it."""
    values: tuple = ()
    line: str | None = None
    """The row that the table `result` gets if the request succeeds."""


START = Request(0, None)
"""Every instance first waits for the reply to this request, so it can start late."""


class Timer(NamedTuple):
    """A sleep or a timeout. `number` tells it from an earlier one of the same length."""

    number: int
    length_ms: int


class Input(NamedTuple):
    """The reply on a connection or, if `reply` is `TIMER`, the expiry of the instance's timer."""

    connection: int
    reply: Reply | str
    time_ms: int


class Instance:
    """An instance that has received some inputs, and is waiting for the next one or has ended.

    Equal inputs lead to the same object, so instances are compared by their identity.
    """

    def __init__(self, start: Callable[[], _Replay], inputs: tuple[Input, ...] = ()) -> None:
        self._start = start
        self._inputs = inputs
        self._successors: dict[Input, Instance] = {}
        # A coroutine cannot be copied, so the program runs again from its beginning.
        replay = start()
        for each in inputs:
            replay.receive(each)
        self.requests = tuple(replay.requests.values())
        """The unanswered requests, the oldest first."""
        self.timer = replay.timer
        self.has_ended = not replay.tasks
        for task in replay.tasks:
            task.close()

    @staticmethod
    def first(pair: Pair, process: int) -> Instance:
        """Returns a process of a pair before it has started."""
        main = load(pair.sources[process % len(pair.sources)])
        return Instance(lambda: _Replay(main, f"process {process}", pair.database == "sqlite"))

    def count_endings(self) -> int:
        """Returns how many of the input sequences that were tried have led to the program's end."""
        return self.has_ended + sum(each.count_endings() for each in self._successors.values())

    def after(self, given: Input) -> Instance:
        """Returns the instance after one more input."""
        if given not in self._successors:
            self._successors[given] = Instance(self._start, (*self._inputs, given))
        return self._successors[given]


@types.coroutine
def _until(condition: Callable[[], bool]):
    while not condition():
        yield condition


class _Join:
    def __init__(self, has_ended: Callable[[], bool]) -> None:
        self._has_ended = has_ended

    def __await__(self):
        return (yield from _until(self._has_ended))


class _Replay(Client):
    """Runs the tasks of a program on given inputs. Computing takes no time."""

    def __init__(self, main: Callable, name: str, is_sqlite: bool) -> None:
        super().__init__(name)
        self.requests = {0: START}
        self.timer: Timer | None = None
        self.tasks: dict[Coroutine, Callable[[], bool]] = {}
        """Each task that has not ended, with the condition for which it waits."""
        self._is_sqlite = is_sqlite
        self._in_transaction = False
        self._replies: dict[int, Reply | str] = {}
        self._timers = 0
        self._time_ms = 0
        self.tasks[self._started(main)] = lambda: True
        self._run_tasks()

    async def _started(self, main: Callable) -> None:
        await self.drain()
        await main(self)

    def receive(self, given: Input) -> None:
        self._time_ms = given.time_ms
        if given.reply == TIMER:
            self.timer = None
        else:
            del self.requests[given.connection]
            self._replies[given.connection] = given.reply
        self._run_tasks()

    def _run_tasks(self) -> None:
        while task := next((task for task, is_ready in self.tasks.items() if is_ready()), None):
            try:
                self.tasks[task] = task.send(None)
            except StopIteration:
                del self.tasks[task]

    def _set_timer(self, seconds: float) -> None:
        assert self.timer is None, "a program has one timer at a time"
        self._timers += 1
        self.timer = Timer(self._timers, round(seconds * 1000))

    async def _request(self, request: Request, timeout: float | None = None) -> Reply:
        on = request.connection
        await _until(lambda: on not in self.requests)
        self.requests[on] = request
        if timeout is None:
            await _until(lambda: on not in self.requests)
        else:
            self._set_timer(timeout)
            await _until(lambda: on not in self.requests or self.timer is None)
            self.timer = None
        if on in self.requests:
            raise TimedOut
        if self._replies[on] == ERROR:
            raise Failed
        return self._replies[on]

    async def send(self, sql, values, on, timeout):
        # The row for `result` stays out of the database, where it would multiply the states.
        line = values[0] if sql == RECORD_RESULT else None
        if self._is_sqlite:
            return await self._send_to_sqlite(sql, ("",) if line else values, line)
        request = Request(on, None, line=line) if line else Request(on, sql, values)
        return await self._request(request, timeout)

    async def _send_to_sqlite(self, sql: str, values: tuple, line: str | None) -> Reply:
        """Splits a write outside a transaction into steps, since it holds the lock for a while."""
        command = sql.split()[0]
        if command in ("BEGIN", "COMMIT", "ROLLBACK"):
            self._in_transaction = command == "BEGIN"
        if self._in_transaction or command not in ("INSERT", "UPDATE", "DELETE"):
            return await self._request(Request(0, sql, values))
        await self._request(Request(0, "BEGIN IMMEDIATE"))
        try:
            reply = await self._request(Request(0, sql, values))
        except Failed:
            await self._request(Request(0, "ROLLBACK"))
            raise
        await self._request(Request(0, "COMMIT", line=line))
        return reply

    async def drain(self):
        await _until(lambda: not self.requests)

    async def sleep(self, seconds):
        self._set_timer(seconds)
        await _until(lambda: self.timer is None)

    def spawn(self, task):
        self.tasks[task] = lambda: True
        return _Join(lambda: task not in self.tasks)

    def start_idle_timer(self, period_seconds):
        """Does nothing, since such a timer cannot change an outcome."""

    def now(self):
        return time_of_day(self._time_ms)
