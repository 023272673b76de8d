"""Creates files without following links, by the same rules as the ``rowlock`` executable."""

import contextlib
import os
import secrets
import stat
import tempfile
from pathlib import Path


def default_directory() -> Path:
    """Returns the directory ``rowlock`` in the system's temporary directory, and creates it.

    If that path is a link, a file or another user's directory, a new directory is returned instead.
    """
    path = Path(tempfile.gettempdir(), "rowlock")
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=0o700)
    found = path.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
        return Path(tempfile.mkdtemp(prefix="rowlock-"))
    path.chmod(0o700)
    return path


def replace(path: Path, content: bytes) -> None:
    """Creates or replaces a file. A link in its place is replaced and not followed."""
    if str(path.parent) in ("/dev", "/dev/fd", "/proc/self/fd"):
        path.write_bytes(content)
        return
    for link in filter(Path.is_symlink, path.parents):
        is_shared = link.parent.stat().st_mode & stat.S_IWOTH
        if is_shared and link.lstat().st_uid not in (0, os.geteuid()):
            raise PermissionError(
                f"{link} is another user's link in a shared directory, so Rowlock does not follow "
                "it; choose another path"
            )
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".rowlock-{secrets.token_hex(8)}")
    try:
        with temporary.open("xb") as file:
            file.write(content)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
