"""Checks psycopg programs behind a transaction pooler, and with terminated sessions."""

import select
import subprocess
import sys
from functools import partial

import psycopg
import pytest

from rowlock import find_binary

SCHEMA = "CREATE TABLE counter (n int NOT NULL); INSERT INTO counter VALUES (0)"
INCREMENT = "UPDATE counter SET n = n + 1"


def sending(*statements):
    def send(url):
        with psycopg.connect(url, autocommit=True) as connection:
            for statement in statements:
                connection.execute(statement)

    return send


def alone(rowlock, program):
    return rowlock.setup(SCHEMA).process(program).allow_no_contention()


def test_a_lock_that_stays_on_a_server_connection_gets_advice_and_no_trial_of_fixes(rowlock):
    program = sending("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)")
    explorer = alone(rowlock, program).pooler(2).options("--fixes=always")
    report = explorer.assert_violated("no leak").report
    assert "pg_advisory_lock(1)" in report
    assert "`pg_advisory_xact_lock`" in report
    assert "No fix was found" not in report


def test_an_option_that_needs_the_simulator_is_named(tmp_path):
    setup = tmp_path / "schema.sql"
    setup.write_text(SCHEMA)
    command = [find_binary(), "run", "--setup", setup, "--pooler=1", "--on", "postgres", "true"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stderr.startswith("error: --pooler is not supported on a real database")


@pytest.mark.long
def test_an_ordinary_lost_update_is_not_blamed_on_the_pool(rowlock):
    def program(url):
        with psycopg.connect(url, autocommit=True) as connection:
            (n,) = connection.execute("SELECT n FROM counter").fetchone()
            connection.execute("UPDATE counter SET n = %s", [n + 1])

    explorer = rowlock.setup(SCHEMA).process(program, count=2).pooler(2)
    assert "advisory" not in explorer.assert_violated("no race").report


@pytest.mark.long
def test_prepared_statements_and_the_time_zone_follow_their_client(rowlock):
    def program(url):
        with psycopg.connect(url, autocommit=True, prepare_threshold=0) as connection:
            assert connection.execute("SHOW TimeZone").fetchone() != ("Asia/Tokyo",)
            connection.execute("SET TimeZone = 'Asia/Tokyo'")
            assert connection.execute("SHOW TimeZone").fetchone() == ("Asia/Tokyo",)
            connection.execute(INCREMENT)

    rowlock.setup(SCHEMA).process(program, count=2).pooler(2)
    rowlock.at_end("both have counted", "SELECT n FROM counter WHERE n <> 2").assert_holds()


@pytest.mark.long
def test_reset_undoes_the_setting_of_an_earlier_transaction(rowlock):
    program = sending("SET search_path = elsewhere", "RESET ALL", INCREMENT)
    alone(rowlock, program).pooler(1).assert_holds()


@pytest.mark.long
def test_a_pipeline_keeps_its_server_connection(rowlock):
    def program(url):
        with psycopg.connect(url, autocommit=True) as connection, connection.pipeline():
            connection.execute("SELECT pg_advisory_lock(1)")
            connection.execute(INCREMENT)
            connection.execute("SELECT pg_advisory_unlock(1)")

    alone(rowlock, program).pooler(2).assert_holds()


@pytest.mark.long
def test_a_failure_on_another_server_connection_is_no_serial_outcome(rowlock):
    program = sending("CREATE TEMP TABLE scratch (n int)", "DROP TABLE scratch", INCREMENT)
    rowlock.setup(SCHEMA).process(program, count=2).pooler(2).assert_violated("failed")


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_search_does_not_move_to_a_server_without_its_pooler(rowlock):
    explorer = alone(rowlock, sending("SELECT xmlcomment('a')")).pooler(2)
    result = explorer.options("--real-server=auto").check()
    assert result.verdict == "unsupported"
    assert "`pooler` is not supported on a real database" in " ".join(result.report.split())


@pytest.mark.usefixtures("real_server")
def test_a_server_confirms_a_session_that_is_terminated_before_its_first_statement(rowlock):
    explorer = alone(rowlock, sending(INCREMENT)).faults("delay,kill").confirm()
    explorer.at_end("it has counted", "SELECT n FROM counter WHERE n = 0")
    assert explorer.assert_violated("it has counted").confirmation == "confirmed"


@pytest.mark.skipif(sys.platform != "linux", reason="needs virtual time")
@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_listener_learns_that_its_session_is_terminated(rowlock):
    def listener(url):
        connection = psycopg.connect(url, autocommit=True)
        connection.execute("LISTEN jobs")
        # Nobody sends a notification, so only the server's error can arrive.
        if select.select([connection], [], [], 600)[0]:
            sending(INCREMENT)(url)

    explorer = alone(rowlock, listener).faults("delay,kill").confirm()
    explorer.never("it has reconnected", "SELECT n FROM counter WHERE n = 1")
    assert explorer.assert_violated("it has reconnected").confirmation == "confirmed"


@pytest.mark.long
def test_a_lost_update_is_explained_by_the_loss_of_its_lock(rowlock):
    def program(url):
        guard = psycopg.connect(url, autocommit=True)
        connection = psycopg.connect(url, autocommit=True)
        guard.execute("SELECT pg_advisory_lock(1)")
        try:
            (n,) = connection.execute("SELECT n FROM counter").fetchone()
            connection.execute("UPDATE counter SET n = %s", [n + 1])
        finally:
            try:
                guard.execute("SELECT pg_advisory_unlock(1)")
            except psycopg.OperationalError:
                guard.close()

    explorer = rowlock.setup(SCHEMA).process(program, count=2).faults("delay,kill")
    result = explorer.options("--fixes=always").check()
    assert result.verdict == "violated"
    report = " ".join(result.report.split())
    assert "an advisory lock is released when its session ends" in report
    assert "FOR UPDATE" not in report


def guarded(url, *, is_atomic):
    """Adds to the counter under a lock on another connection, and exits after any error."""
    guard = psycopg.connect(url, autocommit=True)
    connection = psycopg.connect(url, autocommit=True)
    guard.execute("SELECT pg_advisory_lock(1)")
    if is_atomic:
        connection.execute(INCREMENT)
    else:
        (n,) = connection.execute("SELECT n FROM counter").fetchone()
        connection.execute("UPDATE counter SET n = %s", [n + 1])
    guard.execute("SELECT pg_advisory_unlock(1)")


def test_an_update_is_lost_although_its_program_fails_afterward(rowlock):
    rowlock.setup(SCHEMA).process(partial(guarded, is_atomic=False), count=2).faults("delay,kill")
    assert rowlock.check().verdict == "review"


def test_a_program_that_a_fault_ends_leaks_no_lock(rowlock):
    rowlock.setup(SCHEMA).process(partial(guarded, is_atomic=True), count=2)
    rowlock.faults("delay,kill").assert_holds()


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_program_that_a_fault_ends_leaks_no_lock_on_a_server(rowlock):
    rowlock.on("postgres").setup(SCHEMA).process(partial(guarded, is_atomic=True), count=2)
    rowlock.faults("drop").assert_holds()
