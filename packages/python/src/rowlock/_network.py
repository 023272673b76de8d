"""Keeps a forked child away from every server but Rowlock's."""

import contextlib
import os
import socket
import stat
import struct
import sys
from collections.abc import Callable, Iterable
from typing import Any

from rowlock import _inherited

# The size of the message with which a driver closes its connection: PostgreSQL's Terminate, or
# MySQL's COM_QUIT. A child that only closes an inherited connection is not reported for using it.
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


class InheritedChannels:
    """Disconnects a forked child from the sockets and pipes that it has inherited.

    They may lead to a real database, or to a worker process that uses one.

    Each descriptor stays allocated, so that the object that owns it cannot close an unrelated file
    later. A pipe or a connection to a server now leads to a socket that never replies, and that
    shows whether the child tried to use it. Any other socket fails at once.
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
                _inherited.disable(descriptor)
                continue
            self._replaced.append((_replace(descriptor), family, address))

    def forget_use(self) -> None:
        """Discards what the child has written to these channels so far, so `report` ignores it."""
        for receiver in [*self._pipes, *(receiver for receiver, _, _ in self._replaced)]:
            _take(receiver)

    def report(self, is_supervised: bool) -> None:
        """Reports any data that the child has sent through an inherited connection or pipe.

        That data went nowhere, and the checked function may have ignored the resulting errors. If a
        pipe was used, the process exits with status 1.
        """
        for receiver, family, address in self._replaced:
            if _is_goodbye(_take(receiver)):
                continue
            print(_ADVICE, file=sys.stderr)
            if is_supervised:
                # Try to connect to the original address. Rowlock intercepts the attempt, and
                # handles it like any other connection to that server.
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
    """Returns whether `data` is at most a driver's message for closing its connection.

    It judges by the length, so that it also works if the data is encrypted with TLS.
    """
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
    return [
        descriptor
        for descriptor, status in _inherited.descriptors()
        if descriptor >= _inherited.STANDARD_DESCRIPTORS and has_type(status.st_mode)
    ]


def keys(allowed: Iterable[str], trusted: Iterable[str], allows_all: bool) -> dict[str, object]:
    """Returns the entries for a scenario's ``[[process]]`` that say which services it may use."""
    table: dict[str, object] = {"allow_network": allows_all}
    for key, addresses in [("allow_services", allowed), ("trust_services", trusted)]:
        if values := [addresses] if isinstance(addresses, str) else list(addresses):
            table[key] = values
    return table
