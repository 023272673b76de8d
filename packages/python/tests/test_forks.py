"""Checks that a Python worker has the same runs whether or not its starts are forks."""

import os
import re
import subprocess
import sys
from dataclasses import dataclass

import pytest
from test_confinement import forbid_user_namespaces, has_overlay  # noqa: F401

from rowlock import find_binary

pytestmark = pytest.mark.skipif(
    "ROWLOCK_UNCONFINED" in os.environ, reason="programs are not confined"
)

# The worker speaks just enough of PostgreSQL's protocol, since a driver takes long to import. It
# sends `identity` in a statement, so that the histories show it. Each `import late` is a point at
# which a wrong prelude could end.
WORKER = r"""
import os, re, socket, struct, time
real_id = os.readlink("/proc/self")
{start}
import late

def request(kind, body):
    server.sendall(kind + struct.pack("!i", len(body) + 4) + body)
    reply = b""
    while not re.search(b"Z\0\0\0\5[IT]$", reply):
        reply += server.recv(4096) or os._exit(1)
    return reply

def query(sql):
    return re.findall(rb"<(\d+)>", request(b"Q", sql.encode() + b"\0"))

server = socket.create_connection(("127.0.0.1", int(os.environ["PGPORT"])))
request(b"", b"\0\3\0\0user\0postgres\0\0")
is_fork = real_id != os.readlink("/proc/self")
query(f"SELECT 'identity {{identity}} {{os.urandom(2).hex()}} {{{extra}}}'")
{rest}
while True:
    query("BEGIN")
    jobs = query("SELECT '<' || id || '>' FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
    for job in map(int, jobs):
        for _ in range({repetitions}):
            with open(os.environ["ROWLOCK_EVENT_FILE"], "w") as events:
                events.write(f"job {{job}} handled\n")
        query(f"DELETE FROM job WHERE id = {{job}}")
    query("COMMIT")
    if not jobs:
        time.sleep(20)
"""

QUEUE = ["--enqueue=INSERT INTO job VALUES ({n})", "--handled=job {n} handled", "--faults=crash"]

# The comparison at the beginning of the episodes forks each of the two workers once.
FORKS_OF_COMPARISON = 2


@dataclass
class Check:
    report: str
    histories: str
    copies: int
    timers: int


def check(directory, forks, options=QUEUE, budget=4000, before_start=None):
    histories = directory / "histories"
    histories.write_text("")
    arguments = ["--setup=schema.sql", f"--budget={budget}", "--timings", *options]
    result = subprocess.run(
        [find_binary(), "run", *arguments, f"--write-histories={histories}"]
        + ["--", sys.executable, "worker.py"],
        cwd=directory,
        env={**os.environ, "ROWLOCK_FORKS": forks},
        preexec_fn=before_start,
        capture_output=True,
        text=True,
        check=False,
    )
    cost = re.search(r"copies (\d+).*expired timers (\d+)", result.stderr)
    assert cost, result.stdout + result.stderr
    report = re.sub(r"[\d.]+ m?s\b", "", result.stdout)
    return Check(report, histories.read_text(), int(cost[1]), int(cost[2]))


def write_worker(directory, start, library="", repetitions="1", extra="0", rest=""):
    worker = WORKER.format(start=start, repetitions=repetitions, extra=extra, rest=rest)
    (directory / "worker.py").write_text(worker)
    (directory / "library.py").write_text(library)
    (directory / "late.py").write_text("")
    (directory / "schema.sql").write_text("CREATE TABLE job (id int PRIMARY KEY)")


def compare(directory, start, library="", repetitions="1", extra="0", rest="", **settings):
    """Requires the same report with and without forks. Returns both checks."""
    write_worker(directory, start, library, repetitions, extra, rest)
    forked, real = (check(directory, forks, **settings) for forks in ["on", "off"])
    assert forked.report == real.report
    return forked, real


def assert_same_runs(directory, start, library="", **settings):
    forked, real = compare(directory, start, library, **settings)
    assert "no violation" in real.report
    assert "identity" in real.histories
    assert forked.histories == real.histories
    assert forked.copies > real.copies + FORKS_OF_COMPARISON


SOURCES = {
    "uuid": "import uuid; identity = uuid.uuid4()",
    "random": "import random; identity = random.random()",
    "clock": "import time; identity = time.time()",
    "pid": "import os; identity = os.getpid()",
    "process": "import os; identity = os.environ['ROWLOCK_PROCESS']",
    "event file": "import os; identity = os.path.exists(path := os.environ['ROWLOCK_EVENT_FILE'])\n"
    "import late; assert path == os.environ['ROWLOCK_EVENT_FILE']",
    "thread": "import threading; identity = 1; threading.Thread(target=int).start()",
    "file": "identity = open('log', 'a').write('x'); import late; assert open('log').read()",
    "child": "import subprocess; identity = subprocess.check_output(['date', '+%s']).decode()[:-1]",
}
IDENTITIES = ["uuid", "random", "clock", "process"]
QUICK = ["random", "process"]


@pytest.mark.parametrize(
    "source", [pytest.param(it, marks=[] if it in QUICK else pytest.mark.long) for it in SOURCES]
)
def test_what_a_library_observes_at_its_import(tmp_path, source):
    assert_same_runs(tmp_path, "from library import identity", SOURCES[source])


@pytest.mark.parametrize(
    "source",
    [pytest.param(it, marks=[] if it == "uuid" else pytest.mark.long) for it in IDENTITIES],
)
def test_what_the_script_observes_between_its_imports(tmp_path, source):
    assert_same_runs(tmp_path, SOURCES[source])


@pytest.mark.long
def test_the_standard_library_is_repaired(tmp_path, has_overlay):  # noqa: F811
    start = """
import subprocess; subprocess.run(["true"])
import logging, random, ctypes, threading; subprocess.run(["true"])
time.tzset(); os.environ["SETTING"] = "changed"; time.tzname = "patched"
import library
identity = f"{random.random()} {logging._startTime} {time.time_ns()} {library.seen}"
assert threading.main_thread().native_id == threading.get_native_id()
assert library.real_id == real_id and "ROWLOCK_PRELUDE" not in os.environ
"""
    library = """
import os, time
seen = os.environ["SETTING"] + time.tzname
real_id = os.readlink("/proc/self")
"""
    before_start = None if has_overlay else forbid_user_namespaces
    assert_same_runs(tmp_path, start, library, before_start=before_start)


@pytest.mark.long
def test_episodes_on_a_real_server_fork(tmp_path, real_server):
    assert_same_runs(tmp_path, SOURCES["uuid"], options=[*QUEUE, "--real-server=always"])


def test_the_scope_of_a_pass_states_the_hash_seeds_of_forks(tmp_path):
    write_worker(tmp_path, "identity = 1")
    clause = "3 hash seeds per Python worker in the random runs"
    for forks in ["on", "off"]:
        report = check(tmp_path, forks, options=[*QUEUE, "-v"], budget=2000).report
        assert (clause in " ".join(report.split())) == (forks == "on")


def test_a_start_that_may_be_a_fork_costs_fewer_steps(tmp_path):
    forked, _ = compare(tmp_path, "identity = 1")
    steps = re.search(r"following a job: (\d+) steps, \d+ rounds, 2 starts", forked.report)
    # Two starts of another command cost 300 steps.
    assert 200 < int(steps[1]) < 300


def test_a_worker_that_notices_a_fork_at_once_gets_real_starts(tmp_path):
    # With a larger budget, the search would fork too, and the whole check would be repeated.
    forked, real = compare(tmp_path, "identity = 1", extra="is_fork", budget=3000)
    assert forked.histories == real.histories
    assert forked.copies == real.copies + FORKS_OF_COMPARISON


def test_a_violation_that_only_forks_have_is_not_reported(tmp_path):
    forked, real = compare(tmp_path, "identity = 1", repetitions="1 + (is_fork and job > 6)")
    assert "no violation" in forked.report
    assert forked.histories.count("Profile\n") == 2
    assert forked.copies > real.copies + FORKS_OF_COMPARISON


@pytest.mark.long
def test_a_lost_job_is_waited_for_only_with_real_starts(tmp_path):
    rest = "send = query; query = lambda sql: send(sql.replace('ORDER', 'WHERE id <> 7 ORDER'))"
    # With frequent polls, most timers belong to the wait that decides whether the job is lost.
    rest += "; sleep = time.sleep; time.sleep = lambda _: sleep(2)"
    forked, real = compare(tmp_path, "identity = 1", rest=rest, budget=8000)
    assert "FAIL" in forked.report
    assert forked.histories == real.histories
    assert real.timers < forked.timers < 1.5 * real.timers


def test_a_violation_that_real_starts_have_too_needs_no_second_check(tmp_path):
    forked, real = compare(tmp_path, "identity = 1", repetitions="1 + (job > 6)")
    assert "FAIL" in forked.report
    assert forked.histories == real.histories
    assert forked.copies > real.copies + FORKS_OF_COMPARISON


# The second thread rules out copies, so the search has to start the program for each new reply.
THREAD = "import late, threading; identity = 1\n"
THREAD += "threading.Thread(target=threading.Event().wait, daemon=True).start()"
SEARCH = ["--faults=none", "--never=SELECT id FROM job WHERE id < 0", "--count=2"]
COUNTER = """
for _ in range(3):
    query("INSERT INTO job SELECT count(*) FROM job ON CONFLICT DO NOTHING RETURNING id")
os._exit(0)
"""


@pytest.mark.parametrize("extra", [pytest.param("0", marks=pytest.mark.long), "is_fork"])
def test_a_search_has_the_result_of_real_starts(tmp_path, extra):
    forked, real = compare(tmp_path, THREAD, extra=extra, rest=COUNTER, options=SEARCH)
    assert "PASS" in forked.report and "nondeterministic" not in forked.report
    assert forked.copies > real.copies
