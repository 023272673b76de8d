"""Checks which locks count as leaked when a Python command exits, on both backends."""

import json
import re
import subprocess
import sys

import pytest
from prerequisites import require

from rowlock import find_binary

SCHEMA = "CREATE TABLE account (email text); CREATE TABLE version (n int)"

LOCK = """
import os, psycopg
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
db.execute("SELECT pg_advisory_lock(7)")
"""

# `CREATE INDEX CONCURRENTLY` deadlocks with the instance that waits for the advisory lock.
MIGRATE = """
if not db.execute("SELECT FROM version").fetchall():
    db.execute("CREATE INDEX CONCURRENTLY ON account (email)")
    db.execute("INSERT INTO version VALUES (1)")
db.execute("SELECT pg_advisory_unlock(7)")
"""

# The second instance fails without an error of the database, if it has read the table too early.
FAIL_IN_RACE = """
db.execute("SELECT pg_advisory_unlock(7)")
before = db.execute("SELECT count(*) FROM version").fetchone()
db.execute("SELECT pg_advisory_lock(7)")
if db.execute("SELECT count(*) FROM version").fetchone() != before:
    raise SystemExit("the version has changed")
db.execute("INSERT INTO version VALUES (1)")
db.close()
"""

FAIL_IF_SECOND = """
if db.execute("SELECT FROM version").fetchall():
    raise RuntimeError("sold out")
db.execute("INSERT INTO version VALUES (1)")
db.close()
"""

INSERT = 'db.execute("INSERT INTO version VALUES (1)")\n'

REMOVE_HANDLER = "import signal; signal.signal(signal.SIGINT, signal.SIG_DFL)\n"

# This ends the connection as sqlx does when it goes out of scope.
DROP = "os.close(db.fileno()); os._exit(0)"

NAMED_LOCK = """
import os, pymysql
port = int(os.environ["MYSQL_PORT"])
db = pymysql.connect(host="127.0.0.1", port=port, user="root", database="test", autocommit=True)
db.cursor().execute("SELECT GET_LOCK('a', 0)")
"""


# The server closes the connection of a request after the number of seconds in DELAY.
SERVER = """
import http.server, os, psycopg, threading

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
        db.execute("SELECT pg_advisory_lock(7)")
        db.execute("INSERT INTO version VALUES (1)")
        self.send_response(204)
        self.end_headers()
        threading.Timer(DELAY, db.close).start()

http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""

# Neither of these commands loads Rowlock's `sitecustomize.py`.
LAUNCHERS = [("sh", "-c", '"$0" "$1"; true', sys.executable), (sys.executable, "-I")]


def check(directory, backend, program, *options, launcher=(sys.executable,)):
    """Checks two instances of a program, and returns the result."""
    (directory / "schema.sql").write_text(SCHEMA)
    (directory / "program.py").write_text(program)
    options = ["--on", backend, "--setup=schema.sql", "--format=json", *options]
    command = [find_binary(), "run", *options, "--", *launcher, "program.py"]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    lines = [json.loads(line) for line in result.stdout.splitlines()]
    return next(line for line in lines if line["type"] == "case")


@pytest.fixture(params=["sim:postgres", "postgres"])
def backend(request):
    if request.param == "postgres":
        request.getfixturevalue("real_server")
    return request.param


def test_closing_the_connection_releases_its_lock(tmp_path, backend):
    assert check(tmp_path, backend, LOCK + INSERT + "db.close()")["verdict"] == "holds"


def test_a_connection_that_only_the_interpreter_closes_leaks_its_lock(tmp_path, backend):
    assert check(tmp_path, backend, LOCK + INSERT)["property"] == "no leak"


@pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")
@pytest.mark.parametrize("launcher", LAUNCHERS, ids=["shell", "isolated"])
def test_a_leak_does_not_depend_on_how_the_interpreter_is_started(tmp_path, backend, launcher):
    assert check(tmp_path, backend, LOCK + INSERT, launcher=launcher)["property"] == "no leak"


@pytest.mark.parametrize("rest", [INSERT, ""], ids=["before-a-statement", "before-the-close"])
def test_a_program_that_removes_its_handler_for_interrupts_has_not_ended(tmp_path, rest):
    program = LOCK + INSERT + REMOVE_HANDLER + rest + "db.close()"
    assert check(tmp_path, "sim:postgres", program, launcher=LAUNCHERS[1])["verdict"] == "holds"


@pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")
def test_a_program_without_a_handler_for_interrupts_can_leak(tmp_path, backend):
    program = LOCK + REMOVE_HANDLER + INSERT
    assert check(tmp_path, backend, program, launcher=LAUNCHERS[1])["found"] == "violated: no leak"


@pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")
def test_a_socket_that_is_open_at_the_exit_leaks_its_lock(tmp_path, backend):
    assert check(tmp_path, backend, LOCK + INSERT + "os._exit(0)")["found"] == "violated: no leak"


def test_a_lock_on_a_socket_that_is_closed_without_a_goodbye_is_undecided(tmp_path, backend):
    found = check(tmp_path, backend, LOCK + INSERT + DROP)["found"]
    assert found.startswith("incomplete: `no leak` is undecided")


def test_a_socket_without_a_lock_needs_no_goodbye(tmp_path, backend):
    unlock = 'db.execute("SELECT pg_advisory_unlock(7)")\n'
    assert check(tmp_path, backend, LOCK + INSERT + unlock + DROP)["verdict"] == "holds"


@pytest.mark.parametrize(("delay", "found"), [("0.05", "holds"), ("10", "violated: no leak")])
def test_a_server_may_close_its_connection_soon_after_its_response(tmp_path, backend, delay, found):
    program = SERVER.replace("DELAY", delay)
    assert check(tmp_path, backend, program, "--request=POST /")["found"] == found


def test_the_race_that_has_made_a_program_fail_is_reported_instead_of_its_lock(tmp_path, backend):
    assert check(tmp_path, backend, LOCK + FAIL_IN_RACE)["property"] == "no race"


def test_a_failure_that_needs_no_concurrency_does_not_hide_its_leak(tmp_path, backend):
    assert check(tmp_path, backend, LOCK + FAIL_IF_SECOND)["property"] == "no leak"


@pytest.mark.long
def test_the_deadlock_that_has_ended_a_program_is_reported_instead_of_its_lock(tmp_path):
    result = check(tmp_path, "sim:postgres", LOCK + MIGRATE)
    assert (result["property"], result["blame"][0]["kind"]) == ("failed", "deadlock")


@pytest.mark.long
def test_a_real_server_reports_the_failure_of_a_program_instead_of_its_lock(tmp_path, real_server):
    assert check(tmp_path, "postgres", LOCK + MIGRATE)["property"] == "failed"


@pytest.mark.long
def test_a_real_mariadb_lists_a_named_lock_that_is_held_at_the_exit(tmp_path):
    servers = subprocess.check_output([find_binary(), "servers"], text=True)
    require(re.search(r"^mariadb +MariaDB \d", servers, re.MULTILINE), "MariaDB is not installed")
    assert check(tmp_path, "mariadb", NAMED_LOCK)["property"] == "no leak"
