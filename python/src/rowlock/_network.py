"""Keeps a forked child away from every server but Rowlock's."""

import contextlib
import ctypes
import functools
import os
import socket
import stat
import struct
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from rowlock import _vdso

_STANDARD_DESCRIPTORS = 3

# The size of PostgreSQL's Terminate and of MySQL's COM_QUIT. Closing a connection is harmless.
_GOODBYE_BYTES = 5

# A record of TLS 1.3 has this header, and adds a type and a tag to its content (RFC 8446, 5.2).
_TLS_HEADER = struct.Struct("!3sH")
_TLS_DATA, _TLS_OVERHEAD_BYTES = b"\x17\x03\x03", 17

_ADVICE = (
    "[Rowlock disabled the connections that were open before the fork; connect inside the "
    "function, or replace them in `after_fork`]"
)

_PIPE_ADVICE = (
    "[Rowlock discarded what the function wrote to a pipe that was open before the fork, because "
    "the process at its other end is not checked; do that work inside the function]"
)

# From the headers of Linux on x86-64, the only system on which Rowlock sends a filter.
_SYS_PRCTL, _SYS_SECCOMP = 157, 317
_PR_SET_DUMPABLE, _PR_SET_NO_NEW_PRIVS, _PR_SET_PTRACER = 4, 38, 0x59616D61
_SECCOMP_SET_MODE_FILTER, _SECCOMP_FILTER_FLAG_TSYNC = 1, 1
_INSTRUCTION_BYTES = 8


def warn_if_unrestricted(binary: Path) -> None:
    """Repeats the command's warning about this system, which would be seen only after the check."""
    if warning := _probe(binary, os.environ.get("ROWLOCK_SUPERVISOR")):
        warnings.warn(warning.removeprefix("warning: "), RuntimeWarning, stacklevel=3)


@functools.cache
def _probe(binary: Path, _setting: str | None) -> str:
    command = [str(binary), "serve", "--", "true"]
    run = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return run.stderr.strip() if run.returncode == 0 else ""


def restrict(supervisor: Mapping[str, Any], connection: int) -> None:
    """Hands this process over to the supervisor, as ``wire/program/src/fork.rs`` describes."""
    code = ctypes.create_string_buffer(bytes(supervisor["filter"]))
    count = len(supervisor["filter"]) // _INSTRUCTION_BYTES
    program = ctypes.create_string_buffer(struct.pack("HP", count, ctypes.addressof(code)))
    _system_call(_SYS_PRCTL, _PR_SET_DUMPABLE, 1)
    # Only kernels with the Yama module know this, and only they need it.
    with contextlib.suppress(OSError):
        _system_call(_SYS_PRCTL, _PR_SET_PTRACER, supervisor["pid"])
    if supervisor["virtual_time"]:
        _vdso.bypass()
    _system_call(_SYS_PRCTL, _PR_SET_NO_NEW_PRIVS, 1)
    flags = _SECCOMP_FILTER_FLAG_TSYNC
    _system_call(_SYS_SECCOMP, _SECCOMP_SET_MODE_FILTER, flags, ctypes.addressof(program))
    os.write(connection, b"\0")
    if not os.readv(connection, [bytearray(1)]):
        raise ConnectionError("Rowlock did not take over the process")


def _system_call(*arguments: int) -> None:
    padded = (*arguments, 0, 0, 0)
    if ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, padded)) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


class InheritedChannels:
    """Keeps the child from using the parent's sessions and workers, which may reach a real server.

    Each descriptor stays allocated, so that its owner cannot close an unrelated file later. A pipe
    or a connection to a server now leads to a socket that never replies, and that shows whether the
    child tried to use it. Any other socket fails at once.
    """

    def __init__(self) -> None:
        self._replaced: list[tuple[socket.socket, socket.AddressFamily, Any]] = []
        sockets, pipes = _descriptors(stat.S_ISSOCK), _descriptors(stat.S_ISFIFO)
        self._pipes = [_replace(descriptor) for descriptor in pipes]
        for descriptor in sockets:
            with _borrow(descriptor) as original:
                family, address = original.family, None
                if original.type == socket.SOCK_STREAM:
                    with contextlib.suppress(OSError):
                        address = original.getpeername()
            if not address:
                with open(os.devnull, "r+b") as null:
                    os.dup2(null.fileno(), descriptor, inheritable=False)
                continue
            self._replaced.append((_replace(descriptor), family, address))

    def forget_use(self) -> None:
        """Discards what has been written so far."""
        for receiver in [*self._pipes, *(receiver for receiver, _, _ in self._replaced)]:
            _take(receiver)

    def report(self, is_supervised: bool) -> None:
        """Reports the requests that were lost, since the function may have ignored the errors."""
        for receiver, family, address in self._replaced:
            if _is_goodbye(_take(receiver)):
                continue
            print(_ADVICE, file=sys.stderr)
            if is_supervised:
                # The supervisor treats this like any other attempt to reach that server.
                with contextlib.suppress(OSError), socket.socket(family) as attempt:
                    attempt.setblocking(False)
                    attempt.connect(address)
        if any(map(_take, self._pipes)):
            print(_PIPE_ADVICE, file=sys.stderr)
            os._exit(1)


def _replace(descriptor: int) -> socket.socket:
    """Returns a socket that receives whatever is written to `descriptor` from now on."""
    replacement, receiver = socket.socketpair()
    with replacement:
        replacement.setblocking(False)
        os.dup2(replacement.fileno(), descriptor, inheritable=False)
    receiver.shutdown(socket.SHUT_WR)
    receiver.setblocking(False)
    return receiver


def _take(receiver: socket.socket) -> bytes:
    try:
        return receiver.recv(1 << 20)
    except OSError:
        return b""


def _is_goodbye(data: bytes) -> bool:
    """Returns whether `data` is too short for a request, with or without encryption."""
    while data.startswith(_TLS_DATA) and len(data) >= _TLS_HEADER.size:
        _, length = _TLS_HEADER.unpack_from(data)
        if length > _GOODBYE_BYTES + _TLS_OVERHEAD_BYTES:
            return False
        data = data[_TLS_HEADER.size + length :]
    return len(data) <= _GOODBYE_BYTES


def _borrow(descriptor: int) -> socket.socket:
    # With a default timeout, Python would make the socket non-blocking, for the parent as well.
    timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    try:
        return socket.socket(fileno=os.dup(descriptor))
    finally:
        socket.setdefaulttimeout(timeout)


def _descriptors(has_type: Callable[[int], bool]) -> list[int]:
    found = []
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if descriptor >= _STANDARD_DESCRIPTORS and has_type(os.fstat(descriptor).st_mode):
                found.append(descriptor)
    return found


def keys(allowed: Iterable[str], ignored: Iterable[str], allows_all: bool) -> dict[str, object]:
    """Returns the keys of a process that say where it may connect to."""
    table: dict[str, object] = {"allow_network": allows_all}
    for key, addresses in [("allow_services", allowed), ("ignore_services", ignored)]:
        if values := [addresses] if isinstance(addresses, str) else list(addresses):
            table[key] = values
    return table
