"""Finds the functions that run under a lock which one of their callers has taken.

A test may call such a function directly, without the lock. A race of that call would be a false
alarm. The first pass therefore notes, for each write, which of the running functions were entered
with a lock.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from types import FrameType

from rowlock._scan import sources

# Matches the tokens that take a lock, and skips the strings, quoted names and comments before them.
# The adapters add the clause to a query if its ORM has left it out for SQLite.
_TOKENS = re.compile(
    r"""
    '[^']*' | "[^"]*" | `[^`]*` | --.* | /\*(?s:.*?)\*/
    | \b(?P<of_transaction>for\s+(no\s+key\s+)?update\b | pg_(try_)?advisory_xact_lock\s*\()
    | \b(?P<of_session>(pg_(try_)?advisory_|get_)lock\s*\()
    """,
    re.VERBOSE,
)

IsHeld = Callable[[], bool]

# The `sources.place` of a function that was running during a write, that of the directly called
# function around it if there is one, and whether the former was entered with a lock.
Visit = tuple[str, str, bool]


def until_the_end() -> bool:
    """Stands for a lock whose release is not observed."""
    return True


@functools.lru_cache(maxsize=1024)
def _search(sql: str) -> re.Match[str] | None:
    """Returns the first clause or call that takes a lock. An ORM often repeats the same text."""
    return next((each for each in _TOKENS.finditer(sql.lower()) if each.lastgroup), None)


def is_for_transaction(sql: str) -> bool:
    """Returns whether a statement takes a lock that ends with its transaction."""
    return bool((found := _search(sql)) and found["of_transaction"])


def taken_by(sql: str, transaction: Callable[[], IsHeld] | None) -> IsHeld | None:
    """Returns None unless a statement locks rows or takes an advisory lock.

    `transaction` returns a function that tells whether the present transaction is still open.
    """
    if (found := _search(sql)) is None:
        return None
    return transaction() if transaction and found["of_transaction"] else until_the_end


class Locks:
    """The locks of one request.

    Attributes:
        outer: The place of the function, if the request is a direct call that a lock can excuse.
        visits: The functions within which the request has written.
    """

    def __init__(self) -> None:
        self.outer = ""
        self.visits: set[Visit] = set()
        # Each lock by its statement or its key in a cache, with the functions that were running.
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
    """Returns the functions that every recorded caller enters with a lock.

    A test may call one of these directly. What that call runs counts as locked too.
    """
    found: set[str] = set()
    while True:
        free = {place for place, outer, is_locked in visits if not is_locked and outer not in found}
        if (locked := {place for place, *_ in visits} - free) == found:
            return found
        found = locked


def running_functions(frame: FrameType | None, outer: FrameType | None) -> Iterator[str]:
    """Yields the places of the application's frames from `frame` up to, but without, `outer`."""
    while frame is not None and frame is not outer:
        if sources.is_application(frame.f_code.co_filename):
            yield sources.place(frame.f_code)
        frame = frame.f_back
