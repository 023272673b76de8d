"""Checks commands that Rowlock copies instead of starting them again, and their monotonic clock."""

import os
import re
import subprocess
import sys

import pytest
from test_confinement import forbid_user_namespaces, has_overlay  # noqa: F401

from rowlock import find_binary

pytestmark = pytest.mark.skipif(
    "ROWLOCK_UNCONFINED" in os.environ, reason="programs are not confined"
)

# The program speaks just enough of PostgreSQL's protocol, since a driver takes long to import.
PROGRAM = """
import os, socket, struct, time

def request(kind, body):
    server.sendall(kind + struct.pack("!i", len(body) + 4) + body)
    reply = b""
    while not reply.endswith(b"Z\\0\\0\\0\\5I"):
        reply += server.recv(4096)
    return reply

real_id = os.readlink("/proc/self")
with open("state") as state:
    server = socket.create_connection(("127.0.0.1", int(os.environ["PGPORT"])))
    request(b"", b"\\0\\3\\0\\0user\\0postgres\\0\\0")
    assert state.read() == "initial"
# Each number that this returns needs another run.
reply = request(b"Q", b"UPDATE counter SET n = n + 1 RETURNING n\\0")
"""

FORKED = "some steps seen only in forked programs"


def run(directory, code, before_start=None):
    """Requires that the program holds if `code` is appended. Returns the finished command."""
    (directory / "program.py").write_text(PROGRAM + code)
    (directory / "state").write_text("initial")
    (directory / "schema.sql").write_text(
        "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
    )
    options = ["--setup=schema.sql", "--at-end=SELECT n FROM counter WHERE n <> 3", "--count=3"]
    options += ["--faults=none", "--timings", "--real-server=never"]
    result = subprocess.run(
        [find_binary(), "run", *options, "--", sys.executable, "program.py"],
        cwd=directory,
        preexec_fn=before_start,
        capture_output=True,
        text=True,
    )
    assert result.returncode == 0 and "  holds" in result.stdout, result.stdout + result.stderr
    return result


def check(directory, code, before_start=None):
    """Like `run`, but returns the counts of `--timings`."""
    costs = run(directory, code, before_start).stderr.partition("cost of programs:")[2]
    return {name: int(count) for name, count in re.findall(r"(\w[\w ]*) (\d+)", costs)}


def test_a_copy_changes_a_file_that_its_template_has_open(tmp_path, has_overlay):  # noqa: F811
    code = "open('state', 'w').write('changed')\nassert open('state').read() == 'changed'"
    costs = check(tmp_path, code, None if has_overlay else forbid_user_namespaces)
    assert costs["copies"] == 1
    assert (tmp_path / "state").read_text() == "initial"


def test_a_program_that_behaves_differently_as_a_copy_is_started_instead(tmp_path):
    assert check(tmp_path, "assert os.readlink('/proc/self') == real_id")["copies"] == 1


def test_a_failure_that_only_copies_have_is_no_violation(tmp_path):
    # Sending the process ID gives both runs of a pair the instance's own seed. They are copies by
    # the time that the search lets the first instance update the counter last.
    code = r"""
request(b"Q", b"SELECT %d\0" % os.getpid())
if os.getpid() == 5_000_100 and b"\0\0\0\x013C" in reply:
    assert os.readlink("/proc/self") == real_id
"""
    assert check(tmp_path, code)["copies"] > 1


def test_the_scope_says_if_no_real_start_has_confirmed_a_step(tmp_path):
    # As in the previous test, only copies reach the condition.
    # A real start would violate the property.
    code = r"""
request(b"Q", b"SELECT %d\0" % os.getpid())
if os.getpid() == 5_000_100 and b"\0\0\0\x013C" in reply and os.readlink("/proc/self") == real_id:
    request(b"Q", b"UPDATE counter SET n = 0\0")
"""
    assert FORKED in " ".join(run(tmp_path, code).stdout.split())
    assert FORKED not in " ".join(run(tmp_path, "").stdout.split())


def test_the_monotonic_clock_is_virtual_and_needs_no_stop(tmp_path):
    code = """
start = time.monotonic()
for _ in range(40):
    readings = [time.monotonic_ns() for _ in range(500)]
    assert readings == sorted(set(readings))
    time.sleep(1)
assert round(time.monotonic() - start) == 40
"""
    costs = check(tmp_path, code)
    assert costs["copies"] > 1
    assert costs["ptrace stops"] < 40 * 500


def test_a_program_cannot_truncate_its_clock_page(tmp_path):
    code = """
[page] = [line.split()[-1] for line in open("/proc/self/maps") if "/clock-" in line]
try:
    os.truncate(page, 0)
except PermissionError:
    time.monotonic()
"""
    check(tmp_path, code)


@pytest.mark.long
def test_a_busy_wait_reaches_its_deadline(tmp_path):
    code = """
deadline = time.monotonic() + 0.2
while time.monotonic() < deadline:
    pass
assert time.monotonic() < deadline + 0.001
"""
    assert check(tmp_path, code)["copies"] > 1
