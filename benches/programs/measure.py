"""Measures what it costs to check four real programs. README.md explains the output."""

import argparse
import json
import os
import re
import resource
import statistics
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent

# These keep a measurement independent of the number of cores, and of the installed servers.
OPTIONS = ["--timings", "--threads=1", "--real-server=never", "--fixes=never"]

QUEUE = [
    "--enqueue=INSERT INTO job (id) VALUES ({n})",
    "--at-end=SELECT id FROM job WHERE runs <> 1",
]


@dataclass
class Workload:
    command: list[str]
    setup: str
    options: list[str]
    database: str = "sim:postgres"
    # A closure's executable starts the check itself.
    is_closure: bool = False


@dataclass
class Measurement:
    cpu_seconds: float
    # The object of type `case` in the JSON output.
    case: dict
    # The counts of `--timings` by their names. Versions up to 0.3.0 print none.
    costs: dict[str, int]


def workloads():
    closure = os.path.abspath(os.environ["CLOSURE"])
    never = "--never=SELECT id FROM job WHERE completions > 1"
    return {
        "closure": Workload([closure], "one_job.sql", ["--max-states=700"], is_closure=True),
        "short": Workload([sys.executable, "short.py"], "lease.sql", [never], "sim:mysql"),
        "threads": Workload([sys.executable, "threads.py"], "queue.sql", [*QUEUE, "--budget=3000"]),
        "node": Workload(["node", "worker.cjs"], "queue.sql", [*QUEUE, "--budget=4000"]),
    }


def timed(command, **variables):
    """Runs a command. Returns the CPU seconds of all its processes, and its result."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    environment = os.environ | variables
    result = subprocess.run(command, cwd=HERE, env=environment, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, result


def database_options(workload):
    return [f"--on={workload.database}", f"--setup={workload.setup}"]


def check(rowlock, workload):
    """Checks a workload once with the executable `rowlock`."""
    options = OPTIONS + workload.options
    if workload.is_closure:
        command = workload.command + options
    else:
        options += database_options(workload)
        command = [rowlock, "run", "--format=json", *options, "--", *workload.command]
    seconds, result = timed(command, ROWLOCK_BIN=rowlock)
    objects = map(json.loads, result.stdout.splitlines())
    case = next((each for each in objects if each["type"] == "case"), {})
    if not case.get("program_runs"):
        sys.exit(f"the check has run no program:\n{result.stdout}{result.stderr}")
    line = re.search(r"^cost of programs: (.*)$", result.stderr, re.MULTILINE)
    costs = re.findall(r"(\w[\w ]*) (\d+)", line[1]) if line else []
    return Measurement(seconds, case, {name: int(count) for name, count in costs})


def bare_seconds(rowlock, workload, case):
    """Returns the CPU time of one unsupervised run that does the work of a run of `case`."""
    command = list(workload.command)
    if workload.is_closure:
        command.append("bare")
    elif "live" in case:
        command.append(str(case["counts"]["statements"] // case["program_runs"]))
    serve = [rowlock, "serve", *database_options(workload)]
    with subprocess.Popen(serve, cwd=HERE, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().strip()
            # A check turns off TLS in the same way.
            seconds, result = timed(command, DATABASE_URL=url, PGSSLMODE="disable")
        finally:
            server.terminate()
    if result.returncode != 0:
        sys.exit(f"the bare program has failed:\n{result.stderr}")
    return seconds


def distinct(values):
    """Lists the different values, so that a disagreement between repetitions shows."""
    return " or ".join(map(str, dict.fromkeys(values)))


def summarize(measurements, bare):
    """Returns the figures of one executable by their labels. `bare` is in seconds per run."""
    cases = [each.case for each in measurements]
    per_run = statistics.median(m.cpu_seconds / m.case["program_runs"] for m in measurements)
    figures = {
        "verdict": distinct(case["verdict"] for case in cases),
        "states": distinct(case["counts"]["states"] for case in cases),
        "statements": distinct(case["counts"].get("statements", "-") for case in cases),
        "program runs": distinct(case["program_runs"] for case in cases),
        "CPU seconds": statistics.median(each.cpu_seconds for each in measurements),
        "CPU ms per run": per_run * 1000,
        "ratio to the bare program": per_run / bare,
    }
    for name in measurements[0].costs:
        figures[name] = statistics.median_low(each.costs[name] for each in measurements)
    return figures


def print_row(label, cells):
    texts = (f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells)
    print(f"{label:<36}", *(f"{text:>14}" for text in texts), flush=True)


def benchmark(name, workload, executables, repetitions):
    measurements = [[] for _ in executables]
    bare_times = []
    # Alternating lets a change in the load of the machine affect both executables alike.
    for _ in range(repetitions):
        for rowlock, results in zip(executables, measurements, strict=True):
            results.append(check(rowlock, workload))
        bare_times.append(bare_seconds(executables[0], workload, measurements[0][-1].case))
    bare = statistics.median(bare_times)
    columns = [summarize(results, bare) for results in measurements]
    is_comparison = len(columns) > 1
    headings = ["new", "old", "new / old"] if is_comparison else []
    print_row(f"{name} (bare: {bare * 1000:.0f} ms per run)", headings)
    for label in columns[0]:
        cells = [column.get(label, "-") for column in columns]
        if is_comparison and label.startswith("CPU"):
            cells.append(cells[0] / cells[1])
        print_row(f"  {label}", cells)


def main():
    known = workloads()
    parser = argparse.ArgumentParser(prog="benches/programs/run", description=__doc__)
    parser.add_argument("rowlock", help="the executable to measure")
    parser.add_argument("old", nargs="?", help="an older executable to compare it with")
    parser.add_argument("--repetitions", type=int, default=1, help="checks of each workload")
    parser.add_argument("--only", action="append", choices=known, help="a workload (repeatable)")
    args = parser.parse_args()
    if args.repetitions < 1:
        parser.error("--repetitions must be at least 1")
    executables = [os.path.abspath(path) for path in (args.rowlock, args.old) if path]
    for name in args.only or known:
        benchmark(name, known[name], executables, args.repetitions)


if __name__ == "__main__":
    main()
