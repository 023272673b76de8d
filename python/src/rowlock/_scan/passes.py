"""The part that this process plays in a scan, which runs the tests several times.

The first *pass* is the run that the user has started. It only *notes* the statements of each
request. The command then starts the same program again, and tells it which tests to run and to
*record*, with their rows and their forks. See ``pipeline/src/scan/passes.rs``.
"""

from __future__ import annotations

import atexit
import importlib.util
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from rowlock import _options
from rowlock._scan import launch
from rowlock._scan.client import Client


class LaterPass:
    """A pass that the command has started."""

    def __init__(self, instructions: str) -> None:
        fields = json.loads(instructions)
        self.client = Client(Path(fields["socket"]).parent, fields["owner"])
        self._moved = fields["moved"]
        if self._moved and importlib.util.find_spec("django"):
            _avoid_kept_databases()

    @staticmethod
    def take() -> LaterPass | None:
        """Returns None in the first pass. A program that a test starts is no pass at all."""
        instructions = os.environ.pop(launch.VARIABLE, None)
        return LaterPass(instructions) if instructions else None

    def end(self, problems: Sequence[str]) -> None:
        """Tells the command that the tests have run.

        If this is never called, the command reports that they have not, and quotes their output.
        """
        end = {"problem": "; ".join(problems) or None, "foreign_import": self._foreign_import()}
        self.client.send({"type": "end", **end})
        self.client.close()

    def _foreign_import(self) -> str | None:
        """Returns a file of the working directory that the base has imported, if there is one."""
        if not self._moved:
            return None
        redirection = launch.Redirection(*self._moved)
        modules = (vars(each) for each in list(sys.modules.values()) if type(each) is ModuleType)
        files = (each.get("__file__") for each in modules)
        foreign = (f for f in files if type(f) is str and redirection.counterpart(f) != f)
        return next(map(ascii, foreign), None)


def _avoid_kept_databases() -> None:
    """Gives the base a test database of its own if Django is to keep one, as with ``--reuse-db``.

    The kept database has the tables of the change, and the base must neither see nor migrate them.
    """
    from django.db.backends.base.creation import BaseDatabaseCreation

    create = BaseDatabaseCreation.create_test_db

    def create_own(creation: Any, *arguments: Any, keepdb: bool = False, **keywords: Any) -> Any:
        connection, name = creation.connection, creation._get_test_db_name()
        if keepdb and not (connection.vendor == "sqlite" and creation.is_in_memory_db(name)):
            connection.settings_dict["TEST"]["NAME"] = f"{name}_rowlock_base"
            keywords["autoclobber"] = True
            # pytest-django does not even ask Django to destroy a database that it keeps.
            original = connection.settings_dict["NAME"]
            atexit.register(_destroy, creation, f"{name}_rowlock_base", original)
        return create(creation, *arguments, **keywords)

    BaseDatabaseCreation.create_test_db = create_own


def _destroy(creation: Any, name: str, original: str) -> None:
    creation.connection.settings_dict["NAME"] = name
    creation.destroy_test_db(original, verbosity=0)


def invocation(words: Sequence[str], directory: Path) -> dict[str, object]:
    """Returns how the command starts a later pass. `words` are the arguments of ``python``."""
    flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
    variables = _options.INITIAL_ENVIRONMENT.items()
    return {
        "launcher": [sys.executable, *flags, launch.__file__],
        "arguments": list(words),
        "directory": str(directory),
        # The command accepts only valid Unicode.
        "environment": {name: value.encode(errors="replace").decode() for name, value in variables},
    }
