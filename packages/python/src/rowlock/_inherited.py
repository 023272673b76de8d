"""Stops a forked child from sharing open files and mapped memory with its parent.

Rowlock redirects a child's changes to private copies of the files, but only for the files that the
child opens itself. A descriptor or a shared mapping from before the fork still leads to the real
file.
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

# An open file is copied for every run of a check. Above this size that would be too slow, so the
# child gets a descriptor that fails on use instead.
_COPY_BYTES_MAX = 16 << 20

_STATELESS_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")

# Matches the name of a private copy of a file. The digest identifies the real file, so that a fork
# of a fork gives its copy the same name.
_COPY_NAME = re.compile(r"rowlock-file-[0-9a-f]{32}")

# See proc_pid_maps(5). The groups are the range, permissions, offset, inode and path.
_SHARED_MAPPING = re.compile(rb"^(\w+)-(\w+) (r..)s (\w+) \S+ (\d+) *(.*)$", re.MULTILINE)
_MAP_FIXED = 0x10
_MFD_CLOEXEC = 1


def descriptors() -> Iterator[tuple[int, os.stat_result]]:
    """Yields each open descriptor with its status."""
    for descriptor in map(int, os.listdir("/dev/fd")):
        try:
            status = os.fstat(descriptor)
        except OSError:
            continue
        yield descriptor, status


def disable(descriptor: int) -> None:
    """Points a descriptor at ``/dev/null``.

    It is not closed, because its number could then be reused, and the object that owns it would
    later close an unrelated file.
    """
    _replace(descriptor, os.open(os.devnull, os.O_RDWR))


def make_private(directory: str | None, keep: Collection[int] = ()) -> None:
    """Replaces inherited open files and shared memory by copies, so the originals stay unchanged.

    Sockets and pipes are left alone.

    Args:
        directory: Where to keep the copies, or None to keep them in unnamed files. The processes of
            one run pass the same directory and so share the copies, as the workers of a server
            would, so that locks in files and in shared memory work.
        keep: The descriptors to leave alone, besides the standard ones.
    """
    stateless = {os.stat(path).st_rdev for path in _STATELESS_DEVICES}
    with contextlib.closing(_Copies(directory)) as copies:
        for descriptor, status in list(descriptors()):
            mode = status.st_mode
            if descriptor < STANDARD_DESCRIPTORS or descriptor in keep:
                continue
            if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
                _replace_file(descriptor, status, copies)
            elif stat.S_ISCHR(mode) and status.st_rdev in stateless:
                continue
            elif not stat.S_ISSOCK(mode) and not stat.S_ISFIFO(mode):
                disable(descriptor)
        if sys.platform == "linux":
            _replace_mappings(copies)


def large_files() -> list[str]:
    """Returns the files that are open for reading and writing, and too large to copy for a fork."""
    return [
        _path(descriptor)
        for descriptor, status in descriptors()
        if stat.S_ISREG(status.st_mode)
        and status.st_size > _COPY_BYTES_MAX
        and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
    ]


class _Copies:
    """The private copies that replace the open files and the shared memory of a forked child.

    All attributes identify a file by the result of `name`.

    Attributes:
        opened: A descriptor for each copy.
        new: The copies that this process has created, and so has to fill. Another process of the
            same run has already filled the others.
        large: A descriptor for each real file that is too large to copy.
    """

    def __init__(self, directory: str | None) -> None:
        self._directory = directory
        self.opened: dict[str, int] = {}
        self.new: set[str] = set()
        self.large: dict[str, int] = {}

    @staticmethod
    def name(inode: int, path: str) -> str:
        """Returns the name of a file's copy, which is the same for its descriptors and mappings."""
        if found := _COPY_NAME.search(path):
            return found[0]
        return "rowlock-file-" + hashlib.sha256(os.fsencode(f"{inode} {path}")).hexdigest()[:32]

    def open(self, name: str) -> int:
        if name in self.opened:
            return self.opened[name]
        if self._directory is None:
            self.opened[name] = _unnamed_file(name)
            self.new.add(name)
        else:
            # This check cannot race, since the processes of a run start one after another.
            path = os.path.join(self._directory, name)
            if not os.path.exists(path):
                self.new.add(name)
            self.opened[name] = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        return self.opened[name]

    def close(self) -> None:
        for descriptor in [*self.opened.values(), *self.large.values()]:
            os.close(descriptor)


def _replace(descriptor: int, replacement: int) -> None:
    os.dup2(replacement, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(replacement)


def _replace_file(descriptor: int, status: os.stat_result, copies: _Copies) -> None:
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    access = flags & os.O_ACCMODE
    name = copies.name(status.st_ino, _path(descriptor))
    try:
        offset = os.lseek(descriptor, 0, os.SEEK_CUR)
    except OSError:
        offset = 0

    if access == os.O_RDONLY:
        replacement = _reopen_for_reading(descriptor, status, flags)
    elif access == os.O_WRONLY:
        # The file is write-only, like a log or a lock file, so its contents need not be copied.
        replacement = _reopen(copies.open(name), access)
        offset = 0
    elif status.st_size <= _COPY_BYTES_MAX:
        copy = copies.open(name)
        if name in copies.new:
            _write_all(copy, os.pread(descriptor, status.st_size, 0), 0)
        replacement = _reopen(copy, access)
    else:
        if name not in copies.large:
            copies.large[name] = os.dup(descriptor)
        # The file is too large to copy. A descriptor of a directory makes every read and write
        # fail.
        replacement = os.open("/", os.O_RDONLY)

    with contextlib.suppress(OSError):
        fcntl.fcntl(replacement, fcntl.F_SETFL, flags & os.O_APPEND)
        if stat.S_ISREG(status.st_mode):
            os.lseek(replacement, offset, os.SEEK_SET)
    _replace(descriptor, replacement)


def _path(descriptor: int) -> str:
    """Returns the path of an open file, or an empty string on a system without ``/proc``."""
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
    # Prefer to open the file by its path, which Rowlock redirects to this run's private files.
    # Locks on the file, and files that are created through a directory, then stay private too.
    with contextlib.suppress(OSError):
        path = _path(descriptor)
        if stat.S_ISDIR(status.st_mode) or os.stat(path).st_ino == status.st_ino:
            return os.open(path, access)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return _reopen(descriptor, access)
    copy = _unnamed_file()
    with contextlib.suppress(OSError):
        _write_all(copy, os.pread(descriptor, _COPY_BYTES_MAX, 0), 0)
    return copy


def _unnamed_file(label: str = "rowlock") -> int:
    if sys.platform == "linux":
        # Portable builds of Python, such as those of uv and conda, lack `os.memfd_create`.
        library = ctypes.CDLL(None, use_errno=True)
        descriptor: int = library.memfd_create(label.encode(), _MFD_CLOEXEC)
        if descriptor < 0:
            raise OSError(ctypes.get_errno(), "cannot create a file in memory")
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def _write_all(descriptor: int, data: bytes | memoryview, offset: int) -> None:
    rest = memoryview(data)
    while rest:
        count = os.pwrite(descriptor, rest, offset)
        rest = rest[count:]
        offset += count


def _replace_mappings(copies: _Copies) -> None:
    """Replaces the shared memory mappings of this process by mappings of private copies.

    If a mapped file is also open, its descriptors refer to the same copy.
    """
    with open("/proc/self/maps", "rb") as table:
        mappings = _SHARED_MAPPING.findall(table.read())
    copied_whole = set(copies.opened)
    for start, end, permissions, position, inode, path in mappings:
        address = int(start, 16)
        length = int(end, 16) - address
        offset = int(position, 16)
        name = copies.name(int(inode), os.fsdecode(path))
        protection = mmap.PROT_READ
        protection |= mmap.PROT_WRITE if b"w" in permissions else 0
        protection |= mmap.PROT_EXEC if b"x" in permissions else 0
        if name in copies.large:
            _map(address, length, protection, mmap.MAP_PRIVATE, copies.large[name], offset)
        elif name in copied_whole or protection & mmap.PROT_WRITE:
            copy = copies.open(name)
            if name in copies.new and name not in copied_whole:
                # A mapping may extend beyond the end of its file. `pwrite` stops there with an
                # error, whereas reading that memory directly would raise SIGBUS.
                memory = (ctypes.c_char * length).from_address(address)
                with contextlib.suppress(OSError):
                    _write_all(copy, memoryview(memory), offset)
            _map(address, length, protection, mmap.MAP_SHARED, copy, offset)


def _map(address: int, length: int, protection: int, flags: int, file: int, offset: int) -> None:
    function = ctypes.CDLL(None, use_errno=True).mmap
    function.restype = ctypes.c_long
    arguments = (address, length, protection, flags | _MAP_FIXED, file, offset)
    if function(*map(ctypes.c_long, arguments)) != address:
        raise OSError(ctypes.get_errno(), "cannot make shared memory private")
