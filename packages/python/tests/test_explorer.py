"""Checks psycopg programs through the fixture."""

import logging
import os
import random
import secrets
import socket
import sys
import threading

import psycopg
import pytest

from rowlock import Explorer, RowlockError, report

SCHEMA = "CREATE TABLE counter (n int NOT NULL, note text); INSERT INTO counter VALUES (0)"
LOST_UPDATE = ("an increment is lost", "SELECT n FROM counter WHERE n <> 2")
INCREMENT = "UPDATE counter SET n = n + 1"


def increment(url):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(INCREMENT)


def read_then_write(url):
    with psycopg.connect(url) as connection:
        (n,) = connection.execute("SELECT n FROM counter").fetchone()
        print("read", n)
        connection.execute("UPDATE counter SET n = %s", [n + 1])


def is_second(url):
    """Increments the counter, and returns whether another process has done so before."""
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute(f"{INCREMENT} RETURNING n").fetchone() == (2,)


def two(explorer, program, **keywords):
    return explorer.setup(SCHEMA).process(program, count=2, **keywords).at_end(*LOST_UPDATE)


def test_a_failure_shows_the_report(rowlock, tmp_path):
    page = tmp_path / "reports" / "failure.html"
    with pytest.raises(AssertionError) as failure:
        two(rowlock, read_then_write).html(page).assert_holds()
    message = str(failure.value)
    assert message.startswith("expected holds, found violated: an increment is lost\n")
    for part in ["read_then_write-2", "SELECT n FROM counter", "read 0", "^^^ act:"]:
        assert part in message
    assert f"\nHTML report: {page}\n" in message and message.count("HTML report") == 1
    for part in ["an increment is lost", "read_then_write-2", "read 0"]:
        assert part in page.read_text(encoding="utf-8")


def test_a_violation_is_searched_once(rowlock, tmp_path, monkeypatch):
    monkeypatch.setenv("ROWLOCK_UNCONFINED", "1")

    def worker(url):
        with (tmp_path / "runs").open("a") as runs:
            runs.write("x")
        read_then_write(url)

    result = two(rowlock, worker).check()
    assert result.html_report.is_file()
    # That includes the run that collects the source lines.
    assert len((tmp_path / "runs").read_text()) == result.program_runs


def test_check_returns_the_result(rowlock):
    result = two(rowlock, increment).check()
    assert (result.verdict, result.property, bool(result)) == ("holds", None, True)
    assert 1 <= result.program_runs <= 4
    assert result.counts["states"] > 1
    assert "scope:" in result.report and "states" not in result.report
    assert result.html_report is None and "HTML" not in result.report


def test_assert_violated_needs_the_named_violation():
    with pytest.raises(AssertionError, match="expected a violation, found holds"):
        two(Explorer(), increment).assert_violated()
    with pytest.raises(AssertionError, match="expected violated: other, found violated: an inc"):
        two(Explorer(), read_then_write).assert_violated("other")


def test_an_inconclusive_verdict_is_not_a_pass(rowlock):
    two(rowlock, increment).sometimes("three", "SELECT n FROM counter WHERE n = 3")
    with pytest.raises(AssertionError, match="found vacuous"):
        rowlock.assert_holds()


def test_built_in_checks_apply_without_an_invariant(rowlock):
    rowlock.setup(SCHEMA).process(read_then_write, count=2).assert_violated("no race")


def test_a_function_without_arguments_uses_the_environment(rowlock, monkeypatch):
    monkeypatch.setenv("PGHOSTADDR", "192.0.2.1")

    def worker(attempts=1):
        assert attempts == 1 and "PGHOSTADDR" not in os.environ
        assert f":{os.environ['PGPORT']}/" in os.environ["DATABASE_URL"]
        increment("")

    two(rowlock, worker).assert_holds()


def test_a_url_parameter_with_a_default_gets_the_url(rowlock):
    two(rowlock, lambda dsn="host=/absent": increment(dsn)).assert_holds()


@pytest.mark.long
def test_coroutine_functions_are_awaited(rowlock):
    async def worker(url):
        async with await psycopg.AsyncConnection.connect(url) as connection:
            await connection.execute(INCREMENT)

    two(rowlock, worker).assert_holds()


def test_threads_are_joined(rowlock):
    two(rowlock, lambda url: threading.Thread(target=increment, args=[url]).start()).assert_holds()


def test_an_exception_is_a_violation_with_its_traceback(rowlock):
    def worker(url):
        if is_second(url):
            logging.getLogger("jobs").warning("about to fail")
            raise LookupError("no such job")

    report = two(rowlock, worker).assert_violated().report
    for part in ["about to fail", "Traceback", "in worker", "LookupError: no such job"]:
        assert part in report
    assert "_child.py" not in report


@pytest.mark.long
def test_a_process_may_be_allowed_to_fail(rowlock):
    def worker(url):
        sys.exit(3 if is_second(url) else 0)

    assert "exit status 3" in two(Explorer(), worker).assert_violated().report
    two(rowlock, worker, may_fail=True).assert_holds()


@pytest.mark.parametrize("token", [secrets.token_hex, lambda: str(random.random())])
def test_an_unseeded_token_is_nondeterministic(rowlock, token, monkeypatch):
    def worker(url):
        with psycopg.connect(url) as connection:
            connection.execute("UPDATE counter SET n = n + 1, note = %s", [token()])

    monkeypatch.setenv("ROWLOCK_SUPERVISOR", "off")
    monkeypatch.setenv("ROWLOCK_UNCONFINED", "1")
    result = two(rowlock, worker).check()
    assert result.verdict == "incomplete"
    assert "nondeterministic" in result.report


def test_faults_are_injected():
    two(Explorer(), increment).faults("delay,crash").assert_violated(LOST_UPDATE[0])
    two(Explorer(), increment, may_fail=True).faults("delay,drop").assert_violated(LOST_UPDATE[0])


def test_the_isolation_level_applies(rowlock):
    report = two(rowlock, read_then_write).isolation("repeatable read").assert_violated().report
    assert "SerializationFailure" in report


@pytest.mark.usefixtures("real_server")
def test_a_real_server_confirms_a_violation(rowlock):
    assert two(rowlock, read_then_write).confirm().assert_violated().confirmation == "confirmed"


@pytest.mark.usefixtures("real_server")
def test_a_real_server_gives_the_weaker_verdict(rowlock):
    assert two(rowlock, increment).on("postgres").assert_holds().verdict == "holds"


def test_setup_from_a_command_and_a_file(rowlock, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "migrate.py").write_text(
        "import psycopg\n"
        "psycopg.connect(autocommit=True).execute('CREATE TABLE counter (n int, note text)')\n"
    )
    rows = tmp_path / "rows.sql"
    rows.write_text("INSERT INTO \"counter\"\r\nVALUES (0, '''é\\''') -- no semicolon", "utf-8")
    rowlock.setup_command([sys.executable, "migrate.py"]).setup(rows)
    rowlock.setup("UPDATE \"counter\"\nSET note = note || '!'")
    rowlock.never("the text changed", "SELECT 1 FROM counter WHERE note <> $$'é\\'!$$")
    rowlock.process(increment).process(increment).at_end(*LOST_UPDATE).assert_holds()


def test_errors_are_not_verdicts():
    with pytest.raises(RowlockError, match="absent"):
        Explorer().setup("INSERT INTO absent VALUES (1)").process(increment).check()
    with pytest.raises(RowlockError, match="ZeroDivisionError"):
        Explorer().setup_command(lambda: 1 / 0).process(increment).check()
    with pytest.raises(RowlockError, match="add a process"):
        Explorer().check()
    with pytest.raises(TypeError, match="only the database URL"):
        Explorer().process(lambda url, queue: None)
    with pytest.raises(TypeError, match="generator"):
        Explorer().process(lambda url: (yield))


def test_a_missing_binary_is_an_error(rowlock, monkeypatch):
    monkeypatch.setenv("ROWLOCK_BIN", "/absent")
    with pytest.raises(RowlockError, match="ROWLOCK_BIN is /absent"):
        two(rowlock, increment).check()


def test_a_child_cannot_use_the_sockets_of_the_parent(rowlock):
    ours, theirs = socket.socketpair()

    def worker(url):
        with pytest.raises(OSError):
            ours.send(b"child")
        increment(url)

    with ours, theirs:
        two(rowlock, worker).assert_holds()
        ours.send(b"parent")
        assert theirs.recv(100) == b"parent"


def test_the_option_v_of_pytest_shows_all_steps(request, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(request.config.option, "verbose", 1)
        explorer = request.getfixturevalue("rowlock").setup(SCHEMA).faults("none")
    result = explorer.process(read_then_write, count=2).check()
    assert result.verdict == "violated" and "COMMIT" in result.report
    assert "-v shows" not in result.report


def test_a_hanging_program_is_incomplete_and_killed(tmp_path, monkeypatch):
    def worker():
        (tmp_path / str(os.getpid())).touch()
        threading.Event().wait()

    # Under virtual time, the process ID would be virtual too.
    monkeypatch.setenv("ROWLOCK_SUPERVISOR", "off")
    monkeypatch.setenv("ROWLOCK_UNCONFINED", "1")
    # On a busy machine, the timeout can expire before the function has started.
    timeout_ms, pids = 500, []
    while not pids:
        result = two(Explorer(), worker).options(f"--program-timeout={timeout_ms}ms").check()
        assert result.verdict == "incomplete" and "program timeout" in result.report
        pids = [int(file.name) for file in tmp_path.iterdir()]
        timeout_ms *= 2
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


def test_properties_refer_to_reported_events(rowlock):
    def worker(url):
        increment(url)
        report("job 7 handled")

    rowlock.setup(SCHEMA).process(worker, count=2).at_most_once("once", "job * handled")
    assert "(report job 7 handled)" in str(rowlock.assert_violated("once"))
