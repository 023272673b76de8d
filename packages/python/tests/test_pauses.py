"""Checks programs whose bug needs a pause before one particular statement."""

import os
import select
import sys
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from pymysql.constants import COMMAND
from test_mysql import connect

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs virtual time")


def begin_with_timeout():
    """Records whether the reply to `BEGIN` was late. PyMySQL has no public way to find that out."""
    with connect() as connection, connection.cursor() as cursor:
        connection._execute_command(COMMAND.COM_QUERY, "BEGIN")
        is_ready = select.select([connection._sock], [], [], 5)[0]
        connection._read_query_result()
        cursor.execute("INSERT INTO log VALUES (%s)", [not is_ready])
        connection.commit()


def test_a_statement_that_no_other_process_can_see_can_time_out(rowlock):
    rowlock.on("sim:mysql").setup("CREATE TABLE log (is_late bool)").process(begin_with_timeout)
    rowlock.allow_no_contention().never("late", "SELECT 1 FROM log WHERE is_late")
    rowlock.assert_violated("late")


def take_lease():
    """Takes a lease of 30 seconds by its own clock, and records whether it is still valid."""
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        end = datetime.now(UTC) + timedelta(seconds=30)
        db.execute("UPDATE lease SET until = %s", [end])
        db.execute("UPDATE lease SET is_lost = until < %s", [datetime.now(UTC)])


def test_the_first_statement_of_a_program_can_arrive_after_its_own_deadline(rowlock):
    rowlock.setup("CREATE TABLE lease AS SELECT NULL::timestamptz AS until, false AS is_lost")
    rowlock.process(take_lease).allow_no_contention().faults("delay=1")
    rowlock.never("lost", "SELECT 1 FROM lease WHERE is_lost").assert_violated("lost")


def work_under_lease():
    """Sends a statement that counts as slow after 0.5 s, and gives up on a reply after 1 s."""
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        db.execute("UPDATE lease SET until = now() + interval '2 seconds'")
        db.pgconn.send_query(b"UPDATE lease SET is_lost = until < now()")
        is_slow = not select.select([db], [], [], 0.5)[0]
        if is_slow and not select.select([db], [], [], 0.5)[0]:
            os._exit(1)
        while db.pgconn.get_result():
            pass
        if is_slow:
            db.execute("UPDATE lease SET is_slow = true")


@pytest.mark.usefixtures("real_server")
@pytest.mark.long
def test_a_server_confirms_a_pause_between_a_silent_timeout_and_a_fatal_one(rowlock):
    rowlock.setup("CREATE TABLE lease (until timestamptz, is_lost bool, is_slow bool)")
    rowlock.setup("INSERT INTO lease DEFAULT VALUES")
    rowlock.process(work_under_lease).allow_no_contention().faults("delay=1").confirm()
    rowlock.never("lost", "SELECT 1 FROM lease WHERE is_lost AND is_slow")
    assert rowlock.assert_violated("lost").confirmation == "confirmed"
