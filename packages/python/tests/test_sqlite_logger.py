"""Reads what the stack logger writes about sqlite3. These tests need no command."""

import json
import sqlite3
import subprocess
import sys
import textwrap
from contextlib import closing
from pathlib import Path

LOGGER = Path(__file__).parents[3] / "wire/program/src/stack_logger/sitecustomize.py"


def statements_of(directory, program):
    """Returns the line, the text and the outcome of each statement. `program` begins on line 2."""
    database = directory / "checked.db"
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("CREATE TABLE t (a UNIQUE)")
    (directory / LOGGER.name).write_text(LOGGER.read_text())
    (directory / "sqlite-log").touch()
    prelude = "import os, sqlite3; db = sqlite3.connect('checked.db')"
    (directory / "main.py").write_text(prelude + textwrap.dedent(program))
    environment = {
        "PYTHONPATH": directory,
        "ROWLOCK_STACK_LOGGER": directory,
        "ROWLOCK_STACK_LOGGER_PORT": "0",
        "ROWLOCK_STACK_LOGGER_SQLITE": database,
    }
    subprocess.run([sys.executable, "main.py"], cwd=directory, env=environment, check=True)
    running, ended = {}, []
    for line in map(json.loads, (directory / "sqlite-log").read_text().splitlines()):
        if line["event"] == "begin":
            running[line["id"]] = (line["stack"][0][1], line["sql"])
        elif line["event"] == "end":
            ended.append(
                (*running.pop(line["id"]), "failed" if "error" in line else line.get("rows"))
            )
        else:
            del running[line["id"]]
    return ended + [(*statement, "in progress") for statement in running.values()]


def test_statements_end_when_their_calls_return(tmp_path):
    program = """
        with db:
            db.executemany("INSERT INTO t VALUES (?)", iter([(1,), (2,)]))
        try:
            db.cursor().execute("UPDATE t SET a = 1")
        except sqlite3.IntegrityError:
            db.rollback()
        db.commit()
        sqlite3.connect(":memory:").execute("SELECT 1")
        db.create_function("stop", 1, os._exit)
        db.executescript("SELECT stop(0)")
    """
    assert statements_of(tmp_path, program) == [
        (3, "BEGIN", None),
        (3, "INSERT INTO t VALUES (?)", 1),
        (3, "INSERT INTO t VALUES (?)", 1),
        (2, "COMMIT", None),
        (5, "BEGIN", None),
        (5, "UPDATE t SET a = 1", "failed"),
        (7, "ROLLBACK", None),
        (11, "SELECT stop(0)", "in progress"),
    ]


def test_a_finalizer_can_commit_while_python_exits(tmp_path):
    # Python finalizes the older object first, so the connection must be the younger one.
    program = """
        class Store:
            def __del__(self):
                self.db.commit()
        store = Store()
        store.db = sqlite3.connect("checked.db")
        store.db.execute("INSERT INTO t VALUES (1)")
    """
    statements_of(tmp_path, program)
    with closing(sqlite3.connect(tmp_path / "checked.db")) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]
