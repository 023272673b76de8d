"""Finds the functions that run under a lock which one of their callers has taken.

A test may call such a function directly, without the lock. A race of that call would be a false
alarm. The first pass therefore notes, for each write, which of the running functions were entered
with a lock.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from types import FrameType

from rowlock._scan import sources

# The adapters add the clause to a query if its ORM has left it out for SQLite.
_LOCK = re.compile(
    r" (?:(?P<rows>for (?:no key )?update)\b|(?:pg_(?:try_)?advisory_(?:xact_)?|get_)lock *\()"
)

IsHeld = Callable[[], bool]


def until_the_end() -> bool:
    """Stands for a lock whose release is not observed, such as an entry in a cache."""
    return True


def taken_by(sql: str, transaction: Callable[[], IsHeld] | None) -> IsHeld | None:
    """Returns None unless a statement locks rows or takes an advisory lock.

    `transaction` returns a function that tells whether the present transaction is still open.
    """
    if (found := _LOCK.search(sql.lower().replace("\n", " "))) is None:
        return None
    return transaction() if transaction and found["rows"] else until_the_end


class Locks:
    """The locks of one request.

    Attributes:
        functions: For the `sources.place` of each function within which the request has written,
            whether it always held a lock that it had taken before it entered that function.
    """

    def __init__(self) -> None:
        self.functions: dict[str, bool] = {}
        # Each lock, with the frames that were already running when it was taken.
        self._taken: list[tuple[IsHeld, set[FrameType]]] = []

    def take(self, is_held: IsHeld, stack: Iterable[FrameType]) -> None:
        # Of two locks that are never released, the later one covers no further function.
        if all(each is not until_the_end for each, _ in self._taken):
            self._taken.append((is_held, set(stack)))

    def note_write(self, stack: Iterable[FrameType]) -> None:
        self._taken = [lock for lock in self._taken if lock[0]()]
        for frame in stack:
            is_locked = any(frame not in running for _, running in self._taken)
            merge(self.functions, {sources.place(frame.f_code): is_locked})

    def release(self) -> None:
        """Lets go of the frames, which would keep the objects of the request alive."""
        self._taken.clear()


def merge(functions: dict[str, bool], others: dict[str, bool]) -> None:
    """Adds other `Locks.functions`. One caller without a lock outweighs all that have one."""
    for place, is_locked in others.items():
        functions[place] = is_locked and functions.get(place, True)


def application_frames(frame: FrameType | None, outer: FrameType | None) -> Iterator[FrameType]:
    """Yields the frames of the application from `frame` up to `outer`, which is left out."""
    while frame is not None and frame is not outer:
        if sources.is_application(frame.f_code.co_filename):
            yield frame
        frame = frame.f_back
