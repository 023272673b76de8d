"""Keeps the errors and warnings of the scan's hooks away from the tests.

A hook is any code of the scan that a test, its runner or the interpreter calls. It runs its own
work under `guard`, and the function that it wraps outside of it::

    with guard:
        note(arguments)
    return original(arguments)

The wrapped function then runs exactly once, and its exceptions are never caught. An exception under
`guard` is suppressed and added to `failures`. After each test, `Recording` collects those, skips
the requests of that test, and reports the scan as incomplete. A warning under `guard` is dropped,
since the test may record warnings or turn them into errors.

This module runs while a test has its mocks in place, so it calls no function of another module.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from contextvars import ContextVar
from inspect import CO_VARARGS
from types import FrameType, TracebackType
from typing import Any, NamedTuple

_PACKAGE = __file__.removesuffix("_scan/guard.py")


class Failure(NamedTuple):
    """Identifies an exception that was raised in the scan's own code during a test.

    The exception itself is not stored, since its traceback would keep the test's objects alive.

    Attributes:
        kind: The name of the exception's class.
        place: The innermost line of this package in the traceback, such as
            ``rowlock/_scan/sources.py:66``.
    """

    kind: str
    place: str


# The exceptions in the scan's own code since the last call of `take_failures`, each with the
# message of its first occurrence.
failures: dict[Failure, str] = {}

# One entry for each `with guard:` block that this thread or task is in. The entry is the list of
# warning filters into which that block has inserted `_IGNORE`.
_entered: ContextVar[tuple[list[Any], ...]] = ContextVar("guards", default=())
# Since Python 3.14, a context may have filters of its own.
_get_filters = getattr(warnings, "_get_filters", lambda: warnings.filters)


class _WithinGuard:
    """Takes the place of the message pattern in a warning filter, and matches only under `guard`.

    The filters are global, so a real pattern would also hide warnings of the test's other threads
    and tasks.
    """

    def match(self, _: str) -> bool:
        return bool(_entered.get())


_IGNORE = ("ignore", _WithinGuard(), Warning, None, 0)


class _Guard:
    def __enter__(self) -> None:
        # `warnings.catch_warnings` would reset Python's record of the warnings that it has already
        # shown, so the test would get them again.
        filters: Any = _get_filters()
        filters.insert(0, _IGNORE)
        _entered.set((*_entered.get(), filters))

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        entered = _entered.get()
        _entered.set(entered[:-1])
        # Another thread may have reset the filters meanwhile.
        if entered and _IGNORE in entered[-1]:
            entered[-1].remove(_IGNORE)
        return error is not None and contain(error)


guard = _Guard()


def contain(error: BaseException) -> bool:
    """Adds an exception from the scan's own code to `failures`, and returns true.

    If the exception is meant for the test, as `KeyboardInterrupt` is, this only returns false, and
    the caller has to raise it again.

    A hook that runs for every function call uses this in an ``except`` clause, which unlike
    ``with guard`` adds no overhead until there is an exception.
    """
    if is_interruption(error):
        return False
    place, entry = "an unknown place", error.__traceback__
    while entry:
        if entry.tb_frame.f_code.co_filename.startswith(_PACKAGE):
            place = _place(entry)
        entry = entry.tb_next
    failures.setdefault(Failure(type(error).__name__, place), message_of(error))
    return True


def is_interruption(error: BaseException) -> bool:
    """Returns whether an exception is meant for the test, although the scan's code received it.

    Those are `KeyboardInterrupt`, `SystemExit`, the cancellation of a task, and whatever a signal
    handler raises, such as the `TimeoutError` of a time limit.
    """
    if not isinstance(error, Exception):
        return True
    caller, entry = None, error.__traceback__
    while entry:
        if caller and _is_signal_handler(entry.tb_frame, caller):
            return True
        caller, entry = entry.tb_frame, entry.tb_next
    return False


def take_failures() -> dict[Failure, str]:
    """Returns the `failures`, and forgets them. Other threads may add some meanwhile."""
    return {failure: failures.pop(failure) for failure in list(failures)}


def describe(failure: Failure, message: str) -> str:
    """Returns a text such as ``KeyError at rowlock/_scan/calls.py:20: 'name'``."""
    return f"{failure.kind} at {failure.place}" + (f": {message}" if message else "")


def text_of(value: object, convert: Callable[[Any], str] = str, fallback: str | None = None) -> str:
    """Converts an object of the test or the application, whose `str` or `repr` may raise.

    If it does, the result is `fallback`, or by default a text with the object's class and address.
    """
    try:
        return convert(value)
    except Exception as error:
        if is_interruption(error):
            raise
        return object.__repr__(value) if fallback is None else fallback


def _place(entry: TracebackType) -> str:
    return f"rowlock/{entry.tb_frame.f_code.co_filename.removeprefix(_PACKAGE)}:{entry.tb_lineno}"


def _is_signal_handler(frame: FrameType, caller: FrameType) -> bool:
    """Returns whether `frame` seems to run a signal handler that has interrupted `caller`.

    Python passes a signal handler the interrupted frame as an argument, perhaps in ``*args``. Other
    local variables are not examined, since many libraries look up the frame of their caller.
    """
    code, variables = frame.f_code, frame.f_locals
    if code.co_filename.startswith(_PACKAGE):
        return False
    arguments = [variables.get(name) for name in code.co_varnames[: code.co_argcount]]
    if code.co_flags & CO_VARARGS:
        rest = variables.get(code.co_varnames[code.co_argcount + code.co_kwonlyargcount])
        arguments += rest if type(rest) is tuple else ()
    return any(each is caller for each in arguments)


def message_of(error: BaseException) -> str:
    """Returns the first line of an exception's message.

    In the later lines, SQLAlchemy lists the parameters of a statement, which may be secrets.
    """
    return text_of(error, fallback="").strip().partition("\n")[0]
