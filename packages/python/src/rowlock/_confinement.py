"""Puts a forked child under the control of Rowlock's supervisor.

The supervisor traces the child's system calls, to give it a virtual clock and to keep it away from
real files and other servers. ``wire/program/src/fork.rs`` describes the protocol.
"""

import array  # noqa: F401 (`socket.recv_fds` would otherwise import it under the filter)
import contextlib
import ctypes
import errno
import os
import socket
import struct
from collections.abc import Mapping, Sequence
from typing import Any

from rowlock import _arch, _vdso

# From the headers of Linux, the only system on which Rowlock sends a filter.
_PR_SET_DUMPABLE, _PR_SET_NO_NEW_PRIVS, _PR_SET_PTRACER = 4, 38, 0x59616D61
_SECCOMP_SET_MODE_FILTER, _SECCOMP_FILTER_FLAG_TSYNC = 1, 1
_CAPABILITY_VERSION_3, _CAPABILITY_SETS_BYTES = 0x20080522, 24
_INSTRUCTION_BYTES = 8
_DESCRIPTORS_MAX = 8


def install_filter(instructions: Sequence[int]) -> None:
    """Installs a seccomp filter, which passes certain system calls to a tracing process.

    Those calls fail until Rowlock's supervisor has attached to this process. `instructions` are the
    bytes of the BPF program.
    """
    code = ctypes.create_string_buffer(bytes(instructions))
    count = len(instructions) // _INSTRUCTION_BYTES
    program = ctypes.create_string_buffer(struct.pack("HP", count, ctypes.addressof(code)))
    _arch.system_call("prctl", _PR_SET_NO_NEW_PRIVS, 1)
    arguments = (_SECCOMP_SET_MODE_FILTER, _SECCOMP_FILTER_FLAG_TSYNC, ctypes.addressof(program))
    if thread := _arch.system_call("seccomp", *arguments):
        raise OSError(errno.ESRCH, f"thread {thread} already has another seccomp filter")


def submit(request: Mapping[str, Any], connection: socket.socket) -> None:
    """Lets Rowlock's supervisor trace this process, and waits until it has attached.

    If the request has the key ``view``, the process then enters a private view of the file system,
    in which it changes only copies of the real files.
    """
    supervisor = request["supervisor"]
    _arch.system_call("prctl", _PR_SET_DUMPABLE, 1)
    # This call fails on a kernel without the Yama module, which needs no such permission.
    with contextlib.suppress(OSError):
        _arch.system_call("prctl", _PR_SET_PTRACER, supervisor["pid"])
    install_filter(supervisor["filter"])
    # Until the reply, the filter may make `write`, `close` and `fstat` fail, and so any import.
    connection.send(b"\0")
    reply, entrance, _, _ = socket.recv_fds(connection, 1, _DESCRIPTORS_MAX)
    if not reply:
        raise ConnectionError(
            "Rowlock closed its connection before it began to supervise this fork"
        )
    if supervisor["virtual_time"]:
        _vdso.bypass()
    if "view" not in request:
        return
    if len(os.listdir("/proc/self/task")) > 1:
        raise OSError(
            "a library has started a thread in the forked process, so Rowlock cannot keep that "
            "process from changing real files; turn off the library's background threads in tests"
        )
    if request["view"]["overlay"]:
        _join(*entrance)
        # A request without a URL starts another fork server. That has to keep its capabilities,
        # because its own children need them to join other namespaces.
        if "url" in request and os.geteuid() != 0:
            _drop_capabilities()
    else:
        [ruleset] = entrance
        _arch.system_call("landlock_restrict_self", ruleset, 0)
    for descriptor in entrance:
        os.close(descriptor)


def _join(user_namespace: int, *others: int) -> None:
    try:
        directory = os.getcwd()
    except FileNotFoundError:
        directory = "/"
    try:
        _arch.system_call("setns", user_namespace, 0)
    except OSError as error:
        # `EINVAL` means that the process is already in this user namespace. If there is another
        # cause, the next `setns` fails.
        if error.errno != errno.EINVAL:
            raise
    for namespace in others:
        _arch.system_call("setns", namespace, 0)
    os.chdir(directory)


def _drop_capabilities() -> None:
    """Drops the capabilities that joining a user namespace grants.

    With them, the function could ignore file permissions, for example.
    """
    header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION_3, 0))
    sets = ctypes.create_string_buffer(_CAPABILITY_SETS_BYTES)
    _arch.system_call("capset", ctypes.addressof(header), ctypes.addressof(sets))
