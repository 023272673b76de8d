"""Forks this process on request, so that a program starts with its modules already imported.

The protocol is described in ``wire/program/src/fork.rs``. The server runs on the calling thread,
because only the thread that forks exists in the child.
"""

from __future__ import annotations

import contextlib
import json
import os
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from rowlock import _arch, _child, _fork

# How often to check for exited processes on systems without `pidfd_open`.
_POLL_SECONDS = 0.002
_REQUEST_TIMEOUT_SECONDS = 30
_INTERRUPT_TIMEOUT_SECONDS = 10


@dataclass
class _Child:
    pid: int
    control: socket.socket
    is_reaped: bool = False


class ForkServer:
    """Listens on a Unix socket, and forks a child to run a named function for each request.

    Leaving its context kills all remaining children.
    """

    def __init__(
        self,
        path: Path,
        functions: Mapping[str, _child.Function],
        hooks: Sequence[Callable[[], object]],
    ) -> None:
        self._functions = functions
        self._hooks = hooks
        self._children: list[_Child] = []
        self._exit_descriptors: dict[int, int] = {}
        self._timeout: float | None = None
        # Unlike epoll and kqueue, poll has no kernel state that a child would share.
        self._selector = selectors.PollSelector()
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        self._listener.settimeout(_REQUEST_TIMEOUT_SECONDS)
        self._selector.register(self._listener, selectors.EVENT_READ)

    def __enter__(self) -> ForkServer:
        return self

    def __exit__(self, *_: object) -> None:
        for child in list(self._children):
            self._release(child)
        for pid in list(self._exit_descriptors):
            self._unwatch(pid)
        self._selector.close()
        self._listener.close()

    def run(
        self, command: Sequence[str], directory: Path, stdin: IO[bytes]
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command, serves its requests for forks until it exits, and captures its output.

        If an exception is raised meanwhile, the command is stopped.
        """
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            client = subprocess.Popen(
                command, cwd=directory, stdin=stdin, stdout=stdout, stderr=stderr
            )
            status = self._serve(client)
            return subprocess.CompletedProcess(command, status, _read(stdout), _read(stderr))

    def _serve(self, client: subprocess.Popen[bytes]) -> int:
        try:
            self._watch(client.pid)
            while client.poll() is None:
                self._step(self._timeout)
            self._unwatch(client.pid)
            return client.returncode
        finally:
            if client.poll() is None:
                self._interrupt(client)

    def fileno(self) -> int:
        return self._listener.fileno()

    def serve_while(self, condition: Callable[[], bool], interval: float) -> None:
        """Serves requests as long as `condition` is true.

        The condition is tested at least every `interval` seconds.
        """
        while condition():
            self._step(self._timeout if self._timeout and self._children else interval)

    def _step(self, timeout: float | None) -> None:
        for key, _ in self._selector.select(timeout):
            if key.fileobj is self._listener:
                self._accept()
            elif key.data is not None:
                # The client sends nothing after its request, so it has disconnected.
                self._release(key.data)
        for child in self._children:
            self._report_exit(child)

    def _interrupt(self, client: subprocess.Popen[bytes]) -> None:
        """Gives the client a chance to stop any server that it started."""
        self._listener.close()
        try:
            client.send_signal(signal.SIGINT)
            for child in list(self._children):
                self._release(child)
            client.wait(_INTERRUPT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            pass
        finally:
            client.kill()
            client.wait()

    def _accept(self) -> None:
        control, _ = self._listener.accept()
        stdout, _ = self._listener.accept()
        stderr, _ = self._listener.accept()
        control.settimeout(_REQUEST_TIMEOUT_SECONDS)
        with stdout, stderr:
            with control.makefile("rb") as reader:
                line = reader.readline()
            try:
                request = json.loads(line)
                call = _child.Child(self._functions[request["function"]], request, stdout, stderr)
                stdout.setblocking(True)
                stderr.setblocking(True)
                pid = _fork.fork(call.restrict)
            except (KeyError, OSError, ValueError) as error:
                _send(control, error=repr(error))
                control.close()
                return
            if pid == 0:
                call.main(self._hooks)
        # The child does the same. The group must exist before either process continues.
        with contextlib.suppress(OSError):
            os.setpgid(pid, pid)
        child = _Child(pid, control)
        self._children.append(child)
        self._selector.register(control, selectors.EVENT_READ, child)
        self._watch(pid)
        _send(control, pid=pid)

    def _report_exit(self, child: _Child) -> None:
        if child.is_reaped:
            return
        pid, status = os.waitpid(child.pid, os.WNOHANG)
        if pid == 0:
            return
        child.is_reaped = True
        self._unwatch(pid)
        if os.WIFSIGNALED(status):
            _send(child.control, signaled=os.WTERMSIG(status))
        else:
            _send(child.control, exited=os.WEXITSTATUS(status))

    def _release(self, child: _Child) -> None:
        self._children.remove(child)
        self._selector.unregister(child.control)
        child.control.close()
        # Once the child is reaped, its ID may belong to another process.
        if not child.is_reaped:
            with contextlib.suppress(OSError):
                os.killpg(child.pid, signal.SIGKILL)
            # In a scan, a seccomp filter may forbid this server to send signals. The client,
            # `rowlock`, then kills the child itself.
            with contextlib.suppress(OSError):
                os.kill(child.pid, signal.SIGKILL)
            os.waitpid(child.pid, 0)
            self._unwatch(child.pid)

    def _watch(self, pid: int) -> None:
        """Makes `_serve` wake up when the process exits."""
        descriptor = _exit_descriptor(pid)
        if descriptor is None:
            self._timeout = _POLL_SECONDS
        else:
            self._exit_descriptors[pid] = descriptor
            self._selector.register(descriptor, selectors.EVENT_READ)

    def _unwatch(self, pid: int) -> None:
        descriptor = self._exit_descriptors.pop(pid, None)
        if descriptor is not None:
            self._selector.unregister(descriptor)
            os.close(descriptor)


def _exit_descriptor(pid: int) -> int | None:
    """Returns a descriptor that becomes readable when a process exits, if the system has one."""
    if sys.platform == "linux":
        # A Python that was built for old kernels, such as conda's, lacks `os.pidfd_open`.
        with contextlib.suppress(OSError):
            return _arch.system_call("pidfd_open", pid)
    return None


def _read(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")


def _send(control: socket.socket, **message: object) -> None:
    # If the client has disconnected, `_serve` notices that next.
    with contextlib.suppress(OSError):
        control.sendall(json.dumps(message).encode() + b"\n")
