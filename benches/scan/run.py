"""Scans published projects, and prints how much of each was raced and what that cost."""

import argparse
import contextlib
import ctypes
import json
import os
import resource
import statistics
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import additions
import postgres
from installation import install
from limit import count_orders, limit_seconds

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
PR_SET_CHILD_SUBREAPER = 36

# The share of the distinct writing requests that must be raced in each project.
REQUIRED_SHARE = 0.9

# How long the orphans of a command get to exit, so that their CPU time counts for it.
ORPHAN_SECONDS = 10

# The heading of each column, by the key of its count.
COLUMNS = {
    "requests": "seen",
    "distinct": "distinct",
    "raced": "raced",
    "skipped": "skipped",
    "pairs": "pairs",
    "cut_short": "cut short",
    "violated": "violated",
    "review": "review",
    "in_libraries": "in libraries",
    "runs": "runs",
    "runs_per_order": "runs/order",
    "runner_starts": "runner starts",
    "server_starts": "server starts",
    "changed_tests": "changed tests",
    "cpu": "CPU s added",
    "cpu_per_request": "CPU s/request",
    "ratio_to_limit": "x ideal",
}

Counts = dict[str, Any]


class Failure(Exception):
    """A project could not be scanned."""


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def reap_orphans() -> None:
    deadline = time.monotonic() + ORPHAN_SECONDS
    with contextlib.suppress(ChildProcessError):
        while time.monotonic() < deadline:
            if os.waitpid(-1, os.WNOHANG)[0] == 0:
                time.sleep(0.05)


def test_results(junit: Path) -> dict[str, list[str]]:
    """Returns the failures, errors and skips of each test. The list is empty if it has passed."""
    kinds = ("failure", "error", "skipped")
    return {
        f"{case.get('classname')}.{case.get('name')}": [e.tag for e in case if e.tag in kinds]
        for case in ElementTree.parse(junit).iter("testcase")
    }


class Project:
    """An installed project. Its logs and reports go to a folder in its directory of the cache."""

    def __init__(self, work: Path, settings: dict[str, Any], options: argparse.Namespace) -> None:
        """`work` is where commands run. Its parent is the project's directory of the cache."""
        self.settings = settings
        self.options = options
        self.directory = work.parent
        self.work = work
        self.results = self.directory / options.results
        self.results.mkdir(exist_ok=True)
        own_paths = [self.work / path for path in settings.get("python-path", [])]
        self.environment = {
            **os.environ,
            **settings.get("environment", {}),
            "PYTHONPATH": os.pathsep.join(map(str, [options.package.resolve(), HERE, *own_paths])),
            "PYTEST_PLUGINS": "",
            "ROWLOCK_BIN": str(options.rowlock.resolve()),
            "ROWLOCK_FIXES": options.fixes,
            "ROWLOCK_REAL_SERVER": "always",
        }

    def run(self, name: str, *command: object, **variables: str) -> float:
        """Runs a command, and returns the CPU time of it and all its descendants in seconds."""
        before = children_seconds()
        with open(self.results / f"{name}.log", "w") as log:
            process = subprocess.Popen(
                [str(word) for word in command],
                cwd=self.work,
                env=self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        try:
            process.wait(self.options.timeout)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} took more than {self.options.timeout} s") from None
        finally:
            process.terminate()
            process.wait()
            reap_orphans()
        return children_seconds() - before

    def report(self, name: str) -> list[Counts]:
        """Returns the objects of a scan's report. The last one is its summary."""
        file = self.results / f"{name}.json"
        lines = file.read_text().splitlines() if file.exists() else []
        if not lines:
            raise Failure(f"there is no report; see {self.results / name}.log")
        return [json.loads(line) for line in lines]

    def scan_tests(self) -> Counts:
        """Runs the project's tests alone, with a scan that races nothing, and with a whole scan."""
        pytest = [self.directory / "venv/bin/python", "-m", "pytest", *self.settings["pytest"]]
        # The first import of a module compiles it.
        self.run("collect", *pytest, "--collect-only", "-p", "rowlock.pytest_plugin")
        plain_junit = self.results / "plain.xml"
        timed = [*pytest, "-p", "request_times"]
        times = [self.results / f"times-{name}.json" for name in ("postgres", "sqlite")]
        with postgres.serving(self.environment["ROWLOCK_BIN"]) as variables:
            self.run("postgres", *timed, REQUEST_TIMES=str(times[0]), **variables)
        plain_seconds = self.run(
            "plain", *timed, f"--junitxml={plain_junit}", REQUEST_TIMES=str(times[1])
        )
        junit = self.results / "scan.xml"
        scan = ["-p", "rowlock.pytest_plugin", "--rowlock-scan", "--rowlock-jobs=1"]
        recording = self.run("record", *pytest, *scan, "--rowlock-only=/nothing") - plain_seconds
        scan += ["--rowlock-format=json", f"--rowlock-output={self.results / 'scan.json'}"]
        starts = self.results / "starts"
        scan += ["-p", "runner_starts", f"--junitxml={junit}"]
        seconds = self.run("scan", *pytest, *scan, RUNNER_STARTS=str(starts)) - plain_seconds

        report = self.report("scan")
        before = test_results(plain_junit)
        after = test_results(junit)
        changed = [test for test in before | after if before.get(test) != after.get(test)]
        races = [each for each in report if each["type"] in ("raced", "cut-short")]
        # Only requests are timed. The route of a direct call has no path.
        races = [race for race in races if all(" /" in route for route in race["routes"])]
        limit = limit_seconds(races, *(json.loads(file.read_text()) for file in times))
        counts = count(report, seconds, max(0, recording))
        request_seconds = seconds - counts["shares"]["call"]["cpu_share"]
        return {
            **counts,
            "runner_starts": len(starts.read_text().splitlines()),
            "changed_tests": len(changed),
            "ratio_to_limit": round(request_seconds / limit, 1) if limit else None,
        }

    def scan_traffic(self) -> Counts:
        """Records the project's traffic without racing it, and then scans it."""
        settings = self.settings
        scan = [self.environment["ROWLOCK_BIN"], "scan", "--jobs=1", "--format=json"]
        scan += ["--setup-command", settings["setup"], "--server", settings["server"]]
        scan += [f"--max-time={self.options.max_time}", *settings.get("options", [])]
        traffic = ["--", sys.executable, "requests.py"]
        output = f"--output={self.results / 'plain.json'}"
        plain_seconds = self.run("plain", *scan, output, "--only=/nothing", *traffic)
        output = f"--output={self.results / 'scan.json'}"
        seconds = self.run("scan", *scan, output, *traffic) - plain_seconds

        report = self.report("scan")
        # The script is one test, which fails at the first unexpected status.
        return {**count(report, seconds), "changed_tests": int(bool(report[-1]["problem"]))}


def count(report: list[Counts], seconds: float, recording_seconds: float = 0) -> Counts:
    """Returns the counts of a report. None of them tells where a race is.

    `seconds` is the CPU time that the scan has added, which includes `recording_seconds`.
    """
    summary = report[-1]
    raced = summary["distinct_raced"]
    findings = [each for each in report if each["type"] == "finding"]
    races = [each for each in report if each["type"] in ("raced", "cut-short")]
    orders = sum(map(count_orders, races))
    errors = [each["verdict"] for each in findings if each["level"] == "error"]
    return {
        "requests": summary["requests"],
        "distinct": summary["distinct"],
        "raced": raced,
        "skipped": summary["distinct"] - raced,
        "pairs": sum(len(race["routes"]) > 1 for race in races),
        "cut_short": summary["cut_short"],
        "violated": errors.count("violated"),
        "review": errors.count("review"),
        "in_libraries": sum(each["races"] for each in findings if each["rule"] == "library"),
        "runs": summary["all_runs"],
        "runs_per_order": round(summary["all_runs"] / orders, 1) if orders else None,
        "server_starts": summary["server_starts"],
        "cpu": round(seconds, 1),
        "cpu_per_request": round(seconds / raced, 2) if raced else None,
        "shares": additions.shares(report, recording_seconds, seconds - recording_seconds),
    }


def shortfalls(counts: Counts) -> list[str]:
    """Returns the requirements that a project has missed."""
    if "failure" in counts:
        return [counts["failure"]]
    missed = []
    if counts["raced"] < max(1, REQUIRED_SHARE * counts["distinct"]):
        missed.append(f"only {counts['raced']} of {counts['distinct']} requests were raced")
    if counts["changed_tests"]:
        missed.append(f"{counts['changed_tests']} tests changed their results")
    return missed


def print_row(name: str, cells: dict[str, Any]) -> None:
    line = f"{name:<24}"
    for key, heading in COLUMNS.items():
        value = cells.get(key)
        line += f"  {'-' if value is None else value:>{len(heading)}}"
    print(line, flush=True)


def common_parser(description: str) -> argparse.ArgumentParser:
    """Returns a parser of the options that this script shares with guards.py."""
    parser = argparse.ArgumentParser(description=description)
    add = parser.add_argument
    add("--rowlock", type=Path, default=ROOT / "target/release/rowlock", help="the executable")
    add(
        "--package",
        type=Path,
        default=ROOT / "packages/python/src",
        help="Rowlock's Python package",
    )
    add("--cache", type=Path, default=ROOT / "target/scan-benchmark", help="where to install")
    add("--results", default="results", metavar="NAME", help="each project's folder of reports")
    add("--timeout", type=int, default=900, metavar="SECONDS", help="the limit of each command")
    return parser


def parse_arguments(names: list[str]) -> argparse.Namespace:
    parser = common_parser(__doc__)
    add = parser.add_argument
    add("projects", nargs="*", metavar="PROJECT", help=f"{', '.join(names)}; by default, all")
    add("--fixes", choices=["never", "auto"], default="never", help="whether to check fixes")
    add("--max-time", default="3min", help="the budget of the races in a project outside Python")
    add("--store", action="store_true", help="write the counts to counts.json")
    options = parser.parse_args()
    for name in set(options.projects) - set(names):
        parser.error(f"there is no project '{name}'")
    return options


def store(name: str, counts: Counts) -> None:
    file = HERE / "counts.json"
    stored = json.loads(file.read_text()) if file.exists() else {}
    stored[name] = counts
    file.write_text(json.dumps(dict(sorted(stored.items())), indent=2) + "\n")


def main() -> int:
    projects = tomllib.loads((HERE / "projects.toml").read_text())
    options = parse_arguments(list(projects))
    # Servers and paused tests may outlive their parents, and their CPU time would be lost.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    results = {}
    print_row("project", COLUMNS)
    for name in options.projects or projects:
        try:
            work = install(name, projects[name], options.cache.resolve() / name)
            project = Project(work, projects[name], options)
            for earlier in project.results.iterdir():
                earlier.unlink()
            has_tests = "pytest" in project.settings
            results[name] = project.scan_tests() if has_tests else project.scan_traffic()
        except (Failure, OSError, subprocess.CalledProcessError) as error:
            results[name] = {"failure": str(error)}
        print_row(name, results[name])
        if options.store and "failure" not in results[name]:
            store(name, results[name])
    additions.print_table(results)
    if ratios := [
        each["ratio_to_limit"] for each in results.values() if each.get("ratio_to_limit")
    ]:
        median = statistics.median(ratios)
        print(f"The median Python project takes {median:.1f} times its ideal time.")
    missed = [f"{name}: {text}" for name, counts in results.items() for text in shortfalls(counts)]
    for line in missed:
        print(line)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
