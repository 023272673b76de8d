"""Supports the *reruns* of a scan, in which ``rowlock`` starts the user's test command again.

A rerun is needed on the base of a pull request, and for a request that the user's own run has left
without a usable fork. See ``pipeline/src/scan/runs.rs``.
"""

from __future__ import annotations

import atexit
import importlib.util
import json
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from rowlock import _options
from rowlock._scan import launch
from rowlock._scan.client import Client


class Rerun:
    """A repeated run of some tests, which ``rowlock`` has started after the user's own run."""

    def __init__(self, instructions: str) -> None:
        fields = json.loads(instructions)
        self.client = Client(Path(fields["socket"]).parent, fields["owner"])
        self._moved = fields["moved"]
        if self._moved and importlib.util.find_spec("django"):
            _avoid_kept_databases()

    @staticmethod
    def take() -> Rerun | None:
        """Returns None unless ``rowlock`` has started this process to run tests again.

        It removes the environment variable that shows this, so that the programs which a test
        starts do not inherit it.
        """
        instructions = os.environ.pop(launch.VARIABLE, None)
        return Rerun(instructions) if instructions else None

    def end(self, problems: Sequence[str]) -> None:
        """Tells ``rowlock`` that the tests have run, and why some may not have been recorded.

        If this is never called, ``rowlock`` reports that the tests did not run, and quotes their
        output.
        """
        end = {"problem": "; ".join(problems) or None, "foreign_import": self._foreign_import()}
        self.client.send({"type": "end", **end})
        self.client.close()

    def _foreign_import(self) -> str | None:
        """Returns a file of the changed project that these tests have imported by mistake, if any.

        This applies only if they run on a copy of the project as it was before a pull request.
        """
        if not self._moved:
            return None
        redirection = launch.Redirection(*self._moved)
        modules = (vars(each) for each in list(sys.modules.values()) if type(each) is ModuleType)
        files = (each.get("__file__") for each in modules)
        foreign = (f for f in files if type(f) is str and redirection.counterpart(f) != f)
        return next(map(ascii, foreign), None)


def _avoid_kept_databases() -> None:
    """Makes Django create a separate test database instead of reusing a kept one.

    This is for tests that run on the code before a pull request. A database that is kept between
    test runs, as with ``--reuse-db``, has the schema of the pull request. The older code must
    neither use nor migrate it.
    """
    from django.db.backends.base.creation import BaseDatabaseCreation

    create = BaseDatabaseCreation.create_test_db

    def create_own(creation: Any, *arguments: Any, keepdb: bool = False, **keywords: Any) -> Any:
        connection, name = creation.connection, creation._get_test_db_name()
        if keepdb and not (connection.vendor == "sqlite" and creation.is_in_memory_db(name)):
            connection.settings_dict["TEST"]["NAME"] = f"{name}_rowlock_base"
            keywords["autoclobber"] = True
            # With `--reuse-db`, pytest-django never asks Django to destroy the database.
            atexit.register(_destructor(creation))
        return create(creation, *arguments, **keywords)

    BaseDatabaseCreation.create_test_db = create_own


def _destructor(creation: Any) -> Callable[[], None]:
    """Returns a function that destroys the test database which Django is about to create."""
    from django.db.backends.base.base import BaseDatabaseWrapper

    settings = creation.connection.settings_dict
    original, name = settings["NAME"], settings["TEST"]["NAME"]
    # pytest-django forbids connections by replacing this method. It permits them while the database
    # is created, but its older versions still forbid them when the process exits.
    ensure_connection = BaseDatabaseWrapper.ensure_connection

    def destroy() -> None:
        BaseDatabaseWrapper.ensure_connection = ensure_connection
        creation.connection.settings_dict["NAME"] = name
        creation.destroy_test_db(original, verbosity=0)

    return destroy


def invocation(words: Sequence[str], directory: Path) -> dict[str, object]:
    """Returns the command line and the environment with which ``rowlock`` runs the tests again.

    `words` are the arguments of ``python``, and `directory` is its working directory.
    """
    flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
    variables = _options.INITIAL_ENVIRONMENT.items()
    return {
        "launcher": [sys.executable, *flags, launch.__file__],
        "arguments": list(words),
        "directory": str(directory),
        # The values are sent to `rowlock` as JSON, which has to be valid Unicode.
        "environment": {name: value.encode(errors="replace").decode() for name, value in variables},
    }
