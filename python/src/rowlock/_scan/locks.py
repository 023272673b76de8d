"""Finds the functions that the application only calls while it holds a lock.

For example, a view locks an order with ``FOR UPDATE`` and then calls ``apply_discount``. A test may
call ``apply_discount`` directly, without the lock, and a race of that call would be a false alarm.
So for each write in the first run of the tests, the scan notes which functions on the call stack
were entered while a lock was already held.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from types import FrameType

from rowlock._scan import sources

# Matches the SQL that takes a lock, in one of the named groups. It also matches strings, quoted
# names and comments, so that their contents are skipped. ORMs omit `FOR UPDATE` on SQLite, but the
# scan's hooks add it to the recorded text.
_TOKENS = re.compile(
    r"""
    '[^']*' | "[^"]*" | `[^`]*` | --.* | /\*(?s:.*?)\*/
    | \b(?P<of_transaction>for\s+(no\s+key\s+)?update\b | pg_(try_)?advisory_xact_lock\s*\()
    | \b(?P<of_session>(pg_(try_)?advisory_|get_)lock\s*\()
    """,
    re.VERBOSE,
)

# A function that returns whether a particular lock is still held.
IsHeld = Callable[[], bool]

# Describes a function that was on the call stack during a write. The items are its `sources.place`;
# the place of the function that the test called directly to get there, or "" in an HTTP request, a
# task or a command; and whether a lock was already held when the function was entered.
Visit = tuple[str, str, bool]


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
            function. It is empty for an HTTP request, a task or a command, which are never skipped
            because of a caller's lock.
        visits: The functions that were on the call stack during the request's writes, each with
            whether it was entered while a lock was held.
    """

    def __init__(self) -> None:
        self.outer = ""
        self.visits: set[Visit] = set()
        # The locks, by their SQL statement or their cache key. Each has a function that reports
        # whether it is still held, and the functions that were on the stack when it was taken.
        self._taken: dict[str, tuple[IsHeld, set[str]]] = {}

    def take(self, name: str, is_held: IsHeld, stack: Iterable[str]) -> None:
        if name not in self._taken or not self._taken[name][0]():
            self._taken[name] = is_held, set(stack)

    def release(self, name: str) -> None:
        self._taken.pop(name, None)

    def note_write(self, stack: Iterable[str]) -> None:
        held = [running for is_held, running in list(self._taken.values()) if is_held()]
        for place in set(stack) - {self.outer}:
            self.visits.add((place, self.outer, any(place not in running for running in held)))


def always_locked(visits: Collection[Visit]) -> set[str]:
    """Returns the functions that are entered with a lock held in every recorded call path.

    A test may also call such a function directly, without the lock. The functions that it calls in
    that case still count as locked, since production would hold the lock there too.
    """
    found: set[str] = set()
    while True:
        free = {place for place, outer, is_locked in visits if not is_locked and outer not in found}
        if (locked := {place for place, *_ in visits} - free) == found:
            return found
        found = locked


def running_functions(frame: FrameType | None, outer: FrameType | None) -> Iterator[str]:
    """Yields the `sources.place` of each application function on a call stack.

    It begins at `frame`, and stops before `outer`.
    """
    while frame is not None and frame is not outer:
        if sources.is_application(frame.f_code.co_filename):
            yield sources.place(frame.f_code)
        frame = frame.f_back
