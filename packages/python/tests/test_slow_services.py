"""Checks programs whose timers Rowlock fires while they are connected to a service."""

import contextlib
import socket
import sys
import threading
import time

import pytest
from test_leaks import backend, check  # noqa: F401

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor"),
]

# The program writes a row if the service has not greeted it within four seconds.
PROGRAM = """
import os, psycopg, socket
service = socket.create_connection(("127.0.0.1", PORT), timeout=4)
try:
    service.recv(1)
    number = 0
except TimeoutError:
    number = 1
with psycopg.connect(os.environ["DATABASE_URL"]) as db:
    db.execute(f"INSERT INTO version VALUES ({number})")
"""


def check_with_service(directory, on, delay, forbidden):
    """Checks the program with a service that greets after `delay` seconds, or never."""

    def greet(connection):
        with connection, contextlib.suppress(OSError):
            time.sleep(delay)
            connection.sendall(b"+")

    def serve():
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=greet, args=listener.accept()[:1], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        if delay is not None:
            threading.Thread(target=serve, daemon=True).start()
        port = str(listener.getsockname()[1])
        options = ["--count=1", "--faults=none", f"--trust-service=127.0.0.1:{port}"]
        never = f"--never=SELECT n FROM version WHERE n = {forbidden}"
        return check(directory, on, PROGRAM.replace("PORT", port), *options, never)


def test_a_timeout_that_is_due_to_a_slow_service_is_no_violation(tmp_path):
    found = check_with_service(tmp_path, "sim:postgres", delay=2.5, forbidden=1)["found"]
    assert found.startswith("incomplete: a service is too slow in real time")


def test_a_timeout_that_also_fires_in_real_time_is_a_violation(tmp_path, backend):  # noqa: F811
    assert check_with_service(tmp_path, backend, delay=None, forbidden=1)["verdict"] == "violated"


def test_a_pass_needs_no_control(tmp_path):
    result = check_with_service(tmp_path, "sim:postgres", delay=2.5, forbidden=2)
    assert result["verdict"] == "holds"
