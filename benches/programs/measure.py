"""Measures what each feature of Rowlock costs, on a small input and on a ten times larger one.

README.md explains the table.
"""

import argparse
import sys
from fnmatch import fnmatch
from pathlib import Path

import table
import trials
from cells import CELLS, Cell
from table import Cost
from trials import TIMEOUT, Measurement

# How much of each output stream is shown after an unexpected result, in characters.
OUTPUT_MAX = 2_000


def measure(cell: Cell, size: int, executables: list[str], args: argparse.Namespace) -> list[Cost]:
    """Returns the cost of one input with each executable."""
    measurements: list[list[Measurement]] = [[] for _ in executables]
    # Alternating lets a change in the load of the machine affect both executables alike.
    for _ in range(args.repetitions):
        for rowlock, results in zip(executables, measurements, strict=True):
            if results and results[-1].problem:
                continue
            result = trials.run(cell, size, rowlock, args.timeout, has_details=args.details)
            results.append(result)
            if result.problem not in (None, TIMEOUT) and results is measurements[0]:
                output = result.usage.stdout[-OUTPUT_MAX:] + result.usage.stderr[-OUTPUT_MAX:]
                print(f"{cell.name}, size {size}:\n{output}", file=sys.stderr)
    return [Cost.of(results) for results in measurements]


def benchmark(cell: Cell, executables: list[str], args: argparse.Namespace) -> bool:
    """Prints the row of a cell, and returns whether the first executable has passed."""
    small, large = (measure(cell, size, executables, args) for size in cell.sizes)
    old = large[1] if args.old else None
    print(table.row(cell, small[0], large[0], old), flush=True)
    for label, cost in [("small", small[0]), ("large", large[0]), ("large, old", old)]:
        if cost and cost.details:
            print(table.details(label, cost), flush=True)
    return table.complaint(cell, small[0], large[0]) is None


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/programs/run", description=__doc__)
    parser.add_argument("rowlock", help="the executable to measure")
    parser.add_argument("old", nargs="?", help="an older executable to compare it with")
    parser.add_argument("--repetitions", type=int, default=1, help="runs of each input")
    parser.add_argument(
        "--only",
        action="append",
        metavar="PATTERN",
        help="a part of the names of cells, in which * stands for any text (repeatable)",
    )
    parser.add_argument("--timeout", type=float, default=20, help="CPU seconds for one run")
    parser.add_argument("--details", action="store_true", help="also print the counts of checks")
    args = parser.parse_args()
    if args.repetitions < 1:
        parser.error("--repetitions must be at least 1")
    patterns = [f"*{part}*" for part in args.only or [""]]
    for pattern in patterns:
        if not any(fnmatch(cell.name, pattern) for cell in CELLS):
            names = "\n".join(cell.name for cell in CELLS)
            parser.error(f"no cell matches {pattern}; the cells are:\n{names}")
    cells = [cell for cell in CELLS if any(fnmatch(cell.name, each) for each in patterns)]
    executables = [str(Path(path).absolute()) for path in (args.rowlock, args.old) if path]
    print(table.heading(is_comparison=bool(args.old)), flush=True)
    failed = [cell for cell in cells if not benchmark(cell, executables, args)]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
