"""Tests the variable that tells each instance of a program the name of its process."""

import os

import psycopg
import pytest

SCHEMA = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"


@pytest.mark.parametrize("backend", ["sim:postgres", "postgres"])
def test_a_race_that_the_second_instance_must_begin_is_found(rowlock, request, backend):
    def program(url):
        db = psycopg.connect(url, autocommit=True)
        if os.environ["ROWLOCK_PROCESS"] == "program-1":
            db.execute("UPDATE counter SET n = n + 1")
        else:
            (n,) = db.execute("SELECT n FROM counter").fetchone()
            db.execute("UPDATE counter SET n = %s", [n + 1])

    if backend == "postgres":
        request.getfixturevalue("real_server")
    rowlock.setup(SCHEMA).faults("none").options(f"--on={backend}")
    rowlock.process(program, count=2).assert_violated("no race")


@pytest.mark.parametrize("backend", ["sim:postgres", "postgres"])
@pytest.mark.parametrize("position", [1, 2, 3])
def test_the_third_instance_is_tried_in_each_position(rowlock, request, backend, position):
    def program(url):
        db = psycopg.connect(url, autocommit=True)
        (n,) = db.execute("UPDATE counter SET n = n + 1 RETURNING n").fetchone()
        if n == position and os.environ["ROWLOCK_PROCESS"] == "program-3":
            db.execute("INSERT INTO counter VALUES (-10)")

    if backend == "postgres":
        request.getfixturevalue("real_server")
    rowlock.setup(SCHEMA).faults("none").options(f"--on={backend}").process(program, count=3)
    rowlock.never("negative", "SELECT n FROM counter WHERE n < 0").assert_violated("negative")
