"""Checks that forked functions get seeded randomness and a controlled clock."""

import os
import random
import secrets
import sys
import time
import uuid

import psycopg
import pytest

from rowlock import report

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

SCHEMA = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0); CREATE TABLE drawn (v text)"
TWICE = ("a value is drawn twice", "SELECT v FROM drawn GROUP BY v HAVING count(*) > 1")


def storing(draw):
    def worker(url):
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("UPDATE counter SET n = n + 1")
            connection.execute("INSERT INTO drawn SELECT unnest(%s::text[])", [draw()])

    return worker


@pytest.mark.long
def test_tokens_differ_and_need_one_seed(rowlock):
    def tokens():
        drawn = [secrets.token_urlsafe(), random.SystemRandom().random(), os.urandom(8).hex()]
        drawn += [uuid.uuid4(), random.random(), os.getpid()]
        return [f"{value}:{time.time()}" for value in drawn]

    rowlock.setup(SCHEMA).process(storing(tokens), count=2).never(*TWICE)
    assert "1 seed per process" in rowlock.assert_holds().report


def test_a_sleep_moves_the_clocks_without_waiting(rowlock):
    def worker(url):
        wall, monotonic = time.time(), time.monotonic()
        time.sleep(3600)
        storing(lambda: ["x"])(url)
        report(f"slept {time.time() - wall:.0f} {time.monotonic() - monotonic:.0f}")

    rowlock.setup(SCHEMA).process(worker).never_reports("an hour", "slept 3600 3600")
    rowlock.assert_violated("an hour")


@pytest.mark.long
@pytest.mark.usefixtures("real_server")
def test_different_functions_pick_the_same_value_also_on_a_real_server(rowlock):
    worker = storing(lambda: [str(random.randrange(12))])
    rowlock.setup(SCHEMA).process(worker, name="ann").process(worker, name="bob").never(*TWICE)
    assert rowlock.confirm().assert_violated(TWICE[0]).confirmation == "confirmed"


@pytest.mark.long
def test_a_branch_is_found_even_if_the_first_two_seeds_avoid_it(rowlock):
    def worker(url):
        with psycopg.connect(url, autocommit=True) as connection:
            if random.random() < 0.4:
                connection.execute("INSERT INTO drawn VALUES ('branch')")
            for _ in range(2):
                connection.execute("UPDATE counter SET n = n + 1 RETURNING n")

    rowlock.setup(SCHEMA).process(worker, count=2).never(*TWICE).assert_violated(TWICE[0])


def test_a_pass_states_its_seeds_although_they_have_made_no_difference(rowlock):
    def worker(url):
        storing(lambda: [str(uuid.uuid4())] + ["rare"] * 2 * (random.random() < 1e-6))(url)

    rowlock.setup(SCHEMA).faults("none").process(worker, count=2).never(*TWICE)
    assert "1 seed per process" in rowlock.assert_holds().report


def test_a_program_that_makes_a_random_choice_is_not_proved(rowlock):
    worker = storing(lambda: [str(random.randrange(1000))])
    rowlock.setup(SCHEMA).faults("none").process(worker, count=2)
    rowlock.never("the highest value", "SELECT v FROM drawn WHERE v = '999'")
    assert rowlock.assert_no_violation().verdict == "no-violation"
