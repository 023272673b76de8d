"""Keeps a forked child away from every server but Rowlock's."""

import contextlib
import ctypes
import errno
import functools
import os
import stat
import struct
import subprocess
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

_STANDARD_DESCRIPTORS = 3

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
    _system_call(_SYS_PRCTL, _PR_SET_NO_NEW_PRIVS, 1)
    flags = _SECCOMP_FILTER_FLAG_TSYNC
    _system_call(_SYS_SECCOMP, _SECCOMP_SET_MODE_FILTER, flags, ctypes.addressof(program))
    os.write(connection, b"\0")
    if not os.read(connection, 1):
        raise ConnectionError("Rowlock did not take over the process")


def _system_call(*arguments: int) -> None:
    padded = (*arguments, 0, 0, 0)
    if ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, padded)) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def disconnect_inherited_sockets() -> None:
    """Keeps the child from using or ending the parent's sessions, which may be on a real server.

    The descriptors stay allocated, so that their owners cannot close an unrelated file later.
    """
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if descriptor >= _STANDARD_DESCRIPTORS and stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def explain(traceback: str) -> str:
    """Returns a line of advice if the traceback shows the use of an inherited socket."""
    # Drivers written in C keep only the text of the system's error.
    if os.strerror(errno.ENOTSOCK) not in traceback:
        return ""
    return (
        "[Rowlock disabled the connections that were open before the fork; connect inside the "
        "function, or replace them in `after_fork`]\n"
    )
