"""Notes the locks of a request, and the functions that it calls while it holds them.

For example, a view locks an order with ``FOR UPDATE`` and then calls ``apply_discount``. A test may
call ``apply_discount`` directly, without the lock, and production may not have that race.
So for each write, the scan notes which functions on the call stack were entered while a lock was
already held. ``LockedFunctions`` in ``pipeline/src/scan/request/caller.rs`` combines these notes
from all tests.
"""

from __future__ import annotations

import enum
import functools
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import NamedTuple

from rowlock._scan import sources

# Matches the SQL that takes a lock, in one of the named groups. It also matches strings, quoted
# names and comments, so that their contents are skipped. ORMs omit `FOR UPDATE` on SQLite, but the
# scan's hooks add it to the recorded text.
_TOKENS = re.compile(
    r"""
    '[^']*' | "[^"]*" | `[^`]*` | --.* | /\*(?s:.*?)\*/
    | \b(?P<of_transaction>(?P<on_rows>for\s+(no\s+key\s+)?update\b)
        | pg_(try_)?advisory_xact_lock\s*\()
    | \b(?P<of_session>(pg_(try_)?advisory_|get_)lock\s*\()
    """,
    re.VERBOSE,
)

# A function that returns whether a particular lock is still held.
IsHeld = Callable[[], bool]


class Lock(NamedTuple):
    # Words such as "the lock that `pay` takes at shop.py:12".
    name: str
    is_on_rows: bool


def until_the_end() -> bool:
    """The `IsHeld` function of a lock whose release the scan cannot observe.

    Such a lock, for example a session-level advisory lock, is assumed to be held from then on.
    """
    return True


@functools.lru_cache(maxsize=1024)
def _search(sql: str) -> re.Match[str] | None:
    """Returns the first clause or function call in a statement that takes a lock.

    The result is cached, since an ORM often sends the same text again.
    """
    return next((each for each in _TOKENS.finditer(sql.lower()) if each.lastgroup), None)


def is_for_transaction(sql: str) -> bool:
    """Returns whether a statement takes a lock that ends with its transaction."""
    return bool((found := _search(sql)) and found["of_transaction"])


def taken_by(sql: str, transaction: Callable[[], IsHeld] | None) -> IsHeld | None:
    """If a statement takes a lock, returns a function that reports whether that is still held.

    The lock is a row lock or an advisory lock. For any other statement, the result is None.
    `transaction` is called for a lock that ends with the current transaction. It returns a function
    that reports whether that transaction is still open.
    """
    if (found := _search(sql)) is None:
        return None
    return transaction() if transaction and found["of_transaction"] else until_the_end


class Locks:
    """Tracks the locks that one request takes, and the functions that write while it holds them.

    Attributes:
        outer: If the request is a test's direct call of a function, the `sources.place` of that
            function. It is empty for an HTTP request, a task or a command, which have no caller
            that could hold a lock.
        visits: The `sources.place` of each function that was on the call stack during a write,
            with a lock that was already held when the function was entered.
    """

    def __init__(self) -> None:
        self.outer = ""
        self.visits: set[tuple[str, Lock | None]] = set()
        # The locks, by their SQL statement or their cache key. Each has a function that reports
        # whether it is still held, the functions that were on the stack when it was taken, and its
        # description.
        self._taken: dict[str, tuple[IsHeld, set[str], Lock]] = {}
        self._has_written_under_lock = False

    def take(self, name: str, is_held: IsHeld, stack: Iterable[str]) -> None:
        if name not in self._taken or not self._taken[name][0]():
            is_on_rows = bool((found := _search(name)) and found["on_rows"])
            self._taken[name] = is_held, set(stack), Lock(_describe(), is_on_rows)

    def release(self, name: str) -> None:
        self._taken.pop(name, None)

    def note_write(self, stack: Iterable[str]) -> None:
        held = [(places, lock) for is_held, places, lock in list(self._taken.values()) if is_held()]
        self._has_written_under_lock |= bool(held)
        for place in set(stack) - {self.outer}:
            outer_lock = next((lock for places, lock in held if place not in places), None)
            self.visits.add((place, outer_lock))

    def message(self) -> dict[str, object]:
        visits = [{"function": at, "lock": lock and lock._asdict()} for at, lock in self.visits]
        return {"outer": self.outer, "has_own": self._has_written_under_lock, "visits": visits}


class RedisKey(NamedTuple):
    key: str
    # Whether the key is in a fake in the memory of this process, and not on a server.
    is_fake: bool


class KeyChange(enum.Enum):
    """The ways in which a command can change a key of Redis."""

    # It sets the key only if the key does not exist, as `SET NX` does.
    CLAIM = enum.auto()
    # It adds to a counter or a set, as a rate limiter does. That never releases a lock.
    ADD = enum.auto()
    REMOVE = enum.auto()
    OTHER = enum.auto()


class RedisKeys:
    """Tracks the keys of Redis that one request changes, to recognize a lock among them."""

    def __init__(self) -> None:
        self._locks: list[RedisKey] = []
        self._claimed: set[RedisKey] = set()
        # The keys that the request has set, each with the script that has set it, if one has.
        self._set: dict[RedisKey, str | None] = {}
        self._set_before_write: dict[RedisKey, str | None] = {}

    @property
    def lock(self) -> RedisKey | None:
        """A key that seems to serve as a lock. A key on a server takes precedence.

        The request has either claimed the key without incrementing it afterward, or set it before
        an SQL write and released it afterward.
        """
        return min(
            [*self._locks, *sorted(self._claimed)], key=lambda key: key.is_fake, default=None
        )

    def note_sql_write(self) -> None:
        self._set_before_write |= self._set

    def note_change(self, key: RedisKey, change: KeyChange, script: str | None = None) -> None:
        """Notes a command. `script` identifies the Lua script that the command runs, if any."""
        if change is KeyChange.CLAIM:
            self._claimed.add(key)
        elif change is KeyChange.ADD:
            # A rate limiter creates its counter with `SET NX`, and then increments it.
            self._claimed.discard(key)
        elif key in self._set_before_write:
            # The script that takes a lock does not also release it.
            if script is None or script != self._set_before_write.get(key):
                self._locks.append(key)
        # A cached value is often removed both before and after a write, and that takes no lock.
        if change is not KeyChange.REMOVE:
            self._set[key] = script


def _describe() -> str:
    """Names a lock by the innermost function of the application that is taking it."""
    if (frame := next(running_functions(sys._getframe(), None), None)) is None:
        return "the lock that a library takes"
    code = frame.f_code
    # The text is sent to `rowlock` as JSON, which has to be valid Unicode.
    file = code.co_filename.rpartition("/")[2].encode(errors="replace").decode()
    return f"the lock that `{code.co_name}` takes at {file}:{frame.f_lineno}"


def running_functions(frame: FrameType | None, outer: FrameType | None) -> Iterator[FrameType]:
    """Yields the frame of each application function on a call stack.

    It begins at `frame`, and stops before `outer`.
    """
    while frame is not None and frame is not outer:
        if sources.is_application(frame.f_code.co_filename):
            yield frame
        frame = frame.f_back
