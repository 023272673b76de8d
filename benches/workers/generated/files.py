"""Writes the files with which Rowlock checks a generated worker."""

from pathlib import Path

from execution import Command, worker_check

from .parameters import Worker
from .program import source
from .statements import SCHEMA, Statements


def write(worker: Worker, directory: Path, options: list[str], scale: float = 1) -> Command:
    """Returns the check with these options. `scale` multiplies all times of the worker."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "worker.py").write_text(source(worker, scale))
    (directory / "schema.sql").write_text(SCHEMA)
    enqueue = Statements(worker, scale).enqueue()
    return worker_check(directory, "light_driver", enqueue, options, [])
