"""Observes the function calls of a test, through `sys.monitoring` or `sys.setprofile`.

It has two purposes. It tells the module `calls` when a test's call into the application starts and
ends. In a scan of a pull request, it also notes which changed functions each request runs.

The interpreter reports these events, so no function is wrapped or replaced. Neither mechanism
displaces a debugger or coverage.py, which use `sys.settrace` or a tool identifier of their own.
"""

from __future__ import annotations

import atexit
import contextlib
import dis
import inspect
import sys
import threading
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

from rowlock._scan import calls, sources
from rowlock._scan.guard import contain, guard
from rowlock._scan.recorder import session
from rowlock._scan.sources import Source

# The tool identifiers of `sys.monitoring` that are not reserved for debuggers, profilers and such.
_TOOLS = (4, 3)
_VARARGS = inspect.CO_VARARGS

_PROFILER = (
    "The tests' direct calls of application functions were not recorded, because a profiler is "
    "running. To record them, run the tests without it."
)
_PROFILE_LOST = (
    "Some of the tests' direct calls of application functions may not have been recorded, because "
    "a test has started a profiler, overflowed the stack or been interrupted by a signal. Python "
    "3.12 and later do not have this limitation."
)

_monitoring: Any = getattr(sys, "monitoring", None)
_tool: int | None = None
_is_watching = False
_library_files: set[str] = set()
# The functions for which `sys.monitoring` still reports start events. Each value has the code,
# whether a test's call into the application may begin with it, and a description of its change if a
# pull request has changed it. The key is the `id` of the code, since hashing code is slow.
_monitored: dict[int, tuple[CodeType, bool, str | None]] = {}


@contextlib.contextmanager
def watching() -> Iterator[None]:
    """Records the running test's calls into the application, until the block ends.

    Under pytest, the fixtures run outside the block, so that they are not slowed down.
    """
    global _is_watching
    stack = contextlib.ExitStack()
    try:
        with guard:
            if session.test and calls.begin_test():
                _is_watching = True
                if not (_monitor() if _monitoring else _profile(stack)):
                    session.notes.add(_PROFILER)
        yield
    finally:
        with guard, stack:
            calls.abandon()
        # This has to follow `_stop_profiling`. Otherwise `_on_event` would uninstall itself first,
        # and `_stop_profiling` would report that the test has removed it.
        _is_watching = False


def follow_edits() -> bool:
    """Starts to note, on all threads, which functions of a pull request each request runs.

    Returns false if that is impossible because a profiler is running.
    """
    if _monitoring:
        return _monitor()
    if {sys.getprofile(), threading.getprofile()} - {None, _on_event_in_request}:
        return False
    if session.request_profile is None:
        # Remove the hook before shutdown, when code still runs although modules have been cleared.
        atexit.register(sys.setprofile, None)
    session.request_profile = _on_event_in_request
    sys.setprofile(_on_event_in_request)
    threading.setprofile(_on_event_in_request)
    return True


def _note_change(function: str) -> None:
    """Adds the name of a changed function to the running requests."""
    for request in list(session.running):
        if function not in request.functions and not _is_importing(sys._getframe()):
            request.functions.add(function)


def _is_importing(frame: FrameType | None) -> bool:
    """Returns whether `frame` runs as part of an import.

    A changed function that runs at import time, such as a decorator, is not attributed to the
    request that happens to trigger the import. It affects all other requests just as much.
    """
    while frame and frame.f_code.co_name != "_call_with_frames_removed":
        frame = frame.f_back
    return frame is not None


def _monitor() -> bool:
    """Turns on the events of `sys.monitoring`, which exists since Python 3.12.

    The events are not turned off between tests, because each change to them makes the interpreter
    instrument all code again, which is slow. Returns false if no tool identifier is free.
    """
    global _tool
    if _tool is None:
        _tool = next((each for each in _TOOLS if _monitoring.get_tool(each) is None), None)
        if _tool is None:
            return False
        events = _monitoring.events
        _monitoring.use_tool_id(_tool, "rowlock")
        _monitoring.register_callback(_tool, events.PY_START, _on_start)
        _monitoring.register_callback(_tool, events.PY_RETURN, _on_return)
        _monitoring.set_events(_tool, events.PY_START | events.PY_UNWIND)
        # Remove the hook before shutdown, when code still runs although modules have been cleared.
        atexit.register(_monitoring.set_events, _tool, events.NO_EVENTS)
    return True


def _on_start(code: CodeType, _offset: int) -> object:
    try:
        if (known := _monitored.get(id(code))) is None:
            known = code, calls.may_begin(code), session.edits.function(code)
            if not any(known[1:]):
                return _monitoring.DISABLE
            _monitored[id(code)] = known
        _, may_begin, change = known
        if may_begin and _is_watching and not session.running and calls.begin(sys._getframe(1)):
            _monitoring.set_local_events(_tool, code, _monitoring.events.PY_RETURN)
            _monitoring.register_callback(_tool, _monitoring.events.PY_UNWIND, _on_unwind)
        if change:
            _note_change(change)
    except Exception as error:
        if not contain(error):
            raise
    return None


def _on_return(_: CodeType, __: int, value: object) -> None:
    try:
        if sys._getframe(1) is calls.frame:
            calls.end(value, has_raised=False)
    except Exception as error:
        if not contain(error):
            raise


def _on_unwind(*_: object) -> None:
    try:
        if calls.frame is None:
            # This event cannot be limited to one function, and every exception causes it.
            _monitoring.register_callback(_tool, _monitoring.events.PY_UNWIND, None)
        elif sys._getframe(1) is calls.frame:
            calls.end(None, has_raised=True)
    except Exception as error:
        if not contain(error):
            raise


def _profile(stack: contextlib.ExitStack) -> bool:
    """Installs the profile function that detects calls before Python 3.12.

    Returns false if another profiler is running. `stack` gets the callbacks that uninstall it. A
    profile function slows down all code, so `Request` suspends this one during an HTTP request.
    """
    if {sys.getprofile(), threading.getprofile()} - {None, session.request_profile}:
        return False
    function = session.test and session.test.function
    if function and function.co_flags & inspect.CO_COROUTINE:
        # Django runs an asynchronous test on a new thread.
        threading.setprofile(_on_event)
        stack.callback(threading.setprofile, session.request_profile)
    session.profile = _on_event
    sys.setprofile(_on_event)
    stack.callback(_stop_profiling)
    return True


def _stop_profiling() -> None:
    if sys.getprofile() is _on_event:
        sys.setprofile(session.request_profile)
    else:
        # A test has replaced the profile function, or Python has removed it because an exception,
        # such as a `RecursionError`, was raised in it.
        session.notes.add(_PROFILE_LOST)


def _on_event(frame: FrameType, event: str, value: object) -> None:
    try:
        if event == "call":
            # Nearly all calls are from one library function to another, and end here.
            code = frame.f_code
            if code.co_filename in _library_files and not code.co_flags & _VARARGS:
                return
            if not _is_watching or not session.test:
                sys.setprofile(session.request_profile)
            elif sources.of_file(code.co_filename) is Source.LIBRARY and not code.co_freevars:
                _library_files.add(code.co_filename)
            elif not session.running and calls.may_begin(code) and _is_starting(frame):
                calls.begin(frame)
            _on_event_in_request(frame, event, value)
        elif event == "return" and frame is calls.frame:
            operation = _operation(frame)
            # A coroutine that suspends at an `await` also causes a "return" event, which is
            # ignored. Python 3.10 then points at the instruction before `YIELD_FROM`.
            if operation != "YIELD_VALUE" and _operation(frame, ahead=1) != "YIELD_FROM":
                calls.end(value, has_raised=operation != "RETURN_VALUE")
    except Exception as error:
        if not contain(error):
            raise


def _on_event_in_request(frame: FrameType, event: str, _: object) -> None:
    edits = session.edits
    if event == "call" and (frame.f_code.co_firstlineno in edits.lines or edits.constants):
        try:
            if name := edits.function(frame.f_code):
                _note_change(name)
        except Exception as error:
            if not contain(error):
                raise


def _is_starting(frame: FrameType) -> bool:
    """Returns whether a "call" event starts a function, instead of resuming a coroutine."""
    if frame.f_lasti < 0:
        return True
    return _operation(frame) == "RESUME" and frame.f_code.co_code[frame.f_lasti + 1] == 0


def _operation(frame: FrameType, ahead: int = 0) -> str | None:
    instruction = frame.f_code.co_code[frame.f_lasti + 2 * ahead :][:1]
    return dis.opname[instruction[0]] if instruction else None
