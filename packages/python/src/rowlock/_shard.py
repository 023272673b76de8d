"""The task that a Dask worker runs: ``rowlock check --shard``, for one part of a check."""

import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from distributed import get_worker

from rowlock._binary import find_binary
from rowlock._result import RowlockError

SEARCH_VARIABLES = (
    "ROWLOCK_MYSQL_VERSION",
    "ROWLOCK_MARIADB_VERSION",
    "ROWLOCK_MAX_MEMORY",
    "ROWLOCK_MAX_STATES",
    "ROWLOCK_MAX_TIME",
    "ROWLOCK_PLANS",
    "ROWLOCK_POSTGRES_VERSION",
    "ROWLOCK_REAL_SERVER",
    "ROWLOCK_SEED",
)
"""The environment variables that affect a search. Their values come from the client."""


@dataclass(frozen=True)
class Work:
    """What all shards of a check have in common."""

    arguments: Sequence[str]
    environment: Mapping[str, str]
    directory: Path
    """The working directory of the client."""
    files: Mapping[str, bytes] | None
    """The input files by relative path, or ``None`` if workers are to use `directory` itself."""


def run_shard(number: int, count: int, work: Work) -> bytes:
    """Runs part `number` of `count` of a check on one core, and returns its result file."""
    inherited = {name: value for name, value in os.environ.items() if name not in SEARCH_VARIABLES}
    # Dask removes this directory even if the worker is killed.
    with tempfile.TemporaryDirectory(dir=get_worker().local_directory) as temporary:
        file = Path(temporary, "shard").absolute()
        command = [str(find_binary()), "check", f"--shard={number}/{count}", f"--shard-file={file}"]
        command += ["--jobs=1", "--caller=dask"]
        with subprocess.Popen(
            [*command, *work.arguments],
            cwd=_unpack(work, Path(temporary, "files")),
            env={**inherited, **work.environment, "ROWLOCK_THREADS": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as process:
            # `communicate` would close standard input, which ends a process with `--caller=dask`.
            assert process.stdout
            output = process.stdout.read().decode(errors="replace").strip()
            if status := process.wait():
                raise RowlockError(f"shard {number}/{count} ended with status {status}\n{output}")
        return file.read_bytes()


def _unpack(work: Work, root: Path) -> Path:
    """Writes the input files below ``root``, and returns the directory to run the shard in."""
    if work.files is None:
        return work.directory
    # Recreate the client's whole directory path below `root`, so that paths with `..` stay inside.
    directory = root.joinpath(*work.directory.parts[1:])
    directory.mkdir(parents=True)
    # `rowlock` reads only files within a project, and `.git` marks the root of one. The client has
    # already checked these files, so all of them are declared to be in the project.
    (root / ".git").mkdir()
    for name, content in work.files.items():
        path = directory / name
        if not path.resolve().is_relative_to(root.resolve()):
            raise RowlockError(
                f"the path {name} leads above the root directory; remove its surplus `..`"
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    return directory
