"""Checks workers that poll a SQLite file or a real server forever."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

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
        ("locked", "--faults none --budget 5000", 0, "none once"),
        pytest.param("locked", "--faults crash", 0, "crash twice", marks=pytest.mark.long),
        ("locked", "--faults kill --budget 5000", 3, "kill does not apply"),
        ("locked", "--faults none --budget 1", 3, "the budget has run out"),
        ("racy", "--faults none", 1, "none TWICE"),
        ("dropping", "--faults none", 1, "none NEVER"),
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


LEASE_QUEUE = """
import os, sqlite3, sys, time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
lease, handler = map(float, sys.argv[1:3])
while True:
    batch = "SELECT id FROM job WHERE until < ?1 LIMIT 10"
    claim = f"UPDATE job SET until = ?1 + ?2 WHERE id IN ({batch}) RETURNING id"
    for (job,) in db.execute(claim, [time.time(), lease]).fetchall():
        os.write(3, f"job {job} handled\\n".encode())
        time.sleep(handler)
        if "forgetful" not in sys.argv:
            db.execute("DELETE FROM job WHERE id = ?", [job])
    time.sleep(max(1, lease / 100))
"""


def check_queue(directory, source, options, arguments="", variables=None, setup=""):
    """Checks the contract of the worker in `source`, and returns the exit status and the report."""
    schema = "CREATE TABLE job (id int PRIMARY KEY, until float DEFAULT 0)"
    (directory / "schema.sql").write_text(f"{schema}; {setup}")
    (directory / "jobs.py").write_text(source)
    command = [find_binary(), "run", "--setup", "schema.sql", *shlex.split(options)]
    command += ["--enqueue", "INSERT INTO job (id) VALUES ({n})", "--handled", "job {n} handled"]
    command += ["--", sys.executable, "jobs.py", *arguments.split()]
    environment = os.environ | (variables or {})
    result = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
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


LOCK_FILE = """
import os, sqlite3, sys, time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
lock = os.environ["DATABASE_PATH"] + ".lock"
time.sleep(60)
try:
    os.close(os.open(lock, os.O_CREAT | os.O_EXCL))
except FileExistsError:
    if time.time() - os.path.getctime(lock) < 30:
        sys.exit()
for (job,) in db.execute("SELECT id FROM job").fetchall():
    os.write(3, b"handled\\n")
    db.execute("DELETE FROM job WHERE id = ?", [job])
if os.path.exists(lock):
    os.unlink(lock)
"""


@pytest.mark.long
@pytest.mark.parametrize(("options", "status"), [("--faults none", 0), ("", 1)])
def test_a_lock_file_becomes_stale_only_with_a_delay(tmp_path, options, status):
    (tmp_path / "schema.sql").write_text("CREATE TABLE job (id int); INSERT INTO job VALUES (1)")
    (tmp_path / "jobs.py").write_text(LOCK_FILE)
    command = [find_binary(), "run", "--on", "sqlite", "--setup", "schema.sql", *options.split()]
    command += ["--at-most-once", "handled", "--", sys.executable, "-S", "jobs.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == status, result.stdout + result.stderr


GIVES_UP_WHEN_LOCKED = """
import os, sqlite3, time

db = sqlite3.connect(os.environ["DATABASE_PATH"], isolation_level=None)
db.execute("PRAGMA journal_mode = WAL")
try:
    while True:
        for (job,) in db.execute("DELETE FROM job RETURNING id").fetchall():
            os.write(3, f"job {job} handled\\n".encode())
        time.sleep(10)
except sqlite3.OperationalError:
    while True:
        time.sleep(3600)
"""


def test_a_long_lock_stalls_a_worker_and_sigterm_can_follow_its_commit(tmp_path):
    options = "--on sqlite --faults outage,shutdown --budget 8000"
    status, report = check_queue(tmp_path, GIVES_UP_WHEN_LOCKED, options)
    assert status == 1, report
    assert "none once" in report
    assert "outage violated: every worker keeps taking jobs" in report
    assert "shutdown NEVER" in report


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


REJECTED = CLAIM_BY_DELETING.replace("RETURNING", "WHERE to_tsvector('a') IS NOT NULL RETURNING")


@pytest.mark.usefixtures("real_server")
def test_a_queue_that_leaves_the_simulator_loses_its_job_in_an_episode(tmp_path):
    options = "--real-server always --faults crash --budget 5000 --write-schedules saved"
    status, report = check_queue(tmp_path, REJECTED, options)
    assert status == 1, report
    assert "continued on" in report
    assert "crash NEVER" in report
    (saved,) = (tmp_path / "saved").iterdir()
    status, report = check_queue(tmp_path, REJECTED, options, variables={"ROWLOCK_REPLAY": saved})
    assert status == 1, report
    assert "only the saved order was run" in report


@pytest.mark.usefixtures("real_server")
def test_a_server_confirms_a_lost_job(tmp_path):
    options = "--faults crash --budget 5000 --confirm"
    _, report = check_queue(tmp_path, CLAIM_BY_DELETING, options)
    assert "confirmed on PostgreSQL" in report


@pytest.mark.usefixtures("real_server")
@pytest.mark.parametrize(
    ("lock", "backend", "status", "expected"),
    [
        ("", "--real-server always", 3, "a race inside the claim was not checked"),
        ("FOR UPDATE SKIP LOCKED", "--real-server always", 0, "none once"),
        ("", "--on postgres", 0, "races inside a statement or a function not checked"),
    ],
)
def test_a_server_cannot_see_a_race_inside_a_claim(tmp_path, lock, backend, status, expected):
    condition = f"AND id = (SELECT id FROM job LIMIT 1 {lock})"
    source = REJECTED.replace("RETURNING", f"{condition} RETURNING")
    # This budget ends the search in its first run.
    found, report = check_queue(tmp_path, source, f"{backend} --faults none --budget 2000")
    assert found == status, report
    assert expected in report


FINISH_AND_TAKE = """
import os, psycopg, sys, time

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
free = "SELECT id FROM job WHERE until = 0 AND to_tsvector('a') IS NOT NULL LIMIT 1"
take = "UPDATE job SET until = 1 WHERE id = ({} {}) RETURNING id"
finish = "WITH done AS (DELETE FROM job WHERE id = %s) " + take.format(free, " ".join(sys.argv[1:]))
while True:
    row = db.execute(take.format(free, "FOR UPDATE SKIP LOCKED")).fetchone()
    while row:
        os.write(3, f"job {row[0]} handled\\n".encode())
        row = db.execute(finish, row).fetchone()
    time.sleep(1)
"""


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
@pytest.mark.parametrize(
    ("lock", "status", "expected"),
    [
        ("", 3, "a race inside the claim was not checked"),
        ("FOR UPDATE SKIP LOCKED", 0, "none once"),
    ],
)
def test_a_statement_that_finishes_a_job_can_be_a_second_claim(tmp_path, lock, status, expected):
    options = "--real-server always --faults none --budget 2000"
    found, report = check_queue(tmp_path, FINISH_AND_TAKE, options, lock)
    assert found == status, report
    assert expected in report


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_check_on_mariadb_begins_with_the_faults_that_it_cannot_inject(tmp_path):
    status, report = check_queue(tmp_path, "", "--on mariadb --faults crash,delay --budget 1")
    assert status == 3, report
    # The first is the announcement, and the second is a note in the report.
    assert report.count("so this check cannot inject the faults `delay`") == 2


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_lost_job_does_not_pass_on_a_server_whose_clock_cannot_be_set(tmp_path):
    # The library that sets the clock cannot be loaded from a path with a space.
    temporary = Path(tempfile.mkdtemp(prefix="a b"))
    temporary.chmod(0o1777)
    try:
        options = "--on postgres --count 1 --budget 1500"
        variables = {"TMPDIR": str(temporary)}
        status, report = check_queue(tmp_path, CLAIM_BY_DELETING, options, variables=variables)
    finally:
        shutil.rmtree(temporary)
    assert status == 3, report
    assert "a job was left unfinished after a crash" in report
    assert "delay not checked" in report
    assert "pass `--faults " in report


EVENT_IN_PIECES = """
import os, psycopg, time

db = psycopg.connect(os.environ["DATABASE_URL"])
while True:
    with db.transaction():
        for (job,) in db.execute("DELETE FROM job RETURNING id").fetchall():
            for piece in ["job ", str(job), " handled", "\\n"]:
                os.write(3, piece.encode())
    time.sleep(20)
"""


@pytest.mark.long
def test_a_pause_inside_a_handler_does_not_divide_its_event(tmp_path):
    status, report = check_queue(tmp_path, EVENT_IN_PIECES, "--faults delay,crash")
    assert status == 0, report


CLAIM_WHEN_DUE = """
import os, psycopg, time

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    claim = "DELETE FROM job WHERE due < now() AND to_tsvector('a') IS NOT NULL RETURNING id"
    for (job,) in db.execute(claim).fetchall():
        os.write(3, f"job {job} handled\\n".encode())
    time.sleep(30)
"""


@pytest.mark.usefixtures("real_server")
def test_a_server_finds_the_claim_of_a_job_that_is_due_later(tmp_path):
    # The session that adds the jobs also times out between two of them.
    setup = """
        ALTER TABLE job ADD due timestamptz DEFAULT now() + interval '1 minute';
        ALTER ROLE CURRENT_USER SET idle_session_timeout = '40s';
    """
    options = "--real-server always --faults none --budget 3000"
    status, report = check_queue(tmp_path, CLAIM_WHEN_DUE, options, setup=setup)
    assert status == 0, report
    assert "continued on" in report


CLAIM = "UPDATE job SET until = 1 WHERE until = 0 RETURNING id"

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
    assert report.count("reports `job 1 handled`") == 2
    assert "A real server does not show every write" in report


@pytest.mark.usefixtures("real_server")
def test_an_episode_on_a_server_tells_the_story_of_a_lost_job(tmp_path):
    source = READ_THEN_CLAIM.replace("SELECT id FROM job WHERE until = 0", CLAIM)
    source = source.replace("UPDATE job SET until = 1 WHERE id = %s", "SELECT %s")
    source = source.replace("sleep(1)", "sleep(30)")
    status, report = check_queue(tmp_path, source, "--on postgres --faults crash --budget 3000")
    assert status == 1, report
    assert "(times count from when it was added, also in rows)" in report
    assert re.search(r"jobs.py:6 updates job \(id = \d+\): until 0 → 1; .* FAULT: crashes", report)
    assert f"jobs.py:6 {CLAIM} ran" in report
    assert "after 1 restart, is running" in report
    assert "false:" not in report and "would match" not in report


def test_an_episode_on_sqlite_tells_the_story_of_a_lost_job(tmp_path):
    source = LEASE_QUEUE.replace("until < ?1", "until = 0").replace("sleep(1)", "sleep(30)")
    options = "--on sqlite --faults crash --budget 3000"
    status, report = check_queue(tmp_path, source, options, "5 0")
    assert status == 1, report
    assert re.search(r"jobs.py:9 updates job \(id = \d+\): until 0 → .* FAULT: crashes", report)
    assert "Why nothing took it" in report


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
    (tmp_path / "schema.sql").write_text("CREATE TABLE job (id int PRIMARY KEY)")
    (tmp_path / "jobs.py").write_text(CLAIM_BY_DELETING.replace("time.sleep(1)", ""))
    # With a producer, episodes would follow the search and decide the check.
    command = [find_binary(), "run", "--on", "postgres", "--setup", "schema.sql"]
    command += ["--never", "SELECT id FROM job", "--", sys.executable, "jobs.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    report = " ".join(result.stdout.split())
    assert result.returncode == 3, report
    assert "Rowlock stopped following the run after these steps" in report
    assert "DELETE FROM job RETURNING id → 0 rows" in report
