"""Runs the trial of a cell, and checks that it has had the expected result."""

import json
import re
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import usage
from cells import SAVED_ORDER, Cell, Trial
from interfaces import HERE, Invocation
from usage import Usage

TIMEOUT = "timeout"


@dataclass(frozen=True)
class Measurement:
    usage: Usage
    # Why the result is not the expected one, such as `TIMEOUT`, or `None` if it is.
    problem: str | None
    # The size and the costs of a check of programs, by their names, if they were requested.
    details: dict[str, float]


def results(stdout: str) -> list[dict[str, Any]]:
    """Returns the JSON objects in the output that describe a case or a replay."""
    objects = (json.loads(line) for line in stdout.splitlines() if line.startswith('{"'))
    return [each for each in objects if each["type"] in ("case", "replay")]


def problem_of(trial: Trial, used: Usage, directory: Path) -> str | None:
    if used.exit_code is None:
        return TIMEOUT
    if trial.verdict is None:
        return f"exit code {used.exit_code}" if used.exit_code else None
    verdicts = [each["verdict"] for each in results(used.stdout)]
    if verdicts != [trial.verdict] * trial.cases:
        found = ", ".join(dict.fromkeys(verdicts)) or "no verdict"
        return f"expected {trial.verdict} in {trial.cases}, found {found} in {len(verdicts)}"
    if not re.search(trial.evidence, used.stdout + used.stderr):
        return f"the output does not match `{trial.evidence}`"
    if trial.output and not (directory / trial.output).exists():
        return f"{trial.output} is missing"
    return None


def bare_seconds(rowlock: str, bare: tuple[list[str], list[str]], case: dict[str, Any]) -> float:
    """Returns the CPU time of one unsupervised run that does the work of a run of `case`."""
    options, command = bare
    if "live" in case:
        command = [*command, str(case["counts"]["statements"] // case["program_runs"])]
    with subprocess.Popen(
        [rowlock, "serve", *options], stdout=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stdout
            # A check turns off TLS in the same way.
            variables = [f"DATABASE_URL={server.stdout.readline().strip()}", "PGSSLMODE=disable"]
            before = usage.reaped_seconds()
            subprocess.run(["env", *variables, *command], stdout=subprocess.DEVNULL, check=True)
            return usage.reaped_seconds() - before
        finally:
            server.terminate()


def details_of(trial: Trial, used: Usage, rowlock: str) -> dict[str, float]:
    """Returns the figures that README.md lists for `--details`."""
    cases = [each for each in results(used.stdout) if "counts" in each]
    if len(cases) != 1:
        return {}
    counts = cases[0]["counts"]
    details = {name: counts[name] for name in ("states", "statements") if name in counts}
    if runs := cases[0].get("program_runs"):
        details["program runs"] = runs
        details["CPU ms per run"] = 1000 * used.cpu_seconds / runs
        if trial.bare:
            bare = bare_seconds(rowlock, trial.bare, cases[0])
            details["ratio to the bare program"] = used.cpu_seconds / runs / bare
    if line := re.search(r"^cost of programs: (.*)$", used.stdout + used.stderr, re.MULTILINE):
        details |= {name: int(count) for name, count in re.findall(r"(\w[\w ]*) (\d+)", line[1])}
    return details


def run(
    cell: Cell, size: int, rowlock: str, limit_seconds: float, *, has_details: bool
) -> Measurement:
    """Measures `cell` once with the executable `rowlock`, in a directory of its own."""
    with tempfile.TemporaryDirectory(prefix="rowlock-bench-") as name:
        directory = Path(name)

        def invoke(invocation: Invocation) -> Usage:
            variables = {
                "ROWLOCK_BIN": str(HERE / "launcher"),
                "MEASURED": rowlock,
                "ROWLOCK_REGRESSIONS": "off",
                **invocation.variables,
            }
            return usage.measure(invocation.command, directory, variables, limit_seconds)

        trial = cell.trial(size, rowlock, directory)
        if trial.preparation:
            used = invoke(trial.preparation)
            saved = next(directory.rglob("*.schedule"), None)
            if saved is None:
                return Measurement(used, "the preparation has saved no order", {})
            saved.rename(directory / SAVED_ORDER)
        used = invoke(trial.invocation)
        problem = problem_of(trial, used, directory)
        details = details_of(trial, used, rowlock) if has_details and not problem else {}
        return Measurement(used, problem, details)
