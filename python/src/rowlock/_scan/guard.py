"""Keeps the errors of the scan's hooks away from the tests, and remembers them for the report.

A hook is any code of the scan that a test, its runner or the interpreter calls. It runs its own
work under `guard`, and the function that it wraps outside of it::

    with guard:
        note(arguments)
    return original(arguments)

The wrapped function then runs exactly once, and its exceptions are never caught. `Recording` takes
the `failures` after each test, skips the requests of that test, and makes the scan incomplete.

This module runs while a test has its mocks in place, so it calls no function of another module.
"""

from __future__ import annotations

from inspect import CO_VARARGS
from types import FrameType, TracebackType
from typing import NamedTuple

_PACKAGE = __file__.removesuffix("_scan/guard.py")


class Failure(NamedTuple):
    """An exception in a hook. The exception itself would keep the objects of its test alive.

    Attributes:
        kind: The name of its class.
        place: The innermost line of the scan, such as ``rowlock/_scan/sources.py:66``.
    """

    kind: str
    place: str


# The failures since the last call of `take_failures`, each with its first message.
failures: dict[Failure, str] = {}


class _Guard:
    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        return error is not None and contain(error)


guard = _Guard()


def contain(error: BaseException) -> bool:
    """Remembers an exception that a hook has caught, or returns false if it `is_interruption`.

    A hook that runs for every function call uses this in an ``except`` clause, which unlike
    `guard` costs nothing until there is an exception.
    """
    if is_interruption(error):
        return False
    place, entry = "an unknown place", error.__traceback__
    while entry:
        if entry.tb_frame.f_code.co_filename.startswith(_PACKAGE):
            place = _place(entry)
        entry = entry.tb_next
    failures.setdefault(Failure(type(error).__name__, place), _message(error))
    return True


def is_interruption(error: BaseException) -> bool:
    """Returns whether an exception is meant for the test, and only happened to arrive in a hook.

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


def _place(entry: TracebackType) -> str:
    return f"rowlock/{entry.tb_frame.f_code.co_filename.removeprefix(_PACKAGE)}:{entry.tb_lineno}"


def _is_signal_handler(frame: FrameType, caller: FrameType) -> bool:
    """Python passes a signal handler the frame that it interrupts, perhaps in ``*args``.

    Other variables do not count, since many libraries look up the frame of their caller.
    """
    code, variables = frame.f_code, frame.f_locals
    if code.co_filename.startswith(_PACKAGE):
        return False
    arguments = [variables.get(name) for name in code.co_varnames[: code.co_argcount]]
    if code.co_flags & CO_VARARGS:
        rest = variables.get(code.co_varnames[code.co_argcount + code.co_kwonlyargcount])
        arguments += rest if type(rest) is tuple else ()
    return any(each is caller for each in arguments)


def _message(error: BaseException) -> str:
    """Returns the first line. In the others, SQLAlchemy lists the parameters of a statement."""
    try:
        return str(error).strip().partition("\n")[0]
    except Exception:
        return ""
