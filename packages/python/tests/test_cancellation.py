"""Checks asyncpg programs whose timeouts send PostgreSQL a cancel request."""

import asyncio
import os
import sys

import asyncpg
import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

SCHEMA = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
INCREMENT = "UPDATE counter SET n = n + $1"


def increment(rowlock, retry):
    """Adds a program that sends the statement `retry`, if any, after its increment times out."""

    async def work():
        db = await asyncpg.connect(os.environ["DATABASE_URL"])
        try:
            await asyncio.wait_for(db.execute(INCREMENT, 1), 0.5)
        except TimeoutError:
            if retry:
                await db.execute(retry, 1)
        await db.close()

    rowlock.setup(SCHEMA).process(lambda: asyncio.run(work()), name="worker", count=1)
    return rowlock.allow_no_contention().at_end("once", "SELECT n FROM counter WHERE n <> 1")


@pytest.mark.parametrize("retry", [INCREMENT, None])
def test_a_statement_that_has_timed_out_may_or_may_not_take_effect(rowlock, real_server, retry):
    result = increment(rowlock, retry).confirm().assert_violated("once")
    assert result.confirmation == "confirmed"


def test_an_idempotent_retry_holds(rowlock):
    increment(rowlock, f"{INCREMENT} WHERE n = 0").assert_holds()
