"""Checks generated workers, and compares each table with that of an independent oracle."""

import argparse
import json
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from execution import CpuLimitReached, Failure, execute, keep_reports, scratch_directory
from generated import files, totals
from generated.grading import Report, judge, reported_rows
from generated.oracle.table import deeper_row, true_table
from generated.parameters import Worker, draw
from generated.totals import Score

# The limit on the CPU time does not end a check that hangs.
TIMEOUT_SECONDS = 7200


def cached(file: Path, compute: Callable[[], Any]) -> Any:
    """Returns the JSON in a file, after computing it if the file is missing."""
    if not file.exists():
        # An interrupted write must not leave half a file.
        unfinished = file.with_suffix(".tmp")
        unfinished.write_text(json.dumps(compute()))
        unfinished.replace(file)
    return json.loads(file.read_text())


def check(worker: Worker, directory: Path, args: argparse.Namespace) -> Report:
    """Runs Rowlock, and keeps its reports in `directory`."""
    if not args.rowlock:
        raise Failure("no result is stored; pass --rowlock to run the check")
    for file in directory.glob("report.*"):
        file.unlink()
    with scratch_directory() as scratch:
        command = files.write(worker, scratch / "check", args.options)
        rowlock = args.rowlock.absolute()
        try:
            output = execute(command, rowlock, scratch, TIMEOUT_SECONDS, args.cpu_limit)
        except CpuLimitReached as reached:
            return Report(None, reached.cpu, {})
    keep_reports(directory / "report", output)
    try:
        return Report(output.code, output.cpu, reported_rows(output.case()))
    except ValueError as error:
        raise Failure(str(error)) from error


def score(seed: int, output: Path, args: argparse.Namespace) -> Score:
    worker = draw(seed)
    directory = output / str(seed)
    directory.mkdir(parents=True, exist_ok=True)
    result = directory / "result.json"
    if not args.reuse:
        result.unlink(missing_ok=True)
    report = Report(**cached(result, lambda: asdict(check(worker, directory, args))))
    table = cached(directory / "truth.json", partial(true_table, worker))
    for name, row in judge(table, report).rows.items():
        if row.grade.lacks_witness:
            table[name] = cached(
                directory / f"truth-{name}.json", partial(deeper_row, worker, name)
            )
    return Score(worker, report, judge(table, report))


def score_all(seeds: range, output: Path, args: argparse.Namespace) -> list[Score]:
    """Prints the seeds in their order, and returns those for which Rowlock has had no error."""
    scores = []
    # The oracle computes in Python, so threads would not run it in parallel.
    pool = ProcessPoolExecutor(args.jobs)
    try:
        futures = {seed: pool.submit(score, seed, output, args) for seed in seeds}
        for seed, future in futures.items():
            try:
                scores.append(future.result())
            except Failure as failure:
                print(f"{seed:<7}FAILED: {failure}", flush=True)
            else:
                print(scores[-1], flush=True)
    finally:
        pool.shutdown(cancel_futures=True)
    return scores


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("first", type=int, metavar="FIRST", help="the first seed")
    add("last", type=int, metavar="LAST", help="the last seed")
    add("options", nargs="*", metavar="OPTION", help="after `--`, an option for `rowlock run`")
    add("--rowlock", type=Path, metavar="COMMAND", help="run the checks with this executable")
    add("--jobs", type=int, default=1, metavar="N", help="score this many seeds at a time")
    add("--output", type=Path, metavar="DIRECTORY", help="keep the reports and the oracle's tables")
    add("--reuse", action="store_true", help="judge the results in --output without new checks")
    add(
        "--cpu-limit",
        type=float,
        default=100,
        metavar="SECONDS",
        help="stop a check after this CPU time, and count it as inconclusive (default: 100)",
    )
    for name in totals.LIMITED:
        option = f"--max-{name.replace(' ', '-')}"
        add(option, dest=name, type=int, metavar="N", help=f"fail if there are more {name}")
    args = parser.parse_args()
    if args.first > args.last:
        parser.error("FIRST must not be greater than LAST")
    if args.jobs < 1:
        parser.error("--jobs must be at least 1")
    if args.reuse and not args.output:
        parser.error("--reuse needs --output")
    if not args.rowlock and not args.reuse:
        parser.error("pass --rowlock or --reuse")
    if args.rowlock and not args.rowlock.is_file():
        parser.error(f"{args.rowlock} is not a file")
    return args


def main() -> int:
    args = parse_arguments()
    seeds = range(args.first, args.last + 1)
    with tempfile.TemporaryDirectory(prefix="generated-") as temporary:
        scores = score_all(seeds, args.output or Path(temporary), args)
    print(f"\n{totals.describe(scores)}")
    limits = {name: limit for name in totals.LIMITED if (limit := getattr(args, name)) is not None}
    problems = totals.exceeded_limits(scores, limits)
    if len(scores) < len(seeds):
        problems.append(f"{len(seeds) - len(scores)} of the {len(seeds)} seeds have no result.")
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
