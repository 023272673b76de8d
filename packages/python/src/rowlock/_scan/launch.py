"""Starts the test runner again, when a scan needs to run some tests another time.

``rowlock`` runs this file as a script, with the arguments that ``python`` had when the user started
the tests. It imports nothing of its package, because pytest warns about a plugin that is already
imported.

To learn whether a race is new, a scan of a pull request also runs tests on the code before the
change, in a copy of the project. An editable installation would still import the changed code, so
every new race would seem to have existed before. Each import from the original directory is
therefore redirected to the copy.
"""

import os
import sys

if __name__ == "__main__" and sys.path[0] == os.path.dirname(os.path.realpath(__file__)):
    # Python has put this script's directory on the path, where a module such as `django.py` would
    # shadow the real library.
    sys.path[0] = os.getcwd()

import importlib.util
import json
import runpy
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from typing import Any

# The environment variable that `rowlock` sets when it starts the tests again. It has a JSON object,
# in which `socket` is the path of `rowlock`'s socket and `owner` is its process ID. If the tests
# are to run on the code before a pull request, `moved` has the directories of the project and of
# its copy.
VARIABLE = "ROWLOCK_RERUN"

# The Python installation, the virtual environment and this package. Imports from them are never
# redirected to the copy of the project, even if they lie within the project's directory.
_SHARED = (sys.prefix, sys.base_prefix, os.path.dirname(os.path.dirname(__file__)))


def _is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


class Redirection:
    """A finder for `sys.meta_path` that imports the modules of a directory from its copy."""

    def __init__(self, original: str, copy: str) -> None:
        self._original, self._copy = original, copy
        shared = map(os.path.realpath, (copy, *_SHARED))
        self._shared = [each for each in shared if each.startswith(f"{original}/")]

    def install(self) -> None:
        sys.path[:] = map(self.counterpart, sys.path)
        sys.meta_path.insert(0, self)

    def counterpart(self, path: str) -> str:
        """Maps a path in the project to its copy, and returns any other path unchanged."""
        real = os.path.realpath(path)
        is_shared = "site-packages" in real.split("/")
        is_shared |= any(_is_within(real, each) for each in self._shared)
        if is_shared or not _is_within(real, self._original):
            return path
        return self._copy + real.removeprefix(self._original)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        finders = (each for each in later if hasattr(each, "find_spec"))
        spec = next(filter(None, (each.find_spec(name, path, target) for each in finders)), None)
        if spec is None:
            return None
        if spec.has_location and spec.origin:
            if (file := self.counterpart(spec.origin)) == spec.origin:
                return spec
            if not os.path.exists(file):
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)
            return importlib.util.spec_from_file_location(name, file)
        # A namespace package has only directories.
        directories = list(spec.submodule_search_locations or ())
        if (moved := list(map(self.counterpart, directories))) != directories:
            spec.submodule_search_locations = moved
        return spec


def run(words: Sequence[str]) -> None:
    """Runs a program in this process, as ``python`` would with the arguments `words`.

    Those are ``-m MODULE`` or the path of a script, followed by the program's own arguments.
    """
    if words[0] == "-m":
        sys.argv = list(words[1:])
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = list(words)
        sys.path[0] = os.path.dirname(os.path.realpath(words[0]))
        runpy.run_path(words[0], run_name="__main__")


if __name__ == "__main__":
    if directories := json.loads(os.environ[VARIABLE])["moved"]:
        Redirection(*directories).install()
    run(sys.argv[1:])
