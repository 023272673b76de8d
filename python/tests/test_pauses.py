"""Checks programs whose bug needs a pause before one particular statement."""

import platform
import select

import pytest
from pymysql.constants import COMMAND

from test_mysql import connect

pytestmark = pytest.mark.skipif(
    (platform.system(), platform.machine()) != ("Linux", "x86_64"), reason="needs virtual time"
)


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
