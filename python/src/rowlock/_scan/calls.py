"""Records the tasks, commands, views and functions that a test calls directly, like requests.

A call begins at the outermost frame of the application, which may be that of a library's decorator
such as ``atomic``. The process forks there. The rows are read only before the first write, since
most calls have none, and the call has not changed them by then.
"""

from __future__ import annotations

import collections
import enum
import functools
import gc
import inspect
import itertools
from collections.abc import Callable, Iterable, Iterator
from json import dumps
from types import CellType, CodeType, FrameType, FunctionType, MethodType, SimpleNamespace
from typing import Any, NamedTuple

from rowlock._scan import answers, sources
from rowlock._scan.guard import guard
from rowlock._scan.recorder import Request, Response, databases, may_write, session
from rowlock._scan.sources import Source

METHOD = "call"

# The packages that run a task or a command. Production may do so twice at once.
_RUNNERS = tuple(
    """celery click django.core.management django.tasks django_tasks dramatiq flask.cli
    flask.testing huey rq typer""".split()
)
# The packages that only pass a call on, as `assertRaises` and `asyncio.run` do.
_MESSENGERS = ("_pytest.python_api", "_pytest.raises", "asyncio", "unittest.case")
_ORMS = ("django.contrib.auth", "django.db", "sqlalchemy", "sqlmodel")
# What these packages run is the setup of a test.
_SETUP = (*_ORMS, "_pytest", "django.test", "factory", "model_bakery", "polyfactory")

# With such an argument, the test has done a part of the reading, or decides on the transaction.
_MODEL_CLASSES = (("django.db.models.base", "Model"), ("django.db.models.query", "QuerySet"))
_SESSION_CLASSES = (
    ("sqlalchemy.engine.base", "Connection"),
    ("sqlalchemy.ext.asyncio.engine", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio.session", "AsyncSession"),
    ("sqlalchemy.orm.session", "Session"),
)
# The levels of containers and attributes in which they are looked for, and the objects on each.
_DEPTH_MAX = 4
_BREADTH_MAX = 1000

# The calls of one function that are looked at in one test, which may have a loop, and how many of
# them may write.
_CALLS_PER_TEST = 16
_WRITING_CALLS_PER_TEST = 4

_CALL_OUTER = "add a test of the request, task or command that calls it"
_MODEL_ARGUMENT = "it gets a model object, which its caller has read", _CALL_OUTER
_SESSION_ARGUMENT = "it gets a session, whose transaction belongs to its caller", _CALL_OUTER
_PRIVATE = "its name begins with an underscore, so it may rely on its caller's lock", _CALL_OUTER
_HELPER = "a helper of the test calls it, which counts as setup", "call it in the test itself"
_LIBRARY = "the test reaches it through a library, such as a form or a signal", _CALL_OUTER
_INNER = (
    "the tests also run it within a request or another call, whose lock it may rely on",
    "if production also runs it alone, scan its test alone",
)

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR

# The outermost frame of the running call.
frame: FrameType | None = None
_running: Call | None = None
_in_this_test: collections.Counter[object] = collections.Counter()


class Call(Request):
    """A call of the application's code.

    Attributes:
        target: The function or the class of the view, without its decorators.
        arguments: The value of each parameter, with those in ``*args`` under their positions.
        is_job: Whether it is a task or a command. Production calls any other function from its own
            code or for a request, perhaps in a transaction.
        request: The request of Django among its arguments. It is a view if it returns a response.
        obstacle_unless_view: Why it cannot be raced if it turns out to be no view.
        is_async: Whether `invoke` returns a coroutine.
        invoke: Calls the function again.
        earlier_calls: How many calls of the function its test has recorded before it.
    """

    def __init__(self, start: FrameType, target: FunctionType | type, caller: _Caller) -> None:
        self.target, self._retried = target, caller.retried
        self.arguments, self.invoke = _arguments(start, target), _invocation(start)
        name = _name(target, self.arguments)
        super().__init__(METHOD, name, on_any_thread=True)
        self.request: Any = next(filter(_is_django_request, self.arguments.values()), None)
        self.obstacle_unless_view: tuple[str, str] | None = None
        owner = _owner(target, self.arguments) or object
        is_in_command = sources.inherits(owner, "django.core.management.base", "BaseCommand")
        self.is_job = caller.is_runner or (is_in_command and target.__name__ == "handle")
        self._has_result = not (caller.is_runner or is_in_command)
        self.is_async = bool(start.f_code.co_flags & inspect.CO_COROUTINE)
        earlier = [each for each in getattr(session.test, "requests", ()) if each.route == name]
        self.earlier_calls = len(earlier)
        # It may be refused because of that call, and then races against it.
        self._follows_write = any(each.fork for each in earlier)

    def needs_state(self, sql: str) -> bool:
        return (self._follows_write or may_write(sql)) and super().needs_state(sql)

    def _find_database(self) -> None:
        """The first write decides."""

    def give_way(self) -> None:
        """The code that has sent a request is a helper of the test."""
        abandon()

    def status_for(self, value: object) -> int:
        """Returns the status with which it ends if it returns a value."""
        return answers.status_of(value) if self._has_result else answers.FINISHED

    def answer(self, run: Callable[[], object]) -> Response:
        """Returns the response for what `run` returns or raises."""
        try:
            value = run()
        except (Exception, SystemExit) as error:
            is_expected = self.hints["has_raised"]
            return answers.of_exception(error, is_expected=is_expected, retried=self._retried)
        return answers.of_value(value) if self._has_result else Response(answers.FINISHED)

    def replay(self) -> Response:
        return self.database.replay_call(self)


def begin_test() -> bool:
    """Returns whether the calls of a test may use a database."""
    _in_this_test.clear()
    return bool(databases)


def may_begin(code: CodeType) -> bool:
    """Returns whether a call can ever begin with this code. It is asked for every function."""
    flags = code.co_flags
    if flags & _GENERATOR or not flags & inspect.CO_OPTIMIZED:
        return False
    source = sources.of_file(code.co_filename)
    return source is Source.APPLICATION or (source is Source.LIBRARY and _is_wrapper(code))


def begin(start: FrameType) -> bool:
    """Begins to record a call if the test has made it, and returns whether it has."""
    global frame, _running
    # Most functions are not called by the test, and entering `guard` costs more than this check.
    if (caller := _caller(start)) is None:
        return False
    with guard:
        if found := _recognize(start, caller):
            call, obstacle = found
            frame, _running = start, call.__enter__(start)
            with call.guard():
                for database in databases:
                    database.watch(call)
            if obstacle:
                call.skip(*obstacle)
            call.pause(call.replay)
    return frame is start


def end(value: object, *, has_raised: bool) -> None:
    """Follows the return from `frame`."""
    # A process that the call has forked returns too.
    if (call := _running) is None or session.test is None:
        return
    try:
        _conclude(call, value, has_raised=has_raised)
    finally:
        _leave()


def _conclude(call: Call, value: object, *, has_raised: bool) -> None:
    has_written = any(map(may_write, call.statements))
    if not has_written and call.state is None:
        abandon()
        return
    call.status = answers.REFUSED if has_raised else call.status_for(value)
    call.hints["has_raised"] = has_raised
    # Its decorators have run it.
    if isinstance(call.target, FunctionType):
        call.inner_functions.discard(sources.place(call.target.__code__))
    with call.guard():
        strings = {name: each for name, each in call.arguments.items() if type(each) is str}
        call.contents.parameters.update(strings)
        call.contents.bodies.append(dumps(answers.outline(call.arguments)))
        for database in databases if call.is_wanted else ():
            database.end_call(call, value)
    if call.method == METHOD and call.obstacle_unless_view:
        call.skip(*call.obstacle_unless_view)


def abandon() -> None:
    """Forgets the running call, if there is one."""
    if (call := _running) is not None:
        call.statements.clear()
        _leave()
        if session.test and call in session.test.requests:
            session.test.requests.remove(call)


def _leave() -> None:
    global frame, _running
    call, frame, _running = _running, None, None
    if call is not None:
        call.__exit__()
        del call.arguments, call.invoke, call.request


def _recognize(start: FrameType, caller: _Caller) -> tuple[Call, tuple[str, str] | None] | None:
    """Returns the call that begins in a frame, and why it cannot be raced, if so."""
    if (target := _target(start)) is None:
        return None
    key = getattr(target, "__code__", target)
    _in_this_test[key] += 1
    if _in_this_test[key] > _CALLS_PER_TEST:
        return None
    call = Call(start, target, caller)
    if call.earlier_calls >= _WRITING_CALLS_PER_TEST or _is_orm_method(target, call.arguments):
        return None
    # A fork costs more than most calls.
    if session.writing_calls is not None and call.route not in session.writing_calls:
        return None
    if caller.has_library:
        return call, _LIBRARY
    obstacle = _obstacle_in(call.arguments.values())
    if call.is_job or not isinstance(target, FunctionType):
        return call, obstacle
    if call.request is not None:
        call.obstacle_unless_view = _obstacle_for_function(target, caller)
        return call, obstacle
    return call, obstacle or _obstacle_for_function(target, caller)


def _obstacle_for_function(function: FunctionType, caller: _Caller) -> tuple[str, str] | None:
    """Returns why a function that is no task, command or view is not raced, if so."""
    if caller.has_helper:
        return _HELPER
    if function.__name__.startswith("_") and function.__name__ != "__call__":
        return _PRIVATE
    return _INNER if sources.place(function.__code__) in session.inner_functions else None


class _Caller(NamedTuple):
    """What lies between a test and a function that it calls."""

    is_runner: bool
    has_helper: bool
    # Whether there is any other library, which may have read rows or taken a lock.
    has_library: bool
    # The classes of the exceptions after which a task is run again.
    retried: tuple[type, ...]


class _Link(enum.Enum):
    """The part that a module plays in the chain of calls from a test to a function."""

    # The application, an ORM or a fixture. What it calls is not called by the test.
    BARRIER = enum.auto()
    TEST = enum.auto()
    RUNNER = enum.auto()
    MESSENGER = enum.auto()
    LIBRARY = enum.auto()


@functools.cache
def _link(file: str, module: str | None) -> _Link:
    if (source := sources.of_file(file)) is not Source.LIBRARY:
        return _Link.TEST if source is Source.TEST else _Link.BARRIER
    if sources.is_in(module, _RUNNERS):
        return _Link.RUNNER
    if sources.is_in(module, _MESSENGERS):
        return _Link.MESSENGER
    return _Link.BARRIER if sources.is_in(module, _SETUP) else _Link.LIBRARY


def _caller(start: FrameType) -> _Caller | None:
    """Returns None if the function is called by the application, an ORM or a fixture."""
    is_runner = has_helper = has_library = False
    test = session.test
    outer, retried = start.f_back, ()
    while test and outer:
        code, module = outer.f_code, outer.f_globals.get("__name__")
        if code is test.function:
            return _Caller(is_runner, has_helper, has_library, retried)
        link = _link(code.co_filename, module if type(module) is str else None)
        if link is _Link.BARRIER:
            return None
        if link is _Link.TEST:
            has_helper = has_helper or not test.contains(code)
        elif link is _Link.RUNNER:
            is_runner = True
            if module == "celery.app.autoretry":
                retried = tuple(outer.f_locals.get("autoretry_for", ()))
        elif link is _Link.LIBRARY:
            has_library = True
        outer = outer.f_back
    return None


def _is_wrapper(code: CodeType) -> bool:
    """Returns whether a function has the form of those that decorators and ``as_view`` return."""
    return bool(code.co_flags & inspect.CO_VARARGS and set(code.co_freevars) - {"__class__"})


def _function(start: FrameType) -> FunctionType:
    """Returns a function like the one that runs in a frame, which does not refer to it."""
    code, variables = start.f_code, start.f_locals
    cells = (CellType(variables[n]) if n in variables else CellType() for n in code.co_freevars)
    return FunctionType(code, start.f_globals, closure=tuple(cells))


def _target(start: FrameType) -> FunctionType | type | None:
    """Returns the function or the class of the application that a frame runs or wraps."""
    seen: set[int] = set()

    def unwrap(candidate: object) -> FunctionType | type | None:
        if id(candidate) in seen:
            return None
        seen.add(id(candidate))
        if type(candidate) is MethodType:
            return unwrap(candidate.__func__)
        if type(candidate) is not FunctionType:
            is_own = issubclass(type(candidate), type) and _is_own_view(candidate)
            return candidate if is_own else None  # type: ignore[return-value]
        if _is_wrapper(candidate.__code__):
            cells = gc.get_referents(*candidate.__closure__ or ())
            if inner := next(filter(None, map(unwrap, cells)), None):
                return inner
        return candidate if sources.is_application(candidate.__code__.co_filename) else None

    return unwrap(_function(start))


def _is_own_view(kind: Any) -> bool:
    is_view = sources.inherits(kind, "django.views.generic.base", "View")
    return is_view and sources.of_class(kind) is Source.APPLICATION


def _owner(target: FunctionType | type, arguments: dict[str, object]) -> type | None:
    """Returns the class on which a method is called."""
    if not isinstance(target, FunctionType) or not arguments:
        return None
    first, parameter = next(iter(arguments.values())), target.__code__.co_varnames[:1]
    if parameter == ("cls",) and issubclass(type(first), type):
        return first  # type: ignore[return-value]
    return type(first) if parameter == ("self",) else None


def _name(target: FunctionType | type, arguments: dict[str, object]) -> str:
    owner = _owner(target, arguments)
    own = owner and next((k for k in owner.__mro__ if sources.of_class(k) is not Source.TEST), None)
    # Celery makes a class of a task, which has the name of the function.
    if own and own.__name__ != target.__name__ and hasattr(own, target.__name__):
        return f"{own.__module__}.{own.__name__}.{target.__name__}"
    return f"{target.__module__}.{target.__name__}"


def _is_orm_method(target: FunctionType | type, arguments: dict[str, object]) -> bool:
    """Returns whether it constructs an object, or overrides a method such as ``save``."""
    name = target.__name__
    if name.startswith(("__", "<")) and name != "__call__":
        return True
    bases = getattr(_owner(target, arguments), "__mro__", ())
    return any(name in vars(each) and sources.is_in(each.__module__, _ORMS) for each in bases)


def _parameters(start: FrameType) -> tuple[dict[str, object], tuple[Any, ...], dict[str, object]]:
    """Returns the positional arguments, those in ``*args``, and the keywords of a new frame."""
    code, variables = start.f_code, start.f_locals
    names = iter(code.co_varnames)
    positional = {name: variables[name] for name in itertools.islice(names, code.co_argcount)}
    keywords = {name: variables[name] for name in itertools.islice(names, code.co_kwonlyargcount)}
    rest = variables[next(names)] if code.co_flags & inspect.CO_VARARGS else ()
    if code.co_flags & inspect.CO_VARKEYWORDS:
        keywords.update(variables[next(names)])
    return positional, rest, keywords


def _arguments(start: FrameType, target: FunctionType | type) -> dict[str, object]:
    """Uses the names of the target, which tell a password. Those of a decorator do not."""
    positional, rest, keywords = _parameters(start)
    code = target.__code__ if isinstance(target, FunctionType) else start.f_code
    names = itertools.chain(code.co_varnames[: code.co_argcount], map(str, itertools.count()))
    return {**dict(zip(names, [*positional.values(), *rest], strict=False)), **keywords}


def _invocation(start: FrameType) -> Callable[[], Any]:
    positional, rest, keywords = _parameters(start)
    return functools.partial(_function(start), *positional.values(), *rest, **keywords)


def _is_django_request(value: object) -> bool:
    return sources.inherits(type(value), "django.http.request", "HttpRequest")


def _obstacle_in(arguments: Iterable[object]) -> tuple[str, str] | None:
    """Looks for a model object or a session. It asks for types only, as a value may be lazy."""
    kinds = set(map(type, _reachable(list(arguments))))
    if any(sources.inherits(kind, *each) for kind in kinds for each in _SESSION_CLASSES):
        return _SESSION_ARGUMENT
    for kind in kinds:
        is_mapped = any("_sa_class_manager" in vars(each) for each in kind.__mro__)
        if is_mapped or any(sources.inherits(kind, *each) for each in _MODEL_CLASSES):
            return _MODEL_ARGUMENT
    return None


def _reachable(level: list[object]) -> Iterator[object]:
    """Yields some values, and the contents of containers and of the project's own objects."""
    for _ in range(_DEPTH_MAX):
        yield from level
        level = gc.get_referents(*(each for each in level if _is_open(type(each))))[:_BREADTH_MAX]


def _is_open(kind: type) -> bool:
    if issubclass(kind, (dict, list, tuple, set, frozenset, SimpleNamespace, MethodType)):
        return True
    is_own = any(sources.of_class(each) is not Source.LIBRARY for each in kind.__mro__)
    return is_own and not issubclass(kind, type)
