"""Locates the ``rowlock`` executable."""

import os
import shutil
from pathlib import Path

from rowlock._result import RowlockError


def find_binary() -> Path:
    """Returns the executable in ``ROWLOCK_BIN``, or else in the wheel, or else in ``PATH``.

    Raises:
        RowlockError: If there is none.
    """
    if override := os.environ.get("ROWLOCK_BIN"):
        found = shutil.which(override)
        if found is None:
            raise RowlockError(f"ROWLOCK_BIN is {override}, which is not an executable")
    else:
        found = _installed_binary() or shutil.which("rowlock")
        if found is None:
            raise RowlockError("cannot find the rowlock executable; set ROWLOCK_BIN to its path")
    return Path(found).absolute()


def _installed_binary() -> str | None:
    # Imported here because it is slow, and pytest loads this package for every test run.
    from importlib import metadata

    try:
        files = metadata.files("rowlock") or []
    except metadata.PackageNotFoundError:
        return None
    paths = (os.path.normpath(file.locate()) for file in files if file.name == "rowlock")
    return next((path for path in paths if os.path.isfile(path)), None)
