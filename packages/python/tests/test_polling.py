"""Checks workers that poll a SQLite file or a real server forever."""

import shlex
import subprocess
import sys

import pytest

from rowlock import find_binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

QUEUE = """
import os, sqlite3, sys, time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
role = sys.argv[1]
if role == "producer":
    for line in sys.stdin:
        db.execute("INSERT INTO job VALUES (?)", [int(line)])
    time.sleep(3600)
while True:
    if role == "locked":
        db.execute("BEGIN IMMEDIATE")
    for (job,) in db.execute("SELECT id FROM job").fetchall():
        if role != "dropping":
            os.write(3, f"job {job} handled\\n".encode())
        db.execute("DELETE FROM job WHERE id = ?", [job])
    db.commit()
    time.sleep(1)
"""


@pytest.mark.parametrize(
    ("role", "options", "status", "expected"),
    [
        ("locked", "--faults none", 0, "none once all orders up to 2 wake-ups"),
        pytest.param("locked", "--faults crash", 0, "crash twice", marks=pytest.mark.long),
        ("locked", "--faults kill", 3, "--faults none"),
        ("locked", "--faults none --budget 1", 3, "the budget has run out"),
        ("locked", "--faults crash --budget 5000", 0, "none once some orders"),
        ("racy", "--faults none", 1, "none TWICE"),
        ("dropping", "--faults none", 3, "a job may be lost even without a fault"),
    ],
)
def test_the_contract_of_a_queue(tmp_path, role, options, status, expected):
    (tmp_path / "schema.sql").write_text("CREATE TABLE job (id int PRIMARY KEY)")
    (tmp_path / "jobs.py").write_text(QUEUE)
    program = [sys.executable, "-S", "jobs.py"]
    command = [find_binary(), "run", "--on", "sqlite", "--setup", "schema.sql", *options.split()]
    command += ["--enqueue-command", shlex.join([*program, "producer"])]
    command += ["--handled", "job {n} handled", "--", *program, role]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    report = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == status, report
    assert expected in report
    # Only the run shows who has removed the job.
    assert role != "dropping" or "(committed: delete from job: id = 1)" in report


LEASE_QUEUE = """
import os, sqlite3, sys, time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
lease, handler = map(float, sys.argv[1:3])
while True:
    claim = "UPDATE job SET until = ?1 + ?2 WHERE until < ?1 RETURNING id"
    for (job,) in db.execute(claim, [time.time(), lease]).fetchall():
        os.write(3, f"job {job} handled\\n".encode())
        time.sleep(handler)
        if "forgetful" not in sys.argv:
            db.execute("DELETE FROM job WHERE id = ?", [job])
    time.sleep(1)
"""


def check_queue(directory, source, options, arguments=""):
    """Checks the contract of the worker in `source`, and returns the exit status and the report."""
    schema = "CREATE TABLE job (id int PRIMARY KEY, until float DEFAULT 0)"
    (directory / "schema.sql").write_text(schema)
    (directory / "jobs.py").write_text(source)
    command = [find_binary(), "run", "--setup", "schema.sql", *shlex.split(options)]
    command += ["--enqueue", "INSERT INTO job (id) VALUES ({n})", "--handled", "job {n} handled"]
    command += ["--", sys.executable, "jobs.py", *arguments.split()]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return result.returncode, " ".join((result.stdout + result.stderr).split())


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param("3600 0 forgetful", "none TWICE", id="no acknowledgment"),
        pytest.param("5 10", "none TWICE", id="handler outlasts the lease"),
        pytest.param("1.5 0.1", "none once", id="short lease", marks=pytest.mark.long),
    ],
)
def test_a_lease_expires_only_when_its_time_has_passed(tmp_path, arguments, expected):
    status, report = check_queue(tmp_path, LEASE_QUEUE, "--on sqlite --faults none", arguments)
    assert expected in report
    assert status == ("TWICE" in expected), report


RACE_WITH_JITTER = """
import os, sqlite3, time, random
db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
db.execute("INSERT INTO job VALUES (NULL, ?)", [time.time()])
while True:
    time.sleep(1+random.random())
    for (job,) in db.execute("SELECT id FROM job WHERE until=0").fetchall():
        db.execute("UPDATE job SET until=1 WHERE id=?", [job])
        os.write(3, f"job {job} handled\\n".encode())
"""


def test_polls_at_different_times_do_not_excuse_a_double_claim(tmp_path):
    _, report = check_queue(tmp_path, RACE_WITH_JITTER, "--on sqlite --faults none")
    assert "none TWICE" in report


@pytest.mark.long
def test_a_failed_row_does_not_stop_the_others(tmp_path):
    options = "--on sqlite --at-most-once 'job * handled' --budget 12000"
    status, report = check_queue(tmp_path, LEASE_QUEUE, options, "30 0")
    assert status == 1, report
    assert "delay violated" in report
    assert "crash not checked" not in report


CLAIM_BY_DELETING = """
import os, psycopg, time

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    for (job,) in db.execute("DELETE FROM job RETURNING id"):
        os.write(3, f"job {job} handled\\n".encode())
    time.sleep(1)
"""


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_server_tries_a_crash_between_a_claim_and_its_handler(tmp_path):
    (tmp_path / "schema.sql").write_text("CREATE TABLE job (id int PRIMARY KEY)")
    (tmp_path / "jobs.py").write_text(CLAIM_BY_DELETING)
    command = [find_binary(), "run", "--on", "postgres", "--setup", "schema.sql"]
    command += ["--enqueue", "INSERT INTO job VALUES ({n})", "--handled", "job {n} handled"]
    command += ["--faults", "crash", "--", sys.executable, "jobs.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 3, result.stdout
    assert "a crash may lose a job" in result.stdout


@pytest.mark.usefixtures("real_server")
def test_a_queue_that_leaves_the_simulator_gets_a_short_search(tmp_path):
    source = CLAIM_BY_DELETING.replace("RETURNING", "WHERE to_tsvector('a') IS NOT NULL RETURNING")
    status, report = check_queue(tmp_path, source, "--real-server always")
    assert status == 3, report
    assert "this check cannot pass" in report
    assert "to_tsvector" in report
    assert "budget of 2,000 steps" in report
    assert "--budget" not in report


@pytest.mark.usefixtures("real_server")
def test_a_server_gets_its_job_after_an_import_that_has_not_helped(tmp_path):
    source = CLAIM_BY_DELETING.replace("RETURNING", "WHERE to_tsvector('a') IS NOT NULL RETURNING")
    status, report = check_queue(tmp_path, source, "--real-server always --faults none")
    assert status == 0, report
    assert "continued on" in report


READ_THEN_CLAIM = """
import os, psycopg, time

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    for (job,) in db.execute("SELECT id FROM job WHERE until = 0").fetchall():
        db.execute("UPDATE job SET until = 1 WHERE id = %s", [job])
        os.write(3, f"job {job} handled\\n".encode())
    time.sleep(1)
"""


@pytest.mark.usefixtures("real_server")
def test_a_server_tells_the_story_of_a_repeated_job(tmp_path):
    status, report = check_queue(tmp_path, READ_THEN_CLAIM, "--on postgres --faults none")
    assert status == 1, report
    assert report.count("jobs.py:6 reads job (id = 1), and gets (id = 1)") == 2
    assert "jobs.py:7 updates job (id = 1): until 0 → 1; commits" in report
    assert "A real server does not show every write" in report


@pytest.mark.usefixtures("real_server")
def test_a_server_lists_a_commit_that_is_a_statement_of_its_own(tmp_path):
    source = READ_THEN_CLAIM.replace(", autocommit=True", "")
    source = source.replace("time.sleep(1)", "db.commit()\n    time.sleep(1)")
    status, report = check_queue(tmp_path, source, "--on postgres --faults none")
    assert status == 1, report
    assert "jobs.py:7 updates job (id = 1): until 0 → 1" in report
    assert " commits" in report and "; commits" not in report


@pytest.mark.usefixtures("real_server")
def test_a_server_shows_a_run_that_does_not_end(tmp_path):
    source = CLAIM_BY_DELETING.replace("time.sleep(1)", "")
    status, report = check_queue(tmp_path, source, "--on postgres --faults none")
    assert status == 3, report
    assert "Rowlock stopped following the run after these steps" in report
    assert "DELETE FROM job RETURNING id → 0 rows" in report
