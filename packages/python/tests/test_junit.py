"""Checks that the output of `rowlock check --format junit` loads in a standard parser."""

import subprocess

from junitparser import Error, Failure, JUnitXml

from rowlock._binary import find_binary

# The property's name has characters that XML must escape, and one that it cannot represent.
SCENARIO = r"""
title = "two increments"
databases = ["sqlite"]
setup = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
never = [{ name = "n < 2 & \"]]>\"\u0001", sql = "SELECT n FROM counter WHERE n > LIMIT_" }]
process = [{ name = "worker", count = 2, step = [{ sql = "UPDATE counter SET n = n + 1" }] }]
"""


def test_every_status_loads(tmp_path):
    holds = SCENARIO.replace("LIMIT_", "2")
    files = {
        "broken.toml": "title = ",
        "holds.toml": holds,
        "vacuous.toml": holds.replace("count = 2", "count = 1"),
        "violated.toml": SCENARIO.replace("LIMIT_", "1"),
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    command = [find_binary(), "check", *files, "--format", "junit"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    assert run.returncode == 2

    report = JUnitXml.fromstring(run.stdout)
    assert (report.tests, report.failures, report.errors) == (4, 1, 2)
    cases = {case.classname: case for suite in report for case in suite}
    assert list(cases) == list(files)

    passed = cases["holds.toml"]
    assert (passed.name, passed.is_passed) == ("sqlite/serializable", True)
    assert "scope: SQLite" in passed.system_out

    [failure] = cases["violated.toml"].result
    assert isinstance(failure, Failure)
    assert failure.message == 'violated: n < 2 & "]]>"'
    assert "UPDATE counter" in failure.text

    for name, kind in [("broken.toml", "ERROR"), ("vacuous.toml", "INCONCLUSIVE")]:
        [error] = cases[name].result
        assert isinstance(error, Error)
        assert error.type == kind
