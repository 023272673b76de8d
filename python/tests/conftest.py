"""Fixtures that several test modules use."""

import os
import platform
import re
import signal
import subprocess

import pytest

from rowlock import find_binary

# The results must not depend on which servers are installed. A test that wants one says so.
os.environ["ROWLOCK_REAL_SERVER"] = "never"
os.environ["ROWLOCK_FIXES"] = "never"
if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
    os.environ["ROWLOCK_UNCONFINED"] = "1"


@pytest.fixture(scope="session")
def real_server():
    servers = subprocess.check_output([find_binary(), "servers"], text=True)
    is_installed = re.search(r"^postgres +PostgreSQL \d", servers, re.MULTILINE)
    if not is_installed and os.environ.get("ROWLOCK_REQUIRE_LIVE", "0") == "0":
        pytest.skip("PostgreSQL is not installed")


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
