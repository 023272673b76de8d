"""Reports calls of a test's mocks as side effects, which a race must not duplicate.

For example, a test replaces a payment provider or a task queue by a mock, and asserts how it was
called. If racing requests call that mock twice, the customer would be charged twice. Only the mocks
whose calls the test inspects count. One that merely supplies a value, such as a clock, may be
called any number of times.

Which mocks a test inspects is known only when it has ended. The forks that replay its requests were
made before that, so they get this information later, through `Request.hints`.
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

# The attributes in which a mock records its calls. Every `assert_*` method reads one of them. Those
# in `_FAMILY_RECORDS` also list the calls of child mocks.
_OWN_RECORDS = "called call_count call_args call_args_list await_count await_args await_args_list"
_FAMILY_RECORDS = "mock_calls method_calls"
# The methods of a mock that read its call records only in order to add a call. Such a read does not
# mean that the test inspects the mock.
_BOOKKEEPERS = ("_increment_mock_call", "_execute_mock_call")

_LOGGING = frozenset(
    "critical debug error exception fatal getLogger get_logger info log print warn warning".split()
)

# The attribute in which the scan stores, on a mock, the name of what `patch` has replaced with it.
_TARGET = "_rowlock_target"

_installed: set[str] = set()
# In a fork that replays a request: how many more calls of each mock are reported as side effects,
# by the mock's `_key`.
_allowances: dict[str, float] = {}


def install() -> None:
    """Hooks into ``unittest.mock`` and ``mock``, if they have been imported by now."""
    for name in _MODULES:
        if name in sys.modules and name not in _installed:
            if not _installed:
                preloaders.append(lambda hints: _allowances.update(hints["effects"]))
            _installed.add(name)
            try:
                _watch_calls(sys.modules[name])
                _watch_records(sys.modules[name])
                _watch_patches(sys.modules[name])
                _stabilize_repr(sys.modules[name])
            except AttributeError:
                session.notes.add(
                    f"The scan does not support this version of `{name}`, so it cannot notice that "
                    "a race calls a mock too often. Please report this as a bug in Rowlock."
                )


def effects(test: Test) -> dict[str, float]:
    """Returns the mocks whose calls count as side effects when a test's requests are replayed.

    Those are the mocks that a request has called and the test has inspected. The result maps the
    key of each to the maximum number of calls that are reported for one request.
    """
    counts: dict[str, int] = {}
    called: dict[str, Any] = {}
    for request in test.requests:
        for key, count in collections.Counter(key for key, _ in request.mock_calls).items():
            counts[key] = max(count, counts.get(key, 0))
        called.update(request.mock_calls)
    return {
        # A mock with a configured result may only supply data, which a request that retries after a
        # conflict rightly fetches again. So calls beyond the number in the test do not count.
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
                # A list of answers is an iterator, which this call advances.
                request.has_changed_memory |= hasattr(type(mock.side_effect), "__next__")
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
        # All of these are properties already, except `method_calls`, for which `get` returns None.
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


def _stabilize_repr(module: ModuleType) -> None:
    """Makes the text of a mock the same in all forks, because a request may store that text.

    The text has the address of the mock, as in ``<Mock name='get().status' id='140'>``. Each fork
    may create a child mock at another address, so this shows that of the outermost ancestor.
    """
    original = module.NonCallableMock.__repr__

    @functools.wraps(original)
    def stable_repr(mock: Any) -> str:
        text: str = original(mock)
        return text.replace(str(id(mock)), str(id(_lineage(mock)[-1])))

    module.NonCallableMock.__repr__ = stable_repr


def _target(patch: Any) -> str:
    """Returns the name of the attribute that an active ``patch`` replaces.

    Unless it belongs to a module, it is qualified by its class or its object, as in ``Queue.put``.
    """
    name: str = patch.attribute
    if issubclass(type(patch.target), ModuleType):
        return name
    if issubclass(type(patch.target), type):
        return f"{patch.target.__name__}.{name}"
    # The name of an instance is known only if `patch` was given a dotted path, which is then the
    # argument of `patch.getter`. Otherwise the name of its class is used.
    [path] = getattr(patch.getter, "args", [type(patch.target).__name__])
    return f"{path.rpartition('.')[2]}.{name}"


def _lineage(mock: Any) -> list[Any]:
    """Returns a mock and its ancestors."""
    parent = mock._mock_new_parent
    return [mock] if parent is None else [mock, *_lineage(parent)]


def _full_name(mock: Any) -> str:
    """Returns the path from a mock's outermost ancestor to it, such as ``client().send``."""
    *children, root = _lineage(mock)
    steps = (each._mock_new_name for each in reversed(children))
    path = "".join(step if step == "()" else f".{step}" for step in steps)
    # A test may pass any object as the `name` of a mock.
    return text_of(root._mock_name or "mock") + path


def _key(mock: Any) -> str:
    """Returns a string that identifies a mock both in the test process and in its forks.

    It uses the ID of the outermost ancestor, because a child mock may be created after the fork,
    and then has a different ID in each process.
    """
    return f"{id(_lineage(mock)[-1])} {_full_name(mock)}"


def _is_inspected(test: Test, mock: Any) -> bool:
    if (id(mock), False) in test.inspected:
        return True
    if any((id(each), True) in test.inspected for each in _lineage(mock)):
        return True
    # A function that is mocked with `autospec` has its call records as plain attributes, whose
    # reads cannot be observed. So look for their names in the code of the test instead.
    names = set(test.function.co_names if test.function else ())
    records = f"{_OWN_RECORDS} {_FAMILY_RECORDS}".split()
    return mock._mock_delegate is not None and not names.isdisjoint(records)


def _result(mock: Any) -> object:
    """Returns the return value that the test has set, without creating a child mock."""
    value = vars(mock._mock_delegate or mock)
    result = value.get("return_value", value.get("_mock_return_value"))
    return None if type(result).__module__ in _MODULES else result


def _answers(mock: Any) -> bool:
    """Returns whether the test has given a mock a ``return_value`` or a ``side_effect``."""
    return _result(mock) is not None or mock.side_effect is not None


def _may_be_effect(mock: Any, *, has_arguments: bool) -> bool:
    name = _full_name(mock).rpartition(".")[2]
    if name in _LOGGING or name.startswith("__"):
        return False
    # A spy calls the real function, whose own side effects are observed instead.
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
    """Makes a mock whose ``side_effect`` is a list repeat the last item when the list runs out.

    The list has only as many items as the test needs, and a request may make more calls in a race.
    """
    remaining = getattr(mock.side_effect, "__dict__", {}).get("obj", mock.side_effect)
    if type(remaining) in (type(iter([])), type(iter(()))):
        if answers := remaining.__reduce__()[1][0]:
            mock.side_effect = itertools.chain(remaining, itertools.repeat(answers[-1]))


def _name(mock: Any, caller: FrameType | None) -> str:
    """Returns the name by which a report refers to a mock.

    That is the name of what it replaces, or else its own name, or else the name of a variable that
    refers to it.
    """
    name = _full_name(mock)
    root = _lineage(mock)[-1]
    own = _full_name(root)
    known = vars(root).get(_TARGET) or (own if root._mock_name else None)
    known = known or next(_variables(root, caller), own)
    return f"{known}{name.removeprefix(own)}"


def _variables(mock: Any, caller: FrameType | None) -> Iterator[str]:
    """Yields the names of the variables that refer to a mock.

    It searches the globals of the code that calls the mock, and then the test's local variables.
    """
    while caller and caller.f_globals.get("__name__") in _MODULES:
        caller = caller.f_back
    scopes = [caller.f_globals] if caller else []
    while caller:
        if sources.of_file(caller.f_code.co_filename) is sources.Source.TEST:
            scopes.append(dict(caller.f_locals))
        caller = caller.f_back
    return (variable for scope in scopes for variable, value in scope.items() if value is mock)
