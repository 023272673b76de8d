"""The interface through which a generated program reaches its database and its clock.

A program is a coroutine function `main(db)`. It runs with two implementations of `Client`: the one
in `drivers` when Rowlock checks it, and the one in `instances` when its orders are enumerated.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime, timedelta
from typing import NamedTuple

RECORD_RESULT = "INSERT INTO result VALUES (%s)"


class Failed(Exception):
    """The server has answered a statement with an error, or the connection is lost."""


class TimedOut(Exception):
    """The program has stopped waiting for a statement, which the server still executes."""


class Reply(NamedTuple):
    """The result of a statement that has succeeded."""

    rows: tuple[tuple, ...]
    count: int


class Client(ABC):
    """The argument `db` of a program. It has two connections, which the argument `on` selects."""

    def __init__(self, name: str) -> None:
        self.name = name
        """A text that is unique to this instance of the program."""
        self._notes: list[str] = []

    @abstractmethod
    async def send(self, sql: str, values: tuple, on: int, timeout: float | None) -> Reply:
        """Waits until the connection is free, and then for the reply to a statement.

        Raises `TimedOut` if the reply takes more than `timeout` seconds. Nothing is sent or closed
        at that moment, so the server cannot see the timeout. The connection stays busy until the
        reply arrives, and that reply is discarded.
        """

    @abstractmethod
    async def drain(self) -> None:
        """Waits for the replies to all statements that have timed out."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Waits for this time."""

    @abstractmethod
    def spawn(self, task: Coroutine) -> Awaitable:
        """Starts a second task, which begins to run when the current one waits."""

    @abstractmethod
    def start_idle_timer(self, period_seconds: float) -> None:
        """Starts a periodic timer that does nothing."""

    @abstractmethod
    def now(self) -> datetime:
        """Returns the time of day."""

    async def value(self, sql: str, *values: object, on: int = 0, timeout: float | None = None):
        """Returns the first value of a statement's result, or -1 if the result has no row."""
        reply = await self.send(sql, values, on, timeout)
        return reply.rows[0][0] if reply.rows else -1

    async def count(self, sql: str, *values: object, on: int = 0, timeout: float | None = None):
        """Returns the number of rows that a statement has changed."""
        reply = await self.send(sql, values, on, timeout)
        return reply.count

    async def attempt(self, sql: str, *values: object, on: int = 0) -> None:
        """Executes a statement, and ignores its failure."""
        try:
            await self.send(sql, values, on, None)
        except Failed:
            pass

    def note(self, value: object) -> int:
        """Remembers the result of a statement for `finish`, and returns it as an integer."""
        self._notes.append(str(int(value)))
        return int(value)

    def note_event(self, word: str) -> None:
        """Remembers an error or a timeout for `finish`."""
        self._notes.append(word)

    async def finish(self, program: str) -> None:
        """Stores the notes in the table `result`, in a line such as `a:0,1,error`."""
        await self.drain()
        await self.attempt(RECORD_RESULT, f"{program}:{','.join(self._notes)}")


Main = Callable[[Client], Coroutine]


def load(source: str) -> Main:
    """Returns the function `main` that the source of a program defines."""
    scope = {"Failed": Failed, "TimedOut": TimedOut, "timedelta": timedelta}
    exec(source, scope)
    return scope["main"]
