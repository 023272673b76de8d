"""Turns the end of a direct call into a response, which a race compares like that of a request.

``reports/src/scan/calls.rs`` puts each status into words.
"""

from __future__ import annotations

import dis
import enum
import traceback
from json import dumps, loads
from types import TracebackType
from typing import Any

from rowlock._scan import sources
from rowlock._scan.guard import text_of
from rowlock._scan.paused import Response

RETURNED = 200
# These have their own status, since a call that gives way to another often says so with one.
_CONSTANTS = ((True, 201), (False, 202), (None, 203))
# The end of a task or a command, whose result is at most logged.
FINISHED = 204
REFUSED = 400
MISSING_ROW = 404
CRASHED = 500
RETRIES = 503

_DEPTH_MAX = 4


class MissingRow(Exception):
    """The row of an argument has been deleted, so a caller could not make the call."""


def status_of(value: object) -> int:
    return next((status for each, status in _CONSTANTS if value is each), RETURNED)


def of_value(value: object) -> Response:
    # Numbers are left out. A count of the rows at hand, or a balance that is read again after the
    # commit, depends on the order even in correct code.
    result = loads(dumps(outline(value)), parse_int=lambda _: "int")
    body = dumps({"result": result})
    return Response(status_of(value), body=body.encode())


def of_exception(error: BaseException, *, is_expected: bool, retried: Any = ()) -> Response:
    """`is_expected` is whether the call has raised an exception in its test too. Its queue runs it
    again after an exception of the classes `retried`.
    """
    kind = type(error)
    if kind is MissingRow:
        return Response(MISSING_ROW, body=b"the row of an argument does not exist")
    if not is_expected and (issubclass(kind, retried) or _is_retry(error.__traceback__)):
        return Response(RETRIES)
    if is_expected or _is_raised_by_application(error):
        # The message may have addresses and generated values.
        return Response(REFUSED, body=dumps({"exception": kind.__name__}).encode())
    traceback.print_exception(error)
    return Response(CRASHED)


def _is_retry(frames: TracebackType | None) -> bool:
    """Outside a worker, Celery's ``retry`` raises the exception that it was given."""
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("celery.app.task", "retry")
        for frame, _ in traceback.walk_tb(frames)
    )


def _is_raised_by_application(error: BaseException) -> bool:
    innermost = error.__traceback__
    while innermost and innermost.tb_next:
        innermost = innermost.tb_next
    if innermost is None or not sources.is_application(innermost.tb_frame.f_code.co_filename):
        return False
    operation = innermost.tb_frame.f_code.co_code[innermost.tb_lasti]
    return dis.opname[operation] == "RAISE_VARARGS" and not isinstance(error, AssertionError)


def outline(value: object, depth: int = 0) -> object:
    """Returns plain data as JSON has it, and of any other object the name of its type.

    It runs no code of the application. A `repr` may send a query, or contain an address.
    """
    kind = type(value)
    # Python refuses to write an integer with thousands of digits.
    if value is None or kind in (bool, str) or (kind is int and text_of(value, fallback="")):
        return value
    if issubclass(kind, enum.Enum):
        return vars(value).get("_name_")
    if depth < _DEPTH_MAX and (type(value) is list or type(value) is tuple):
        return [outline(each, depth + 1) for each in value]
    if depth < _DEPTH_MAX and type(value) is dict:
        return {str(outline(key)): outline(each, depth + 1) for key, each in value.items()}
    return kind.__name__
