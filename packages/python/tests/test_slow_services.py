"""Checks programs whose timers Rowlock fires while they are connected to a service."""

import contextlib
import socket
import subprocess
import sys
import threading
import time

import pytest
from test_leaks import SCHEMA, backend, check  # noqa: F401

from rowlock import find_binary

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor"),
]

# `times_out` returns whether the service sends nothing within the timeout.
PRELUDE = """
import http.server, os, psycopg, select, socket

def connect():
    return socket.create_connection(("127.0.0.1", SERVICE_PORT))

def times_out(service, seconds=4):
    return not (select.select([service], [], [], seconds)[0] and service.recv(1))

def execute(sql):
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        cursor = db.execute(sql)
        return cursor.description and cursor.fetchall()

def write(number):
    execute(f"INSERT INTO version VALUES ({number:d})")
"""

AWAIT_GREETING = "write(times_out(connect()))"

# The service starts its response at once, so the traffic looks as it does during the first wait.
AWAIT_REST = """
service = connect()
service.recv(2)
times_out(service)
execute("SELECT 1")
service.sendall(b"?")
service.recv(1)
write(times_out(service))
"""

# This program watches its idle connection during a sleep, as an event loop does.
WATCH_IDLE_CONNECTION = """
import time
service = connect()
service.recv(1)
end = time.monotonic() + 600
if select.select([service], [], [], 600)[0]:
    service.close()
    time.sleep(end - time.monotonic())
write(1)
"""

# Only a request whose wait has timed out has a race.
SERVER = """
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with connect() as service:
            if times_out(service) and not execute("SELECT n FROM version WHERE n = 1"):
                write(1)
        self.send_response(204)
        self.end_headers()

server = http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler)
while True:
    server.handle_request()
"""


def greet_late(connection):
    time.sleep(2.5)
    connection.sendall(b"+")


def stay_silent(connection):
    connection.recv(1)


@contextlib.contextmanager
def service(talk):
    """Yields the port of a service that calls `talk` with each connection, and then closes it."""

    def handle(connection):
        with connection, contextlib.suppress(OSError):
            talk(connection)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=handle, args=listener.accept()[:1], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield str(listener.getsockname()[1])


def check_with_service(directory, talk, code, on="sim:postgres", forbidden=1, access="trust"):
    """Checks that `code` never writes the number `forbidden`, and returns the result."""
    with service(talk) as port:
        options = ["--count=1", "--faults=none", f"--{access}-service=127.0.0.1:{port}"]
        never = f"--never=SELECT n FROM version WHERE n = {forbidden}"
        return check(directory, on, PRELUDE.replace("SERVICE_PORT", port) + code, *options, never)


@pytest.mark.parametrize("access", ["trust", "allow"])
def test_a_timeout_that_is_due_to_a_slow_service_is_no_violation(tmp_path, access):
    found = check_with_service(tmp_path, greet_late, AWAIT_GREETING, access=access)["found"]
    assert found.startswith("incomplete: a service is too slow in real time")


def test_a_silence_does_not_justify_a_later_timer_of_the_same_length(tmp_path):
    def talk(connection):
        connection.sendall(b"++")
        connection.recv(1)
        connection.sendall(b"+")
        greet_late(connection)

    found = check_with_service(tmp_path, talk, AWAIT_REST)["found"]
    assert found.startswith("incomplete: a service is too slow in real time")


def test_a_timeout_that_also_fires_in_real_time_is_a_violation(tmp_path, backend):  # noqa: F811
    result = check_with_service(tmp_path, stay_silent, AWAIT_GREETING, on=backend)
    assert result["verdict"] == "violated"
    assert "had not responded" not in str(result)


def test_a_violation_names_a_service_that_was_silent_for_a_minute(tmp_path):
    result = check_with_service(tmp_path, stay_silent, "write(times_out(connect(), 600))")
    assert result["verdict"] == "violated"
    assert "a service had not responded within 60 seconds" in str(result)


def test_a_violation_stands_if_a_service_closes_an_idle_connection(tmp_path):
    def talk(connection):
        connection.sendall(b"+")
        time.sleep(2.5)

    result = check_with_service(tmp_path, talk, WATCH_IDLE_CONNECTION)
    assert result["verdict"] == "violated"


def test_a_pass_needs_no_control(tmp_path):
    result = check_with_service(tmp_path, greet_late, AWAIT_GREETING, forbidden=2)
    assert result["verdict"] == "holds"


def test_a_scan_reports_no_finding_after_an_early_timer(tmp_path, real_server):
    (tmp_path / "schema.sql").write_text(SCHEMA)
    traffic = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1], b'')"
    with service(stay_silent) as port:
        (tmp_path / "server.py").write_text(PRELUDE.replace("SERVICE_PORT", port) + SERVER)
        options = ["--on=sim:postgres", "--setup=schema.sql", f"--trust-service=127.0.0.1:{port}"]
        command = [find_binary(), "scan", *options, f"--server={sys.executable} server.py"]
        command += ["--real-server=auto", "--", sys.executable, "-c", traffic, "{url}"]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 3, result.stdout + result.stderr
    assert "could still have responded in time" in " ".join(result.stdout.split())
