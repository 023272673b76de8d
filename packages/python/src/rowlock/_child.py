"""Runs a user's function in a child process that the fork server has just forked."""

import asyncio
import contextlib
import gc
import inspect
import io
import logging
import os
import random
import signal
import socket
import sys
import tempfile
import threading
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NoReturn

from rowlock import _confinement, _django, _inherited, _network

_URL_PARAMETER_SUFFIXES = ("url", "uri", "dsn", "conninfo")


class Function:
    """A user's function, and whether it takes the database URL."""

    def __init__(self, function: Callable[..., object]) -> None:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(
                f"{function!r} is a generator function, so calling it runs nothing; pass an "
                "ordinary function or a coroutine function"
            )
        signature = inspect.signature(function)
        first = next(iter(signature.parameters.values()), None)
        self.function = function
        self.takes_url = (
            first is not None
            and first.kind in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD)
            and (first.default is first.empty or first.name.endswith(_URL_PARAMETER_SUFFIXES))
        )
        try:
            signature.bind(*self.arguments("url"))
        except TypeError:
            raise TypeError(
                f"{function!r} must be callable with no argument, or with only the database URL; "
                "bind its other arguments with functools.partial"
            ) from None

    def arguments(self, url: str) -> list[str]:
        return [url] if self.takes_url else []


class Child:
    """One call of a function in a forked child, which ``rowlock`` has requested."""

    def __init__(
        self,
        function: Function,
        request: Mapping[str, Any],
        stdout: socket.socket,
        stderr: socket.socket,
    ) -> None:
        self._function = function
        self._request = request
        self._stdout = stdout
        self._stderr = stderr

    def restrict(self) -> None:
        """Keeps the new process from changing its parent's files or using its connections.

        It also sets up the standard streams and the environment. It has to run directly after the
        fork, before any code of the application.
        """
        request = self._request
        os.setpgid(0, 0)
        # A garbage collection of the inherited objects would touch, and so copy, the memory pages
        # that are shared with the parent. It would also run the finalizers of the parent's garbage.
        gc.freeze()
        signal.set_wakeup_fd(-1)
        os.dup2(self._stdout.fileno(), 1)
        os.dup2(self._stderr.fileno(), 2)
        if "supervisor" in request:
            _confinement.submit(request, self._stderr)
        # This cannot be done earlier. Until `rowlock` supervises the process, a seccomp filter that
        # it has inherited from the fork server may make `open` fail.
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        if "view" in request:
            _inherited.make_private(request["view"]["directory"])
        self._channels = _network.InheritedChannels()
        for name in request["unset"]:
            os.environ.pop(name, None)
        os.environ.update(request["environment"])
        if "TMPDIR" in request["environment"]:
            tempfile.tempdir = request["environment"]["TMPDIR"]
        # Writes to files are redirected to temporary copies or denied, so saving bytecode is
        # useless.
        sys.dont_write_bytecode |= "view" in request

    def main(self, hooks: Sequence[Callable[[], object]]) -> NoReturn:
        """Calls the function and exits, without ever returning to the parent's stack frames."""
        request, status = self._request, 1
        try:
            _inherited_streams = _redirect_streams()
            if "supervisor" in request:
                # Python has seeded `random` at the fork, before `rowlock` controlled the system's
                # source of randomness. Seeding it again makes the numbers reproducible.
                random.seed()
            if "url" in request:
                _django.redirect()
                for hook in hooks:
                    hook()
            # A hook may have written to an inherited connection in order to close it, which must
            # not be reported as a use by the function.
            self._channels.forget_use()
            if "ROWLOCK_STACK_LOGGER" in request["environment"]:
                _install_stack_logger(request["environment"]["ROWLOCK_STACK_LOGGER"])
            status = _call(self._function, request.get("url", ""))
            # Wait for threads that are not daemons, as the interpreter and multiprocessing do.
            threading._shutdown()  # type: ignore[attr-defined]
            _flush_streams()
            self._channels.report("supervisor" in request)
        except BaseException:
            status = 1
            traceback.print_exc()
        finally:
            os._exit(status)


def _install_stack_logger(directory: str) -> None:
    """Makes the database drivers log the call stack of each statement, for the report.

    The logged stacks end at the frames of this module, and so leave out those of the parent.
    """
    path = os.path.join(directory, "sitecustomize.py")
    with open(path, encoding="utf-8") as file:
        code = compile(file.read(), path, "exec")
    exec(code, {"__name__": "rowlock_stack_logger", "OUTERMOST": globals()})


def _call(function: Function, url: str) -> int:
    """Calls the function, and returns the exit status that a script with that code would have."""
    try:
        result = function.function(*function.arguments(url))
        if inspect.isawaitable(result):
            asyncio.run(_await(result))
    except SystemExit as request:
        if request.code is None or isinstance(request.code, int):
            return request.code or 0
        print(request.code, file=sys.stderr)
        return 1
    except BaseException as error:
        # Begin the traceback in the user's function.
        start = frames = error.__traceback__
        while frames is not None:
            if frames.tb_frame.f_globals is globals():
                start = frames.tb_next
            frames = frames.tb_next
        traceback.print_exception(type(error), error, start)
        return 1
    return 0


async def _await(awaitable: Awaitable[object]) -> None:
    await awaitable


def _flush_streams() -> None:
    """Flushes standard output and error, which `os._exit` does not do.

    The function may have replaced them by streams that have a buffer.
    """
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()


def _redirect_streams() -> tuple[object, ...]:
    """Points the standard streams and the log handlers at this process's own descriptors.

    Returns the previous streams, which the caller has to keep alive. If they were finalized, they
    would write out the text that the parent has left in their buffers.
    """
    inherited = (sys.stdin, sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)
    inherited_stdout = (sys.stdout, sys.__stdout__)
    sys.stdin = io.StringIO()
    sys.stdout, sys.stderr = (
        io.TextIOWrapper(
            io.FileIO(descriptor, "w", closefd=False),
            encoding="utf-8",
            errors="backslashreplace",
            write_through=True,
        )
        for descriptor in (1, 2)
    )
    vars(sys).update(__stdout__=sys.stdout, __stderr__=sys.stderr)
    # pytest collects these exceptions and log records in memory, where the parent cannot see them.
    threading.excepthook = threading.__excepthook__
    sys.unraisablehook = sys.__unraisablehook__
    for logger in [logging.root, *logging.root.manager.loggerDict.values()]:
        for handler in list(getattr(logger, "handlers", ())):
            if type(handler).__module__.startswith("_pytest."):
                logger.removeHandler(handler)  # type: ignore[union-attr]
            elif type(handler) is logging.StreamHandler and handler.stream in inherited:
                handler.stream = sys.stdout if handler.stream in inherited_stdout else sys.stderr
    return inherited
