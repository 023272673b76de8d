"""Records every call from a test into the application that writes, like a request.

In a race, the scan acts as the caller: it first loads the rows of the model objects that it passes.
A function is left out if all its recorded callers hold a lock; see `locks`.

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
from collections.abc import Callable, Iterator
from io import FileIO
from json import dumps
from types import CellType, CodeType, FrameType, FunctionType, MethodType, SimpleNamespace
from typing import Any, NamedTuple

from rowlock._scan import answers, locks, sources
from rowlock._scan.guard import guard
from rowlock._scan.recorder import Request, Response, databases, may_write, session
from rowlock._scan.sources import Source

METHOD = "call"

# The packages that run a task or a command. Production may do so twice at once.
_RUNNERS = tuple(
    """celery click django.core.management django.tasks django_tasks dramatiq flask.cli
    flask.testing huey rq typer""".split()
)
# The test does not call what these modules run: a fixture, a part of a request or of a login, a
# callback of `on_commit`, or a listener in the middle of a flush.
_BARRIERS = tuple(
    """_pytest.fixtures django.db.backends django.test.client django.test.testcases
    sqlalchemy""".split()
)
# The variable that marks the frame of `Test.library_call`.
_HAS_WRITTEN = "_rowlock_has_written"

# The levels of containers and attributes in which model objects and sessions are looked for, and
# the objects on each.
_DEPTH_MAX = 4
_BREADTH_MAX = 1000

# The calls of one function that are looked at in one test, which may have a loop, and how many of
# them may write.
_CALLS_PER_TEST = 16
_WRITING_CALLS_PER_TEST = 4

_LOCKED = (
    "every request or call that runs it in the tests takes a lock first",
    "if production also runs it alone, scan its test alone",
)
_LOCKED_BY_TEST = (
    "its test takes a lock before it calls it",
    "if production calls it without a lock, do so in a test too",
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
        is_internal: Whether it is private, gets a session, leaves a commit to its caller or may run
            under a lock of its test. Unless it is a job, it then relies on some caller.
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
        owner = _owner(target, self.arguments) or object
        is_in_command = sources.inherits(owner, "django.core.management.base", "BaseCommand")
        self.is_job = caller.is_runner or (is_in_command and target.__name__ == "handle")
        self.is_internal = target.__name__.startswith("_") and not target.__name__.endswith("__")
        if isinstance(target, FunctionType) and not self.is_job:
            self.locks.outer = sources.place(target.__code__)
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

    def objects(self) -> Iterator[object]:
        """Yields its arguments and their contents. A value may be lazy, so test only its type."""
        return _reachable(list(self.arguments.values()))

    def load_arguments(self, load: Callable[[], bool]) -> None:
        """Runs the queries with which a caller would get the arguments, at the start of a run.

        `load` returns whether all rows still exist. Otherwise this raises `answers.MissingRow`.
        Such a query can be the check of a race, so its call stack gets the function's definition.
        """
        if isinstance(self.target, FunctionType):
            code = self.target.__code__
            at_definition = (lambda load: load()).__code__.replace(
                co_filename=code.co_filename, co_name=code.co_name, co_firstlineno=_def_line(code)
            )
            load = functools.partial(FunctionType(at_definition, self.target.__globals__), load)
        if not load():
            raise answers.MissingRow

    def message(self) -> dict[str, object]:
        loads_at = None
        if self.hints.get("loads_arguments") and isinstance(self.target, FunctionType):
            loads_at = self.target.__code__.co_name, _def_line(self.target.__code__)
        caller = {"is_internal": self.is_internal and not self.is_job, "loads_at": loads_at}
        return {**super().message(), "caller": caller}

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
    if (source := sources.of_file(code.co_filename)) is not Source.LIBRARY:
        return source is Source.APPLICATION
    # The wrappers within Django's ORM run for every query, and are not applied to the application.
    return _is_wrapper(code) and "/django/db/" not in code.co_filename


def begin(start: FrameType) -> bool:
    """Begins to record a call if the test has made it, and returns whether it has."""
    global frame, _running
    # Most functions are not called by the test, and entering `guard` costs more than this check.
    if (caller := _caller(start)) is None:
        return False
    with guard:
        if call := _recognize(start, caller):
            frame, _running = start, call.__enter__(start)
            held = [each for each in getattr(session.test, "own_locks", ()) if each()]
            # A lock whose release is not observed may be gone by now, and so excuses no call.
            call.is_internal |= bool(held)
            if not call.is_job and any(each is not locks.until_the_end for each in held):
                call.skip(*_LOCKED_BY_TEST)
            if call.locks.outer in session.locked_functions:
                call.skip(*_LOCKED)
            with call.guard():
                for database in databases:
                    database.watch(call)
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
    with call.guard():
        for database in () if has_raised else databases:
            database.record_deferred_writes(call)
    has_written = any(map(may_write, call.statements))
    if not has_written and call.state is None:
        abandon()
        return
    _note_library_call(frame and frame.f_back)
    call.status = answers.REFUSED if has_raised else call.status_for(value)
    call.hints["has_raised"] = has_raised
    with call.guard():
        strings = {name: each for name, each in call.arguments.items() if type(each) is str}
        call.contents.parameters.update(strings)
        call.contents.bodies.append(dumps(answers.outline(call.arguments)))
        for database in databases if call.is_wanted else ():
            database.end_call(call, value)


def note_other_statement(
    sql: str, sender: FrameType, transaction: Callable[[], locks.IsHeld] | None = None
) -> None:
    """Like `recorder.record`, for a statement of a test that belongs to no request or call."""
    is_held = None if may_write(sql) else locks.taken_by(sql, transaction)
    if is_held and session.test:
        session.test.own_locks.append(is_held)
    if is_held or may_write(sql):
        _note_library_call(sender)


def _note_library_call(inner: FrameType | None) -> None:
    if session.test and (outermost := _library_call(inner)):
        # A reference would keep its objects alive after its return, and its ID may be reused.
        session.test.library_call = id(outermost)
        outermost.f_locals[_HAS_WRITTEN] = True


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


def _recognize(start: FrameType, caller: _Caller) -> Call | None:
    """Returns the call that begins in a frame, if it is to be recorded."""
    if (target := _target(start)) is None:
        return None
    key = getattr(target, "__code__", target)
    _in_this_test[key] += 1
    if _in_this_test[key] > _CALLS_PER_TEST:
        return None
    call = Call(start, target, caller)
    if call.earlier_calls >= _WRITING_CALLS_PER_TEST:
        return None
    # A fork costs more than most calls.
    if session.writing_calls is not None and call.route not in session.writing_calls:
        return None
    return call


class _Caller(NamedTuple):
    """What lies between a test and a function that it calls."""

    is_runner: bool
    # The classes of the exceptions after which a task is run again.
    retried: tuple[type, ...]


class _Link(enum.Enum):
    """The part that a module plays in the chain of calls from a test to a function."""

    # The application, or one of the `_BARRIERS`. What it calls is not called by the test.
    BARRIER = enum.auto()
    TEST = enum.auto()
    RUNNER = enum.auto()
    LIBRARY = enum.auto()


def _link(running: FrameType) -> _Link:
    module = running.f_globals.get("__name__")
    return _link_of_module(running.f_code.co_filename, module if type(module) is str else None)


@functools.cache
def _link_of_module(file: str, module: str | None) -> _Link:
    if (source := sources.of_file(file)) is not Source.LIBRARY:
        return _Link.TEST if source is Source.TEST else _Link.BARRIER
    if sources.is_in(module, _RUNNERS):
        return _Link.RUNNER
    return _Link.BARRIER if sources.is_in(module, _BARRIERS) else _Link.LIBRARY


def _library_call(inner: FrameType | None) -> FrameType | None:
    """Returns the frame through which the nearest test code or runner has reached `inner`."""
    outermost = None
    while inner and _link(inner) not in (_Link.TEST, _Link.RUNNER):
        outermost, inner = inner, inner.f_back
    # The variables of a module or a class are no place for a mark.
    is_function = outermost and outermost.f_code.co_flags & inspect.CO_OPTIMIZED
    return outermost if inner and is_function else None


def _caller(start: FrameType) -> _Caller | None:
    """Returns None unless the test calls the function, perhaps through helpers and libraries.

    Such a library must not have written or locked yet. For example, ``objects.create`` calls a
    model's ``save``, but production cannot run a receiver of ``post_save`` twice for one new row.
    """
    test = session.test
    outer, is_runner, retried = start.f_back, False, ()
    while test and outer:
        if id(outer) == test.library_call and _HAS_WRITTEN in outer.f_locals:
            return None
        if outer.f_code is test.function:
            return _Caller(is_runner, retried)
        if (link := _link(outer)) is _Link.BARRIER:
            return None
        if link is _Link.RUNNER:
            is_runner = True
            if outer.f_globals.get("__name__") == "celery.app.autoretry":
                retried = tuple(outer.f_locals.get("autoretry_for", ()))
        outer = outer.f_back
    return None


@functools.cache
def _def_line(code: CodeType) -> int:
    """Returns the line of ``def``. The first line of the code is that of its first decorator."""
    first = code.co_firstlineno
    try:
        with FileIO(code.co_filename) as file:
            lines = file.read().splitlines()[first - 1 :]
    except OSError:
        return first
    head = f"def {code.co_name}".encode()
    return next((number for number, line in enumerate(lines, first) if head in line), first)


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
