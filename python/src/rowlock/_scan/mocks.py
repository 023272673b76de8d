"""Turns the calls of the mocks that a test inspects into effects of a race.

A test replaces a payment or a task queue by a mock, and asserts how it was called. A mock that
merely answers a question, such as a clock, may be called any number of times.

Which mocks a test inspects is known only after it, so the forks learn that from their hints.
"""

from __future__ import annotations

import collections
import datetime
import functools
import itertools
import sys
from collections.abc import Iterator
from types import FrameType, ModuleType
from typing import Any

from rowlock._scan import paused, sources
from rowlock._scan.guard import guard, text_of
from rowlock._scan.recorder import Test, preloaders, session

_MODULES = ("unittest.mock", "mock.mock")

# Every `assert_*` method reads one of these. The second kind also lists the calls of children.
_OWN_RECORDS = "called call_count call_args call_args_list await_count await_args await_args_list"
_FAMILY_RECORDS = "mock_calls method_calls"
# The methods of a mock that read them in order to add a call.
_BOOKKEEPERS = ("_increment_mock_call", "_execute_mock_call")

_LOGGING = frozenset(
    "critical debug error exception fatal getLogger get_logger info log print warn warning".split()
)

# The attribute in which a mock keeps the name of what it replaces.
_TARGET = "_rowlock_target"

_installed: set[str] = set()
# In a fork, how many more calls of each mock are effects, by its key.
_allowances: dict[str, float] = {}


def install() -> None:
    """Hooks into the libraries of mocks that have been imported so far."""
    for name in _MODULES:
        if name in sys.modules and name not in _installed:
            if not _installed:
                preloaders.append(lambda hints: _allowances.update(hints["effects"]))
            _installed.add(name)
            try:
                _watch_calls(sys.modules[name])
                _watch_records(sys.modules[name])
                _watch_patches(sys.modules[name])
            except AttributeError:
                session.notes.add(f"Calls of mocks are not compared with this version of `{name}`.")


def effects(test: Test) -> dict[str, float]:
    """Returns the key of each mock whose calls are effects, and how many of one request count."""
    counts: dict[str, int] = {}
    called: dict[str, Any] = {}
    for request in test.requests:
        for key, count in collections.Counter(key for key, _ in request.mock_calls).items():
            counts[key] = max(count, counts.get(key, 0))
        called.update(request.mock_calls)
    return {
        # A request that retries after a conflict asks again, so its further calls are in order.
        key: counts[key] if _answers(mock) else float("inf")
        for key, mock in called.items()
        if _is_inspected(test, mock)
    }


def _watch_calls(module: ModuleType) -> None:
    original = module.CallableMixin._increment_mock_call

    @functools.wraps(original)
    def _increment_mock_call(mock: Any, /, *arguments: Any, **keywords: Any) -> None:
        with guard:
            if paused.is_replaying():
                _replay_call(mock, sys._getframe(1))
            elif request := next((each for each in session.running if each.is_recording), None):
                if _may_be_effect(mock, has_arguments=bool(arguments or keywords)):
                    request.mock_calls.append((_key(mock), mock))
        original(mock, *arguments, **keywords)

    module.CallableMixin._increment_mock_call = _increment_mock_call


def _watch_records(module: ModuleType) -> None:
    def watched(name: str, original: Any) -> property:
        def read(mock: Any) -> Any:
            with guard:
                if session.test and sys._getframe(1).f_code.co_name not in _BOOKKEEPERS:
                    session.test.inspected[id(mock), name in _FAMILY_RECORDS.split()] = mock
            return original.fget(mock) if original else vars(mock)[name]

        def write(mock: Any, value: object) -> None:
            vars(mock)[name] = value

        return property(read, original.fset if original else write)

    for name in f"{_OWN_RECORDS} {_FAMILY_RECORDS}".split():
        owner = module.AsyncMockMixin if name.startswith("await") else module.NonCallableMock
        # Only `method_calls` is no property.
        setattr(owner, name, watched(name, vars(owner).get(name)))


def _watch_patches(module: ModuleType) -> None:
    original = module._patch.__enter__

    @functools.wraps(original)
    def enter(patch: Any) -> Any:
        mock = original(patch)
        with guard:
            is_mock = issubclass(type(mock), module.NonCallableMock)
            if is_mock and mock._mock_name in (None, patch.attribute):
                vars(mock).setdefault(_TARGET, _target(patch))
        return mock

    module._patch.__enter__ = enter


def _target(patch: Any) -> str:
    """Names what an active patch replaces, with the class or the object that it belongs to."""
    name: str = patch.attribute
    if issubclass(type(patch.target), ModuleType):
        return name
    if issubclass(type(patch.target), type):
        return f"{patch.target.__name__}.{name}"
    # An object has a name only if `patch` was given a path, which its getter then holds.
    [path] = getattr(patch.getter, "args", [type(patch.target).__name__])
    return f"{path.rpartition('.')[2]}.{name}"


def _lineage(mock: Any) -> list[Any]:
    """Returns a mock and its ancestors."""
    parent = mock._mock_new_parent
    return [mock] if parent is None else [mock, *_lineage(parent)]


def _full_name(mock: Any) -> str:
    """Returns a name such as ``client().send``. A test may have named the root with any object."""
    *children, root = _lineage(mock)
    steps = (each._mock_new_name for each in reversed(children))
    path = "".join(step if step == "()" else f".{step}" for step in steps)
    return text_of(root._mock_name or "mock") + path


def _key(mock: Any) -> str:
    """Identifies a mock in all forks. A child mock may be created only during the request."""
    return f"{id(_lineage(mock)[-1])} {_full_name(mock)}"


def _is_inspected(test: Test, mock: Any) -> bool:
    if (id(mock), False) in test.inspected:
        return True
    if any((id(each), True) in test.inspected for each in _lineage(mock)):
        return True
    # With `autospec`, a function has the records as plain attributes, whose use cannot be seen.
    names = set(test.function.co_names if test.function else ())
    records = f"{_OWN_RECORDS} {_FAMILY_RECORDS}".split()
    return mock._mock_delegate is not None and not names.isdisjoint(records)


def _result(mock: Any) -> object:
    """Returns the return value that the test has set, without creating a child mock."""
    value = vars(mock._mock_delegate or mock)
    result = value.get("return_value", value.get("_mock_return_value"))
    return None if type(result).__module__ in _MODULES else result


def _answers(mock: Any) -> bool:
    """Returns whether the test has told a mock what to return."""
    return _result(mock) is not None or mock.side_effect is not None


def _may_be_effect(mock: Any, *, has_arguments: bool) -> bool:
    name = _full_name(mock).rpartition(".")[2]
    if name in _LOGGING or name.startswith("__"):
        return False
    # A spy passes the call on, so the effects of the real function are seen.
    if mock._mock_wraps is not None or hasattr(mock._mock_delegate, "spy_return"):
        return False
    is_clock = issubclass(type(_result(mock)), datetime.date)
    return not is_clock and (has_arguments or not _answers(mock))


def _replay_call(mock: Any, caller: FrameType | None) -> None:
    _repeat_last_answer(mock)
    if _allowances.get(key := _key(mock), 0) > 0:
        _allowances[key] -= 1
        # The arguments are left out, since they may be secrets, or differ in every run.
        paused.report(f"{_name(mock, caller)} called")


def _repeat_last_answer(mock: Any) -> None:
    """A list in `side_effect` is as long as the test needs it, and a race may need more."""
    remaining = getattr(mock.side_effect, "__dict__", {}).get("obj", mock.side_effect)
    if type(remaining) in (type(iter([])), type(iter(()))):
        if answers := remaining.__reduce__()[1][0]:
            mock.side_effect = itertools.chain(remaining, itertools.repeat(answers[-1]))


def _name(mock: Any, caller: FrameType | None) -> str:
    """Returns the name of what it replaces, its own, or else that of a variable that holds it."""
    name = _full_name(mock)
    root = _lineage(mock)[-1]
    own = _full_name(root)
    known = vars(root).get(_TARGET) or (own if root._mock_name else None)
    known = known or next(_variables(root, caller), own)
    return f"{known}{name.removeprefix(own)}"


def _variables(mock: Any, caller: FrameType | None) -> Iterator[str]:
    """Yields the names by which its caller, and then the test, know a mock."""
    while caller and caller.f_globals.get("__name__") in _MODULES:
        caller = caller.f_back
    scopes = [caller.f_globals] if caller else []
    while caller:
        if sources.of_file(caller.f_code.co_filename) is sources.Source.TEST:
            scopes.append(dict(caller.f_locals))
        caller = caller.f_back
    return (variable for scope in scopes for variable, value in scope.items() if value is mock)
