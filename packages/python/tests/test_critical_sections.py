"""The key `until`, with which two events of a program mark a critical section."""

import json
import subprocess
import sys

import pytest

from rowlock import find_binary

HOLDER = """
import os

import psycopg


def report(line):
    with open(os.environ["ROWLOCK_EVENT_FILE"], "w") as events:
        print(line, file=events)


with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
    if db.execute("SELECT 1 FROM mutex WHERE NOT held").fetchone():
        if db.execute("UPDATE mutex SET held = true WHERE {condition}").rowcount:
            report("lock entered")
            report("lock left")
            db.execute("UPDATE mutex SET held = false")
"""

SCENARIO = """
title = "The lock has one holder at a time"
databases = ["postgres"]
setup = "CREATE TABLE mutex (held boolean); INSERT INTO mutex VALUES (false)"
bounds = {{ faults = "none" }}

[[process]]
name = "holder"
count = 2
command = [{python}, "holder.py"]

[[never]]
name = "two holders"
report = "lock entered"
until = "report.line == 'lock left'"
at_most = 1
"""


@pytest.mark.parametrize(
    ("condition", "verdict"), [("true", "violated: two holders"), ("NOT held", "holds")]
)
def test_a_lock_excludes_only_if_it_is_taken_atomically(condition, verdict, tmp_path):
    (tmp_path / "holder.py").write_text(HOLDER.format(condition=condition))
    (tmp_path / "lock.toml").write_text(SCENARIO.format(python=json.dumps(sys.executable)))
    command = [find_binary(), "check", "--allow-programs", "lock.toml"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert f"postgres/read committed  {verdict}" in result.stdout, result.stdout + result.stderr
