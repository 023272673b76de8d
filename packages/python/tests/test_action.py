"""Runs the scan step of the GitHub action, with programs that only print their arguments."""

import os
import subprocess
import textwrap
from pathlib import Path

import pytest

ACTION = Path(__file__).parents[3] / "action.yml"


@pytest.mark.parametrize(
    "command, expected",
    [
        ("pytest --rowlock-scan", ["--rowlock-since=main"]),
        ("pytest --rowlock-scan\n--rowlock-since=own", ["--rowlock-since=own"]),
        ("rowlock scan --since own -- npm test", ["--since"]),
        ("rowlock scan -- lerna run test --since=other", ["--since=main", "--since=other"]),
    ],
)
def test_the_base_is_added_unless_the_scan_names_one(tmp_path, command, expected):
    step = ACTION.read_text().split("    - name: Scan\n")[1].split("    - name: ")[0]
    script = 'pytest() { echo "$@"; }; rowlock() { echo "$@"; }\n'
    script += textwrap.dedent(step.split("run: |\n")[1])
    variables = {**os.environ, "RUNNER_TEMP": str(tmp_path), "GITHUB_OUTPUT": os.devnull}
    variables.update(INPUT_COMMAND=command, INPUT_SINCE="main")
    output = subprocess.check_output(["bash", "-ec", script], env=variables, text=True)
    assert [word for word in output.split() if "since" in word.split("=")[0]] == expected
