"""Tells `calls` when a function starts and ends, and a request which changed functions it runs.

The interpreter reports that, so no name, function or frame is replaced, and a test cannot notice.
Neither `sys.monitoring` nor a profile function takes the place of a debugger or of coverage.py.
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

# The identifiers of tools that `sys.monitoring` reserves for no purpose.
_TOOLS = (4, 3)
_VARARGS = inspect.CO_VARARGS

_PROFILER = "Direct calls were not recorded, because a profiler is running."
_PROFILE_LOST = (
    "Some direct calls may not have been recorded, because a test has started a profiler, "
    "overflowed the stack or been interrupted by a signal."
)

_monitoring: Any = getattr(sys, "monitoring", None)
_tool: int | None = None
_is_watching = False
_library_files: set[str] = set()
# The functions whose starts `sys.monitoring` still reports. Each has its code, whether a call may
# begin with it, and its name if it has changed. The key is the ID of the code, whose hash is slow.
_monitored: dict[int, tuple[CodeType, bool, str | None]] = {}


@contextlib.contextmanager
def watching() -> Iterator[None]:
    """Records the calls of the running test. Its fixtures need not be slowed down."""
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
        # If this came first, `_on_event` would remove itself, which `_stop_profiling` would report.
        _is_watching = False


def follow_edits() -> bool:
    """Makes the requests of all threads note the changed functions. Returns false if it cannot."""
    if _monitoring:
        return _monitor()
    if {sys.getprofile(), threading.getprofile()} - {None, _on_event_in_request}:
        return False
    if session.request_profile is None:
        # The interpreter clears the modules while it still runs code.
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
    """A decorator runs in the request that happens to import the views, but affects all others."""
    while frame and frame.f_code.co_name != "_call_with_frames_removed":
        frame = frame.f_back
    return frame is not None


def _monitor() -> bool:
    """Since Python 3.12. The events stay on, because each change makes all code slow again."""
    global _tool
    if _tool is None:
        _tool = next((each for each in _TOOLS if _monitoring.get_tool(each) is None), None)
        if _tool is None:
            return False
        events = _monitoring.events
        _monitoring.use_tool_id(_tool, "rowlock")
        _monitoring.register_callback(_tool, events.PY_START, _on_start)
        _monitoring.register_callback(_tool, events.PY_RETURN, _on_return)
        _monitoring.register_callback(_tool, events.PY_UNWIND, _on_unwind)
        _monitoring.set_events(_tool, events.PY_START | events.PY_UNWIND)
        # The interpreter clears the modules while it still runs code.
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
        if calls.frame and sys._getframe(1) is calls.frame:
            calls.end(None, has_raised=True)
    except Exception as error:
        if not contain(error):
            raise


def _profile(stack: contextlib.ExitStack) -> bool:
    """Before Python 3.12. This slows down all code, so a request turns it off while it runs."""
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
        # Python also removes a profile function through which an exception has passed.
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
            # Python 3.10 steps back, in order to repeat the instruction that waits.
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
    """Returns false for a coroutine that resumes."""
    if frame.f_lasti < 0:
        return True
    return _operation(frame) == "RESUME" and frame.f_code.co_code[frame.f_lasti + 1] == 0


def _operation(frame: FrameType, ahead: int = 0) -> str | None:
    instruction = frame.f_code.co_code[frame.f_lasti + 2 * ahead :][:1]
    return dis.opname[instruction[0]] if instruction else None
