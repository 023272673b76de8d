"""What differs between x86-64 and ARM64, the processors on which Rowlock supervises programs."""

import ctypes
import os
import struct

_IS_ARM64 = os.uname().machine == "aarch64"
_LIBC = ctypes.CDLL(None, use_errno=True)

# The number of each system call of Linux on x86-64 and on ARM64, or None if the call is missing.
_NUMBERS = {
    "capset": (126, 91),
    "clock_gettime": (228, 113),
    "getrandom": (318, 278),
    "gettimeofday": (96, 169),
    "landlock_restrict_self": (446, 446),
    "pidfd_open": (434, 434),
    "prctl": (157, 167),
    "seccomp": (317, 277),
    "setns": (308, 268),
    "time": (201, None),
    "unshare": (272, 97),
}

SYSTEM_CALLS = {
    name: number
    for name, (x86_64, arm64) in _NUMBERS.items()
    if (number := arm64 if _IS_ARM64 else x86_64) is not None
}
"""The numbers of system calls on this processor, by their names."""

VDSO_PREFIX = "__kernel_" if _IS_ARM64 else "__vdso_"
"""The start of the name of each function in the vDSO, as in ``__vdso_clock_gettime``."""


def system_call(name: str, *arguments: int) -> int:
    """Makes a system call of Linux, and returns its result. Raises `OSError` if the call fails."""
    padded = (SYSTEM_CALLS[name], *arguments, 0, 0, 0)
    result: int = _LIBC.syscall(*map(ctypes.c_long, padded))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def calling_code(name: str) -> bytes:
    """Returns the machine code of a function that passes up to three arguments to a system call."""
    number = SYSTEM_CALLS[name]
    if _IS_ARM64:
        # bti c; mov x8, NUMBER; svc 0; ret
        return struct.pack("<4I", 0xD503245F, 0xD2800008 | number << 5, 0xD4000001, 0xD65F03C0)
    # mov eax, NUMBER; syscall; ret
    return b"\xb8" + struct.pack("<I", number) + b"\x0f\x05\xc3"
