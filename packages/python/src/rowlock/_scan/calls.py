"""Records the *direct calls* of a test, so that they can be raced like HTTP requests.

A direct call is a call from a test to a function of the application, such as ``invoice.pay()``. It
is recorded only if it writes to the database.

In a race, the scan takes the place of the function's real caller: it first reloads the model
objects among the arguments from the database. If all other callers of the function in the tests
hold a lock, its findings are only notes; see `locks`.

A call begins at the outermost frame of the application, or at the frame of a library's decorator
around it, such as ``atomic``. The test process forks at that point, so that the call can be
replayed. The rows of the database are read later, just before the first write. Most calls never
write, and until then the call has not changed the rows.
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
from rowlock._scan.recorder import Forking, Request, Response, databases, may_write, session
from rowlock._scan.sources import Source

METHOD = "call"

# The packages that run a background task or a command-line command. Production may run the same
# task or command twice at once.
_RUNNERS = tuple(
    """celery click django.core.management django.tasks django_tasks dramatiq flask.cli
    flask.testing huey rq typer""".split()
)
# An application function that is called through one of these modules does not count as called by
# the test. It is part of a fixture, of a request or a login of the test client, of an `on_commit`
# callback, or of an event listener in the middle of a flush.
_BARRIERS = tuple(
    """_pytest.fixtures django.db.backends django.test.client django.test.testcases
    sqlalchemy""".split()
)
# Parts of the paths of the files whose wrappers serve only Django's own internals.
_PLUMBING = tuple(
    """/django/db/ /django/test/testcases.py /django/utils/asyncio.py /django/utils/deconstruct.py
    /django/utils/functional.py""".split()
)
# The name of a local variable that is put into the frame of a library function once that function
# has written or locked rows. `Test.library_call` has the ID of that frame.
_HAS_WRITTEN = "_rowlock_has_written"

# The limits of the search for model objects and sessions among the arguments of a call: how many
# levels of containers and attributes it visits, and how many objects on each level.
_DEPTH_MAX = 4
_BREADTH_MAX = 1000

# A test may call a function in a loop. This limits how many calls of one function are examined in
# one test.
_CALLS_PER_TEST = 16

# A call may change its arguments, so the process has to fork before it, which is slower than most
# calls. That stops for a function after this many of its forks were useless and none was useful. If
# a race needs a later call after all, its test runs again.
_USELESS_FORKS_MAX = 2

# A reason for skipping a call, with its advice.
_LOCKED_BY_TEST = (
    "the test takes a lock before it calls the function",
    "if production calls the function without a lock, add a test that does the same",
)

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR

# The outermost frame of the call that is being recorded, if there is one.
frame: FrameType | None = None
_running: Call | None = None
_in_this_test: collections.Counter[object] = collections.Counter()
# The number of useless forks for each function, and the functions that have had a useful one.
_useless_forks: collections.Counter[str] = collections.Counter()
_useful: set[str] = set()


class Call(Request):
    """A call from a test to a function of the application, which is raced like an HTTP request.

    Attributes:
        target: The called function without its decorators, or the class of a class-based view.
        arguments: The value of each parameter, by name. The values in ``*args`` have the keys "0",
            "1" and so on.
        is_job: Whether the function is a background task or a command, which production runs on its
            own. Any other function is called by application code or for a request, perhaps within a
            transaction.
        request: The Django ``HttpRequest`` among the arguments, if there is one. The function then
            counts as a view if it returns a response.
        is_internal: Whether the function seems to be one step of a larger operation: it is private,
            takes a SQLAlchemy session, leaves the commit to its caller, or may be running under a
            lock that its test has taken. Unless it is a job, the report then says that a lock in
            the real caller could prevent the race.
        lacks_transaction: Whether the function takes a lock outside a transaction, and the scan
            opens a transaction around it only for that reason. The report then says so.
        is_async: Whether `invoke` returns a coroutine.
        invoke: Calls the function again, with the same arguments.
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
        self.lacks_transaction = False
        self._has_result = not (caller.is_runner or is_in_command)
        self.is_async = bool(start.f_code.co_flags & inspect.CO_COROUTINE)
        earlier = [each for each in getattr(session.test, "requests", ()) if each.route == name]
        # If an earlier call of the function has written, this one is recorded even if it does not
        # write. For example, a test pays an invoice twice, and the second call is rejected. The two
        # calls are then raced against each other.
        self._follows_write = any(each.state is not None for each in earlier)

    def needs_state(self, sql: str) -> bool:
        return self.is_wanted and self.state is None and (self._follows_write or may_write(sql))

    def _forks_beforehand(self, forking: Forking) -> bool:
        is_promising = self.route in _useful or _useless_forks[self.route] < _USELESS_FORKS_MAX
        return forking is Forking.ALL or (forking is not Forking.NONE and is_promising)

    def judge_fork(self, *, has_raised: bool) -> None:
        """Notes whether this call, which has ended, shows that its function is worth forks."""
        if self._test and self._test.forking is Forking.AFFECTED and not self.functions:
            _useless_forks[self.route] += 1
        elif self.statements:
            _useful.add(self.route)
        elif not has_raised:
            # A call that raises may only have rejected its arguments.
            _useless_forks[self.route] += 1

    def _find_database(self, *, forks_now: bool) -> None:
        """Does nothing, because the rows are read later, by the ORM that sends the first write."""

    def give_way(self) -> None:
        """Stops recording this call, because it is sending an HTTP request through a test client.

        Such a function is a helper of the test, so the request is recorded instead.
        """
        abandon()

    def objects(self) -> Iterator[object]:
        """Yields the arguments, and the objects that they contain.

        A value may be a lazy proxy, which `isinstance` or an attribute access would evaluate. So
        examine it only through `type`.
        """
        return _reachable(list(self.arguments.values()))

    def load_arguments(self, load: Callable[[], bool]) -> None:
        """Reloads the arguments from the database before a replayed call, as a real caller would.

        `load` runs the queries, and returns whether all rows still exist. If they do not, this
        raises `answers.MissingRow`.

        One of these queries can be the stale read of a race, for which the report needs a line of
        the application. So `load` is called through a stack frame that has the file, the name and
        the ``def`` line of the target function.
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
        caller = {
            "is_internal": self.is_internal and not self.is_job,
            "loads_at": loads_at,
            "supplies_transaction": self.lacks_transaction,
        }
        return {**super().message(), "caller": caller}

    def status_for(self, value: object) -> int:
        """Returns the HTTP status code that represents a return of `value` from the function."""
        return answers.status_of(value) if self._has_result else answers.FINISHED

    def answer(self, run: Callable[[], object]) -> Response:
        """Calls `run`, and converts its result or its exception into an HTTP response."""
        try:
            value = run()
        except (Exception, SystemExit) as error:
            is_expected = self.hints["has_raised"]
            return answers.of_exception(error, is_expected=is_expected, retried=self._retried)
        return answers.of_value(value) if self._has_result else Response(answers.FINISHED)

    def replay(self) -> Response:
        return self.database.replay_call(self)


def begin_test() -> bool:
    """Resets the counts of calls for a new test, and returns whether any ORM is being observed.

    Without an ORM, there is no point in watching the calls of the test.
    """
    _in_this_test.clear()
    return bool(databases)


def may_begin(code: CodeType) -> bool:
    """Returns whether a call from a test into the application can start with this code.

    That is so for a function of the application, and for a library's wrapper that may decorate one.
    It is not so for a generator, or for the body of a module or a class. This check runs for every
    function that a test executes, so it has to be fast.
    """
    flags = code.co_flags
    if flags & _GENERATOR or not flags & inspect.CO_OPTIMIZED:
        return False
    if (source := sources.of_file(code.co_filename)) is not Source.LIBRARY:
        return source is Source.APPLICATION
    return _is_wrapper(code) and not _is_plumbing(code.co_filename, code.co_name)


def begin(start: FrameType) -> bool:
    """Starts to record the call in the new frame `start`, if the test has made that call.

    Returns whether it is being recorded.
    """
    global frame, _running
    # Most functions are not called by the test, and entering `guard` costs more than this check.
    if (caller := _caller(start)) is None:
        return False
    with guard:
        if call := _recognize(start, caller):
            frame, _running = start, call.__enter__(start)
            held = [each for each in getattr(session.test, "own_locks", ()) if each()]
            # The scan does not see the release of some locks, such as a session-level advisory
            # lock. The test may no longer hold such a lock, so the call is only marked as internal.
            # It is skipped only for a lock that is certainly still held.
            call.is_internal |= bool(held)
            if not call.is_job and any(each is not locks.until_the_end for each in held):
                call.skip(*_LOCKED_BY_TEST)
            with call.guard():
                for database in databases:
                    database.watch(call)
            call.pause(call.replay)
    return frame is start


def end(value: object, *, has_raised: bool) -> None:
    """Finishes recording the current call, which has returned `value` or raised an exception."""
    # If the function has forked, it also returns in the child, where `session.test` is None.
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
    call.judge_fork(has_raised=has_raised)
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
    """Notes an SQL statement that a test sends outside any recorded request or call.

    A lock that the statement takes is remembered as a lock of the test. If the statement writes or
    locks, the library function that has sent it is marked, so that callbacks which it runs
    afterward are not recorded as calls of the test.

    `sender` is the frame that sends the statement. `transaction` is as for `locks.taken_by`.
    """
    is_held = None if may_write(sql) else locks.taken_by(sql, transaction)
    if is_held and session.test:
        session.test.own_locks.append(is_held)
    if is_held or may_write(sql):
        _note_library_call(sender)


def _note_library_call(inner: FrameType | None) -> None:
    """Marks the library function through which the test has reached `inner` as having written."""
    if session.test and (outermost := _library_call(inner)):
        # A reference to the frame would keep its variables alive after it has returned, so only its
        # ID is stored. A later frame may get the same ID, but will lack the variable.
        session.test.library_call = id(outermost)
        outermost.f_locals[_HAS_WRITTEN] = True


def abandon() -> None:
    """Discards the recording of the call that is in progress, if there is one."""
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
    return Call(start, target, caller)


class _Caller(NamedTuple):
    """Describes the libraries through which a test calls a function of the application."""

    # Whether one of them runs tasks or commands, as Celery and Click do.
    is_runner: bool
    # The exception classes after which Celery runs the task again, from `autoretry_for`.
    retried: tuple[type, ...]


class _Link(enum.Enum):
    """The role of a module in the call stack between a test and a function of the application."""

    # The application itself, or one of the `_BARRIERS`, such as pytest's fixture machinery. A
    # function that such a module calls does not count as called by the test.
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
    """Returns the frame of the outermost function between test code and the frame `inner`.

    For example, if a test calls ``objects.create()`` and `inner` sends the ``INSERT``, that is the
    frame of ``create``. A task runner counts as test code here. Returns None if there is no such
    function.
    """
    outermost = None
    while inner and _link(inner) not in (_Link.TEST, _Link.RUNNER):
        outermost, inner = inner, inner.f_back
    # The caller adds a variable to the frame. In the body of a module or a class, that would become
    # an attribute which the application can see.
    is_function = outermost and outermost.f_code.co_flags & inspect.CO_OPTIMIZED
    return outermost if inner and is_function else None


def _caller(start: FrameType) -> _Caller | None:
    """Describes how the test has called the function in `start`, or returns None if it has not.

    The call may pass through test helpers and libraries, but only if the library has not yet
    written or locked rows. For example, a model's ``save`` that ``objects.create`` calls counts as
    called by the test. A receiver of ``post_save`` does not, since production cannot run it twice
    for one new row.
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
    """Returns the number of the line with a function's ``def``.

    ``co_firstlineno`` differs from that, since it is the line of the first decorator. It is the
    fallback if the source cannot be found.
    """
    first = code.co_firstlineno
    try:
        with FileIO(code.co_filename) as file:
            lines = file.read().splitlines()[first - 1 :]
    except OSError:
        return first
    head = f"def {code.co_name}".encode()
    return next((number for number, line in enumerate(lines, first) if head in line), first)


def _is_wrapper(code: CodeType) -> bool:
    """Returns whether a function is a closure that takes ``*args``.

    The wrappers that decorators and Django's ``as_view`` return have that form.
    """
    return bool(code.co_flags & inspect.CO_VARARGS and set(code.co_freevars) - {"__class__"})


@functools.cache
def _is_plumbing(file: str, name: str) -> bool:
    """Returns whether a library's wrapper can be ignored when finding the start of a call.

    Such wrappers run for every query or lazy value, so watching them is expensive. They add no
    transaction or lock, so a call that passes through one can begin at the function inside.
    """
    # `helper` only creates a context manager. The decorator of `contextlib` is another function.
    return any(part in file for part in _PLUMBING) or (
        name == "helper" and file.endswith("/contextlib.py")
    )


def _function(start: FrameType) -> FunctionType:
    """Rebuilds the function that runs in a frame, from its code, its globals and its closure.

    A frame does not expose the original function object.
    """
    code, variables = start.f_code, start.f_locals
    cells = (CellType(variables[n]) if n in variables else CellType() for n in code.co_freevars)
    return FunctionType(code, start.f_globals, closure=tuple(cells))


def _target(start: FrameType) -> FunctionType | type | None:
    """Returns the application's function or view class that a frame runs, or None.

    If the frame runs a decorator's wrapper, the target is searched for in the wrapper's closure.
    """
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
    """Returns the class of ``self``, or ``cls``, if the target is a method."""
    if not isinstance(target, FunctionType) or not arguments:
        return None
    first, parameter = next(iter(arguments.values())), target.__code__.co_varnames[:1]
    if parameter == ("cls",) and issubclass(type(first), type):
        return first  # type: ignore[return-value]
    return type(first) if parameter == ("self",) else None


def _name(target: FunctionType | type, arguments: dict[str, object]) -> str:
    owner = _owner(target, arguments)
    own = owner and next((k for k in owner.__mro__ if sources.of_class(k) is not Source.TEST), None)
    # Celery turns a task function into a class of the same name, which is not repeated here.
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
    """Returns the arguments of the call in the frame `start`, by the names of the parameters.

    The names are those of `target`, and not of a decorator's wrapper, which has only ``*args``. A
    name such as ``password`` shows that a value has to be masked in the report.
    """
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
    """Yields the given objects, and what they contain, up to a fixed depth and breadth.

    It looks only into containers, bound methods and instances of the project's own classes.
    """
    for _ in range(_DEPTH_MAX):
        yield from level
        level = gc.get_referents(*(each for each in level if _is_open(type(each))))[:_BREADTH_MAX]


def _is_open(kind: type) -> bool:
    if issubclass(kind, (dict, list, tuple, set, frozenset, SimpleNamespace, MethodType)):
        return True
    is_own = any(sources.of_class(each) is not Source.LIBRARY for each in kind.__mro__)
    return is_own and not issubclass(kind, type)
