"""The default check, on programs that are given no property."""

import secrets
import sys
import uuid
from datetime import UTC, datetime
from decimal import Decimal

import psycopg
import pytest

from rowlock import RowlockError, report

SCHEMA = """
CREATE TABLE account (id int PRIMARY KEY, balance numeric, version int, seen timestamptz);
CREATE TABLE job (id int PRIMARY KEY, state text, owner text, token int, lease timestamptz);
CREATE TABLE log (id serial PRIMARY KEY, code text UNIQUE, at timestamptz DEFAULT now());
CREATE TABLE outbox (id serial PRIMARY KEY, payload jsonb);
INSERT INTO account VALUES (1, 100, 0);
INSERT INTO job VALUES (1, 'ready', NULL, 0), (2, 'ready', NULL, 0);
"""


def connect(url):
    return psycopg.connect(url, autocommit=True)


def add_log(db):
    sql = "INSERT INTO log (code) VALUES (%s) RETURNING id"
    (key,) = db.execute(sql, [secrets.token_hex(12)]).fetchone()
    db.execute("INSERT INTO outbox (payload) VALUES (%s)", [f'{{"log": {key}}}'])


def drain(url):
    db, name = connect(url), f"worker-{uuid.uuid4()}"
    while True:
        with db.transaction():
            sql = "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1"
            if not (job := db.execute(sql + " FOR UPDATE SKIP LOCKED").fetchone()):
                return
            report(f"job {job[0]} handled")
            db.execute("UPDATE job SET state = 'done', owner = %s WHERE id = %s", [name, *job])


def try_lock(url):
    db = connect(url)
    with db.transaction():
        if db.execute("SELECT pg_try_advisory_xact_lock(1)").fetchone()[0]:
            db.execute("UPDATE account SET balance = balance + 1, seen = now()")


def version_guard(url):
    db = connect(url)
    balance, version = db.execute("SELECT balance, version FROM account").fetchone()
    sql = "UPDATE account SET balance = %s, version = version + 1 WHERE version = %s"
    if not db.execute(sql, [balance - 10, version]).rowcount:
        sys.exit("somebody else was faster")


def retry(url):
    db = connect(url)
    db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    for _ in range(3):
        try:
            with db.transaction():
                add_log(db)
                (balance,) = db.execute("SELECT balance FROM account").fetchone()
                db.execute("UPDATE account SET balance = %s", [balance - 10])
            return
        except psycopg.errors.SerializationFailure:
            pass
    sys.exit(3)


def unique_token(url):
    add_log(connect(url))


def fenced_lease(url):
    db = connect(url)
    claim = db.execute(
        "UPDATE job SET token = token + 1, lease = now() + interval '30 s' WHERE id = 1 AND "
        "state = 'ready' AND (lease IS NULL OR lease < now()) RETURNING token"
    ).fetchone()
    if claim:
        db.execute("UPDATE job SET state = 'done' WHERE id = 1 AND token = %s", claim)


@pytest.mark.parametrize(
    ("program", "crashes"),
    [
        (version_guard, 0),
        (version_guard, 1),
        (drain, 0),
        pytest.param(drain, 1, marks=pytest.mark.long),
        *(
            pytest.param(program, crashes, marks=pytest.mark.long)
            for program in [try_lock, retry, unique_token, fenced_lease]
            for crashes in [0, 1]
        ),
    ],
)
def test_a_correct_program_holds(rowlock, program, crashes):
    explorer = rowlock.setup(SCHEMA).process(program, count=2).faults(f"delay,crash={crashes}")
    # A crash can leave a report of undone work, a row without its message, or a claim.
    if crashes and program in (drain, unique_token, fenced_lease):
        explorer.assert_review("differs")
    else:
        explorer.assert_holds()


def withdraw(url):
    db = connect(url)
    (balance,) = db.execute("SELECT balance FROM account").fetchone()
    db.execute("UPDATE account SET balance = %s", [balance - 10])


@pytest.mark.long
def test_a_lost_update_in_autocommit_is_found_unless_its_column_is_ignored(rowlock):
    result = rowlock.setup(SCHEMA).process(withdraw, count=2).assert_violated("no race")
    assert "account.balance is 90 instead of 80" in " ".join(str(result).split())
    rowlock.ignore("account.balance").assert_holds()
    with pytest.raises(RowlockError, match="no such table or column"):
        rowlock.ignore("acount").check()


@pytest.mark.long
def test_a_reference_to_the_row_of_another_process_is_found(rowlock):
    def program(url):
        db = connect(url)
        db.execute("INSERT INTO log DEFAULT VALUES")
        (key,) = db.execute("SELECT max(id) FROM log").fetchone()
        db.execute("INSERT INTO outbox (payload) VALUES (%s)", [f'{{"log": {key}}}'])

    rowlock.setup(SCHEMA).process(program, count=2).assert_review("differs")


def test_an_event_that_happens_twice_is_found(rowlock):
    def program(url):
        db = connect(url)
        if db.execute("SELECT 1 FROM account WHERE version = 0").fetchone():
            report("mail sent")
            db.execute("UPDATE account SET version = 1")

    result = rowlock.setup(SCHEMA).process(program, count=2).assert_violated("no race")
    assert "`mail sent` happens twice instead of once" in " ".join(str(result).split())


def test_two_successful_deletions_are_for_review(rowlock):
    def delete(url):
        db = connect(url)
        if not db.execute("SELECT 1 FROM account").fetchone():
            sys.exit(4)
        db.execute("DELETE FROM account")

    result = rowlock.setup(SCHEMA).process(delete, count=2).assert_review("answer")
    assert result.subjects == ("process:status",)


def test_an_error_that_needs_concurrency_fails_until_it_is_accepted(rowlock, tmp_path):
    def program(url):
        db = connect(url)
        if not db.execute("SELECT 1 FROM log").fetchone():
            db.execute("INSERT INTO log (code) VALUES ('only')")

    rowlock.setup(SCHEMA).process(program, count=2).faults("none")
    with pytest.raises(AssertionError, match=r"(?s)found review: error.*Unhandled error; the data"):
        rowlock.assert_holds()
    assert rowlock.fail_on("violated").assert_holds().verdict == "review"
    baseline = tmp_path / "accepted.txt"
    baseline.write_text("rowlock baseline 2\nerror log,process:status program | *\n")
    assert "holds; 1 finding accepted" in str(rowlock.baseline(baseline).assert_holds())


@pytest.mark.parametrize("has_property", [False, True])
def test_a_program_that_fails_alone_is_an_error_in_the_setup(rowlock, has_property):
    if has_property:
        rowlock.never("overdrawn", "SELECT 1 WHERE false")
    with pytest.raises(RowlockError, match=r"(?s)status 2.*lacks part of the schema.*Traceback"):
        rowlock.process(withdraw, count=2).check()


def test_writes_that_never_match_a_row_are_vacuous(rowlock):
    def program(url):
        connect(url).execute("UPDATE account SET version = 1 WHERE id = 2")

    result = rowlock.setup(SCHEMA).allow_no_contention().process(program, count=2).check()
    assert result.verdict == "vacuous"
    assert "no write ever matched a row" in str(result)


@pytest.mark.parametrize("binary", [False, True])
def test_serializable_repeats_a_statement_with_its_parameter_types(rowlock, binary):
    def program(url):
        mark = "%b" if binary else "%t"
        sql = f"UPDATE account SET balance = balance + {mark}, seen = {mark} WHERE id = {mark}"
        connect(url).execute(sql, [Decimal("1.5"), datetime(2030, 1, 1, tzinfo=UTC), 1])

    rowlock.setup(SCHEMA).guarantees("serializable").process(program, count=2).assert_holds()


class TakenError(Exception):
    pass


@pytest.mark.long
@pytest.mark.parametrize("translates", [False, True])
def test_an_error_is_an_answer_only_if_a_serial_run_raises_it_too(rowlock, translates):
    def program(url):
        db = connect(url)
        if db.execute("SELECT 1 FROM log").fetchone():
            raise TakenError
        try:
            db.execute("INSERT INTO log (code) VALUES ('a')")
        except psycopg.errors.UniqueViolation as error:
            if translates:
                raise TakenError from error
            raise

    rowlock.setup(SCHEMA).process(program, count=2)
    if translates:
        rowlock.assert_holds()
    else:
        rowlock.assert_review("error")


def test_a_lost_extension_by_one_second_is_found(rowlock):
    def program(url):
        db = connect(url)
        (seen,) = db.execute("SELECT seen FROM account").fetchone()
        db.execute("UPDATE account SET seen = %s + interval '1 second'", [seen])

    rowlock.setup(SCHEMA).setup("UPDATE account SET seen = now()").process(program, count=2)
    result = rowlock.assert_violated("no race")
    assert "account.seen is 1 s instead of 2 s" in " ".join(str(result).split())


@pytest.mark.long
def test_the_time_limit_covers_the_searches_with_other_seeds(rowlock):
    def program(url):
        sql = "UPDATE account SET balance = balance + %s"
        connect(url).execute(sql, [secrets.randbelow(100)])

    # Each search runs the setup, so two of them exceed the limit however fast the machine is.
    rowlock.setup(SCHEMA).setup_command(["sleep", "3"]).process(program, count=2)
    report = " ".join(str(rowlock.max_time(5).check()).split())
    assert "incomplete" in report
    assert "time limit of 5s" in report or "time limit of" not in report


@pytest.mark.long
@pytest.mark.usefixtures("real_server")
def test_a_server_says_that_it_cannot_tell_close_times_apart(rowlock):
    def program(url):
        db = connect(url)
        (last,) = db.execute("SELECT coalesce(max(at), '2030-01-01') FROM log").fetchone()
        db.execute("INSERT INTO log (at) VALUES (%s + interval '1 second')", [last])

    result = rowlock.setup(SCHEMA).process(program, count=2).confirm().check()
    assert (result.verdict, result.kind) == ("review", "differs")
    assert "timestamps count as equal if they differ" in " ".join(str(result).split())


def test_a_conflict_does_not_excuse_a_failure_that_another_reply_may_have_caused(rowlock):
    def program(url):
        db = connect(url)
        sql = "SELECT NOT EXISTS (SELECT FROM log), account_version()"
        is_first, before = db.execute(sql).fetchone()
        with db.transaction():
            if is_first:
                # The program ignores this conflict, and fails because of the query after it.
                db.execute("INSERT INTO log (id) VALUES (1) ON CONFLICT DO NOTHING")
                if db.execute("SELECT account_version()").fetchone() != (before,):
                    sys.exit("forbidden")
            db.execute("UPDATE account SET version = version + 1")

    function = """
    CREATE FUNCTION account_version() RETURNS int LANGUAGE sql AS 'SELECT version FROM account'
    """
    rowlock.setup(SCHEMA + function).process(program, count=2).assert_review("differs")
