"""Extends the path on which the programs that a test starts look for Python modules."""

import os


def python_path_with(directory):
    """Returns the value of ``PYTHONPATH`` with `directory` at its end.

    The variable is set if Rowlock is tested from its source, but not if its wheel is installed.
    """
    return os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(directory)]))
