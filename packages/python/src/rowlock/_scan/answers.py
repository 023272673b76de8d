"""Converts the return value or the exception of a function into an HTTP response.

A scan races the functions that tests call directly in the same way as HTTP requests, and compares
their responses. Each way in which a function can end therefore has a status code.
``reports/src/scan/calls.rs`` turns each code back into words for the report.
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
# These return values have their own status codes, because a function often returns one of them to
# say that it did not do its work, for example when a concurrent call got there first.
_CONSTANTS = ((True, 201), (False, 202), (None, 203))
# A task or a management command has returned. Its return value is not compared, since production at
# most logs it.
FINISHED = 204
REFUSED = 400
MISSING_ROW = 404
CRASHED = 500
RETRIES = 503

# The number of levels of lists, tuples and dictionaries in a return value that are compared.
_DEPTH_MAX = 4


class MissingRow(Exception):
    """The row of a model object among a function's arguments has been deleted.

    A real caller could not have loaded that object, so the function is not called.
    """


def status_of(value: object) -> int:
    return next((status for each, status in _CONSTANTS if value is each), RETURNED)


def of_value(value: object) -> Response:
    # Every integer is replaced by the string "int", so that it is not compared. Even correct code
    # can return a number that depends on the order of concurrent calls, such as a count of rows, or
    # a balance that it reads again after its commit.
    result = loads(dumps(outline(value)), parse_int=lambda _: "int")
    body = dumps({"result": result})
    return Response(status_of(value), body=body.encode())


def of_exception(error: BaseException, *, is_expected: bool, retried: Any = ()) -> Response:
    """Returns the response that represents an exception from a function in a race.

    Args:
        error: The exception.
        is_expected: Whether the same call also raised an exception when its test made it. The
            exception then counts as a deliberate rejection, and not as a crash.
        retried: The exception classes after which a task queue runs the function again.
    """
    kind = type(error)
    if kind is MissingRow:
        return Response(MISSING_ROW, body=b"the row of an argument does not exist")
    if not is_expected and (issubclass(kind, retried) or _is_retry(error.__traceback__)):
        return Response(RETRIES)
    if is_expected or _is_raised_by_application(error):
        # Only the class is compared, since the message may contain memory addresses and generated
        # values, which differ in every run.
        return Response(REFUSED, body=dumps({"exception": kind.__name__}).encode())
    traceback.print_exception(error)
    return Response(CRASHED)


def _is_retry(frames: TracebackType | None) -> bool:
    """Returns whether an exception has passed through Celery's ``Task.retry``.

    Outside a worker, that method raises the exception that it was given instead of ``Retry``, so
    only the traceback shows that the task has asked to be retried.
    """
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
    """Converts a value to data that JSON can represent.

    None, Booleans, strings and integers are kept. Lists, tuples and dictionaries are converted
    recursively, up to a fixed depth. A member of an enum becomes its name, and any other object
    becomes the name of its type.

    No code of the application is run. In particular `repr` is not used, since it may send a query
    or include a memory address.
    """
    kind = type(value)
    # `str` raises an error for an integer with thousands of digits, so JSON could not encode it.
    if value is None or kind in (bool, str) or (kind is int and text_of(value, fallback="")):
        return value
    if issubclass(kind, enum.Enum):
        return vars(value).get("_name_")
    if depth < _DEPTH_MAX and (type(value) is list or type(value) is tuple):
        return [outline(each, depth + 1) for each in value]
    if depth < _DEPTH_MAX and type(value) is dict:
        return {str(outline(key)): outline(each, depth + 1) for key, each in value.items()}
    return kind.__name__
