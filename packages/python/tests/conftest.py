"""Long tests, time limits, the environment of the tests, and the fixtures that they share."""

import os
import re
import signal
import subprocess
import sys

import pytest
from prerequisites import require

from rowlock import find_binary

# The results must not depend on which servers are installed. A test that wants one says so.
os.environ["ROWLOCK_REAL_SERVER"] = "never"
os.environ["ROWLOCK_REGRESSIONS"] = "off"
os.environ["ROWLOCK_FIXES"] = "never"
if sys.platform != "linux":
    os.environ["ROWLOCK_UNCONFINED"] = "1"


def pytest_collection_modifyitems(config, items):
    runs_long_tests = os.environ.get("ROWLOCK_FULL_TESTS", "0") != "0"
    timeout_seconds = float(os.environ.get("ROWLOCK_TEST_TIMEOUT", "600"))
    for item in items:
        if item.get_closest_marker("long") and not runs_long_tests:
            item.add_marker(pytest.mark.skip(reason="long"))
        # A scan of a suite below this directory loads this file too, but no plugins.
        if config.pluginmanager.hasplugin("timeout"):
            item.add_marker(pytest.mark.timeout(timeout_seconds))


def pytest_collection_finish():
    """Prepares the environment of the programs that the tests start.

    If that were done on import, the workers of pytest-xdist would inherit it and load no plugins.
    """
    # A run of pytest inside a test must not depend on the options and plugins of this one.
    for name in list(os.environ):
        if name.startswith("PYTEST_"):
            del os.environ[name]
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    # Otherwise a Python program that a shell starts compiles all its packages again in each check.
    # With this variable, it uses the bytecode that pip has written.
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    # Node.js starts much faster without further certificates.
    os.environ.pop("NODE_EXTRA_CA_CERTS", None)


@pytest.fixture(scope="session")
def real_server():
    servers = subprocess.check_output([find_binary(), "servers"], text=True)
    is_installed = re.search(r"^postgres +PostgreSQL \d", servers, re.MULTILINE)
    require(is_installed, "PostgreSQL is not installed")


@pytest.fixture
def own_server(tmp_path_factory):
    """Yields a function that starts a stand-in for the user's database and returns its URL."""
    servers = []

    def start(*options):
        setup = tmp_path_factory.mktemp("own") / "setup.sql"
        setup.write_text("CREATE TABLE counter (n int); INSERT INTO counter VALUES (100)")
        command = [find_binary(), "serve", f"--setup={setup}", *options]
        servers.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        return servers[-1].stdout.readline().strip()

    yield start
    for server in servers:
        server.send_signal(signal.SIGINT)
        server.communicate()
