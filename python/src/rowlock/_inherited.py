"""Stops a forked child from sharing open files and mapped memory with its parent.

A view of the files governs only what a process opens later. A descriptor or a shared mapping from
before the fork still leads to the real file.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import hashlib
import mmap
import os
import re
import stat
import sys
import tempfile
from collections.abc import Collection, Iterator

STANDARD_DESCRIPTORS = 3

# Each run copies the files again, so a larger one becomes unusable instead.
_COPY_BYTES_MAX = 16 << 20

_STATELESS_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")

# The name of a file that takes the place of a real one. The digest is that of the real path.
_SUBSTITUTE = re.compile(r"rowlock-file-[0-9a-f]{32}")

# See proc_pid_maps(5). The groups are the range, permissions, offset, inode and path.
_SHARED_MAPPING = re.compile(rb"^(\w+)-(\w+) (r..)s (\w+) \S+ (\d+) *(.*)$", re.MULTILINE)
_MAP_FIXED = 0x10

# The inode and the path of a file, which are the same for a descriptor and for a mapping.
_FileKey = tuple[int, str]


def descriptors() -> Iterator[tuple[int, os.stat_result]]:
    """Yields each open descriptor with its status."""
    for descriptor in map(int, os.listdir("/dev/fd")):
        try:
            status = os.fstat(descriptor)
        except OSError:
            continue
        yield descriptor, status


def disable(descriptor: int) -> None:
    """Makes a descriptor lead nowhere. It stays open, lest its owner close another file."""
    _replace(descriptor, os.open(os.devnull, os.O_RDWR))


def make_private(directory: str | None, keep: Collection[int] = ()) -> None:
    """Replaces the shared mappings, and the descriptors other than sockets and pipes.

    Args:
        directory: Holds the files that the processes of one run share, if there is a run.
        keep: The descriptors to leave alone, besides the standard ones.
    """
    stateless = {os.stat(path).st_rdev for path in _STATELESS_DEVICES}
    copies: dict[_FileKey, int] = {}
    large: dict[_FileKey, int] = {}
    for descriptor, status in list(descriptors()):
        mode = status.st_mode
        if descriptor < STANDARD_DESCRIPTORS or descriptor in keep:
            continue
        if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
            _replace_file(descriptor, status, directory, copies, large)
        elif stat.S_ISCHR(mode) and status.st_rdev in stateless:
            continue
        elif not stat.S_ISSOCK(mode) and not stat.S_ISFIFO(mode):
            disable(descriptor)
    if sys.platform == "linux":
        _replace_mappings(copies, large)
    for descriptor in [*copies.values(), *large.values()]:
        os.close(descriptor)


def _replace(descriptor: int, replacement: int) -> None:
    os.dup2(replacement, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(replacement)


def _replace_file(
    descriptor: int,
    status: os.stat_result,
    directory: str | None,
    copies: dict[_FileKey, int],
    large: dict[_FileKey, int],
) -> None:
    """Adds a file that it copies to `copies`, and one that it cannot copy to `large`."""
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    path = _path(descriptor)
    key = (status.st_ino, path)
    access = flags & os.O_ACCMODE
    try:
        offset = os.lseek(descriptor, 0, os.SEEK_CUR)
    except OSError:
        offset = 0
    is_named = status.st_nlink > 0 or _SUBSTITUTE.search(path)

    if access == os.O_RDONLY:
        replacement = _reopen_for_reading(descriptor, status, flags)
    elif is_named and (access == os.O_WRONLY or status.st_size == 0):
        # A log or a lock file. Its contents are of no use, but its locks have to work.
        replacement, offset = _substitute(path, directory), 0
    elif access == os.O_WRONLY:
        replacement = _unnamed_file()
    elif status.st_size <= _COPY_BYTES_MAX:
        if key not in copies:
            copies[key] = _unnamed_file()
            _write_all(copies[key], os.pread(descriptor, status.st_size, 0))
        replacement = _reopen(copies[key], os.O_RDWR)
    else:
        if key not in large:
            large[key] = os.dup(descriptor)
        # Every read and every write fails on it.
        replacement = os.open("/", os.O_RDONLY)

    with contextlib.suppress(OSError):
        fcntl.fcntl(replacement, fcntl.F_SETFL, flags & os.O_APPEND)
        if stat.S_ISREG(status.st_mode):
            os.lseek(replacement, offset, os.SEEK_SET)
    _replace(descriptor, replacement)


def _path(descriptor: int) -> str:
    """Returns the name of an open file, or an empty string on a system that does not tell."""
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}")
    except OSError:
        return ""


def _reopen(descriptor: int, access: int) -> int:
    """Returns a descriptor for the same file, which on Linux has its own position and locks."""
    if sys.platform == "linux":
        return os.open(f"/proc/self/fd/{descriptor}", access)
    return os.dup(descriptor)


def _reopen_for_reading(descriptor: int, status: os.stat_result, flags: int) -> int:
    access = flags & getattr(os, "O_PATH", 0)
    # By its path, the file is in the view. That matters for its locks, and for a directory.
    with contextlib.suppress(OSError):
        path = _path(descriptor)
        if stat.S_ISDIR(status.st_mode) or os.stat(path).st_ino == status.st_ino:
            return os.open(path, access)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return _reopen(descriptor, access)
    copy = _unnamed_file()
    with contextlib.suppress(OSError):
        _write_all(copy, os.pread(descriptor, _COPY_BYTES_MAX, 0))
    return copy


def _substitute(path: str, directory: str | None) -> int:
    """Opens an empty file that is the same for all processes with this `directory` and `path`."""
    if found := _SUBSTITUTE.search(path):
        name = found[0]
    else:
        name = "rowlock-file-" + hashlib.sha256(os.fsencode(path)).hexdigest()[:32]
    if directory is not None:
        return os.open(os.path.join(directory, name), os.O_RDWR | os.O_CREAT, 0o600)
    return _unnamed_file(name)


def _unnamed_file(label: str = "rowlock") -> int:
    if sys.platform == "linux":
        return os.memfd_create(label)
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def _write_all(descriptor: int, data: bytes | memoryview) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _replace_mappings(copies: dict[_FileKey, int], large: dict[_FileKey, int]) -> None:
    """Maps a copy over each shared mapping. Its file's descriptors lead to the same copy."""
    with open("/proc/self/maps", "rb") as table:
        mappings = _SHARED_MAPPING.findall(table.read())
    for start, end, permissions, offset, inode, path in mappings:
        address = int(start, 16)
        length = int(end, 16) - address
        key = (int(inode), os.fsdecode(path))
        protection = mmap.PROT_READ
        protection |= mmap.PROT_WRITE if b"w" in permissions else 0
        protection |= mmap.PROT_EXEC if b"x" in permissions else 0
        if key in copies:
            _map(address, length, protection, mmap.MAP_SHARED, copies[key], int(offset, 16))
        elif key in large:
            _map(address, length, protection, mmap.MAP_PRIVATE, large[key], int(offset, 16))
        elif protection & mmap.PROT_WRITE:
            copy = _unnamed_file()
            os.ftruncate(copy, length)
            # The write stops at the end of a mapped file, where a direct read would be fatal.
            with contextlib.suppress(OSError):
                _write_all(copy, memoryview((ctypes.c_char * length).from_address(address)))
            _map(address, length, protection, mmap.MAP_SHARED, copy, 0)
            os.close(copy)


def _map(address: int, length: int, protection: int, flags: int, file: int, offset: int) -> None:
    function = ctypes.CDLL(None, use_errno=True).mmap
    function.restype = ctypes.c_long
    arguments = (address, length, protection, flags | _MAP_FIXED, file, offset)
    if function(*map(ctypes.c_long, arguments)) != address:
        raise OSError(ctypes.get_errno(), "cannot make shared memory private")
