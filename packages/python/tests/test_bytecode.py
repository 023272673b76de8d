"""Checks that a confined command uses installed bytecode, and compiles other modules only once."""

import os
import py_compile
import subprocess
import sys

import pytest

from rowlock import find_binary

pytestmark = pytest.mark.skipif(
    "ROWLOCK_UNCONFINED" in os.environ, reason="programs are not confined"
)

PROGRAM = """
import os, sys

compiled = []
sys.addaudithook(lambda event, details: event == "compile" and compiled.append(details[1]))
import installed, missing, stale

assert installed.__file__ not in compiled and not os.path.exists(installed.__spec__.cached)
assert stale.VALUE == "edited"
for module in missing, stale:
    cached = module.__spec__.cached
    assert cached.startswith(sys.pycache_prefix) and os.path.exists(cached)
    compiled.clear()
    module.__loader__.get_code(module.__name__)
    assert not compiled
assert "PYTHONPATH" not in os.environ
"""


def check(directory, *command):
    """Runs a command that sends no statement, and requires that it prints `passed`."""
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    environment.pop("PYTHONPATH", None)
    environment["PATH"] = f"{directory}:{environment['PATH']}"
    (directory / "schema.sql").write_text("CREATE TABLE t (n int)")
    options = ["--on=sim:postgres", "--setup=schema.sql", "--never=SELECT n FROM t"]
    result = subprocess.run(
        [find_binary(), "run", *options, "--", *command],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
    )
    assert "its last output was: passed" in result.stdout, result.stdout + result.stderr


@pytest.mark.parametrize("command", [[sys.executable, "program"], ["./program"], ["program"]])
def test_installed_bytecode_is_read_but_never_changed(tmp_path, command):
    cache = tmp_path / "__pycache__"
    for name in ("installed", "missing", "stale"):
        (tmp_path / f"{name}.py").write_text("VALUE = 'old'")
    for name in ("installed", "stale"):
        target = cache / f"{name}.{sys.implementation.cache_tag}.pyc"
        py_compile.compile(str(tmp_path / f"{name}.py"), str(target))
    (tmp_path / "stale.py").write_text("VALUE = 'edited'")
    (tmp_path / "program").write_text(f"#!{sys.executable}{PROGRAM}print('passed')")
    (tmp_path / "program").chmod(0o755)
    before = {path: path.read_bytes() for path in cache.iterdir()}
    check(tmp_path, *command)
    assert {path: path.read_bytes() for path in cache.iterdir()} == before


def test_a_shell_sees_no_change_of_the_search_path(tmp_path):
    check(tmp_path, "sh", "-c", "echo ${PYTHONPATH:-passed}")
