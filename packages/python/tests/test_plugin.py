"""Tests that the plugin does not disturb a run of pytest that does not use it."""

import subprocess
import sys

# Loads the plugin with only those attributes of pytest that it needs, which pytest 6.2 has too.
LOAD = """
import sys, types
import pytest
sys.modules["pytest"] = types.SimpleNamespace(fixture=pytest.fixture, hookimpl=pytest.hookimpl)
before = set(sys.modules)
import rowlock.pytest_plugin
print(*sorted(set(sys.modules) - before))
"""


def test_loading_the_plugin_needs_no_recent_pytest_and_imports_nothing_else():
    imported = subprocess.check_output([sys.executable, "-c", LOAD], text=True)
    own = ["_fork", "_options", "_summary", "pytest_plugin"]
    assert imported.split() == ["rowlock", *(f"rowlock.{name}" for name in own)]
