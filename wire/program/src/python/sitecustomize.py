"""Reads installed bytecode; see mod.rs.

The interpreter loads this module through PYTHONPATH. It must work on old versions of Python too.
"""

import os
import sys

DIRECTORY = os.path.dirname(__file__)


def fall_back_to_installed_bytecode(prefix):
    """Makes the import system read `/a/__pycache__/b.pyc` if `PREFIX/a/b.pyc` does not exist.

    Python still compares the bytecode with its source. If the bytecode is stale, Python compiles
    the source and saves the result below the prefix, where the next run finds it first.
    """
    # Unlike `importlib.machinery`, this module is already loaded and needs no compilation.
    from _frozen_importlib_external import SourceFileLoader

    read = SourceFileLoader.get_data

    def get_data(self, path):
        try:
            return read(self, path)
        except OSError:
            if not isinstance(path, str) or not path.startswith(prefix + os.sep):
                raise
        directory, name = os.path.split(path[len(prefix) :])
        return read(self, os.path.join(directory, "__pycache__", name))

    SourceFileLoader.get_data = get_data


def restore_search_path():
    """Gives the program the PYTHONPATH and the `sys.path` that it has without this module."""
    sys.path[:] = [entry for entry in sys.path if entry != DIRECTORY]
    entries = os.environ.pop("PYTHONPATH", DIRECTORY).split(os.pathsep)
    others = [entry for entry in entries if entry != DIRECTORY]
    if others:
        os.environ["PYTHONPATH"] = os.pathsep.join(others)


def load_hidden_module():
    """Imports the next `sitecustomize` on the path, if there is one, which this module shadows."""
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, this)


if getattr(sys, "pycache_prefix", None):
    fall_back_to_installed_bytecode(sys.pycache_prefix)
restore_search_path()
if "ROWLOCK_PRELUDE" in os.environ:
    with open(os.path.join(DIRECTORY, "prelude.py"), "rb") as source:
        code = compile(source.read(), source.name, "exec")
    exec(code, {"__name__": "rowlock_prelude"})
load_hidden_module()
