"""Skips a test whose server or package is missing, or fails it with ``ROWLOCK_REQUIRE_LIVE=1``."""

import os
import shutil
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).resolve().parents[3]


def require(is_present, reason):
    """Ends the test, or the import of its module, unless a prerequisite is present."""
    __tracebackhide__ = True
    if is_present:
        return
    if os.environ.get("ROWLOCK_REQUIRE_LIVE", "0") != "0":
        pytest.fail(f"{reason}, and ROWLOCK_REQUIRE_LIVE is set", pytrace=False)
    pytest.skip(reason, allow_module_level=True)


def node_modules():
    """Returns the directory with the Node.js packages of the examples."""
    directory = REPOSITORY / "examples" / "node_modules"
    require(shutil.which("node"), "Node.js is not installed")
    require(directory.exists(), "`examples/install --node-only` has not been run")
    return directory


def examples_python():
    """Returns the interpreter that has the Python packages of the examples."""
    interpreter = REPOSITORY / "target" / "examples" / "bin" / "python"
    require(interpreter.exists(), "`examples/install` has not been run")
    return interpreter
