"""Runs checks of workers on the simulator and on a real PostgreSQL, and compares their tables."""

import argparse
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import run
from execution import Command, Failure

STUDIES = ["django-tasks", "pg-boss", "pgqueuer", "procrastinate"]
DEFAULT_PATTERNS = ["family", *(f"case-studies/{name}" for name in STUDIES)]
EXPLAINED = run.CHECKS["differs-on-a-server"]


def on_server(prepare: run.Preparation, directory: Path) -> Command:
    command = prepare(directory)
    subcommand, *rest = command.arguments
    arguments = [subcommand, "--on", "postgres", *rest]
    return Command(arguments, command.directory, command.path, command.variables)


def words(result: run.Result) -> dict[str, str]:
    """Returns the verdict, and the result of each row without its counts."""
    rows = {f"row {fault}": row.partition(";")[0] for fault, row in result["table"].items()}
    # A server seldom finishes the search that `holds` needs.
    return {"verdict": result["verdict"].replace("holds", "no-violation")} | rows


def differences(simulated: run.Result, real: run.Result) -> Iterator[str]:
    first, second = words(simulated), words(real)
    for key in first | second:
        if first.get(key) != second.get(key):
            yield f"{key}: {first.get(key)} on the simulator, {second.get(key)} on the server"


def compare(name: str, args: argparse.Namespace) -> bool:
    """Runs a check on both backends, and returns whether they differ only as expected."""
    prepare = run.all_checks()[name]
    try:
        simulated = run.run(name, prepare, args)
        real = run.run(name, partial(on_server, prepare), args)
    except Failure as failure:
        print(f"FAILED     {name}: {failure}", flush=True)
        return False
    found = list(differences(simulated, real))
    if name in EXPLAINED:
        label = "explained" if found else "STALE"
        found.append(EXPLAINED[name])
    else:
        label = "DIFFERS" if found else "same"
    cost = f"{simulated['cpu']} s on the simulator, {real['cpu']} s on the server"
    print(f"{label:11}{name} ({cost})", *found, sep="\n             ", flush=True)
    return label.islower()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", metavar="NAME", help="a group or a check; * matches any text")
    add("--rowlock", type=Path, required=True, metavar="COMMAND", help="the executable to run")
    parser.set_defaults(slow=False, max_cpu=None, reports=None, histories=False, timeout=7200)
    args = parser.parse_args()
    args.patterns = args.patterns or DEFAULT_PATTERNS
    agreements = [compare(name, args) for name in run.select(args, {})]
    print(f"{sum(agreements)} of {len(agreements)} checks have the expected results.")
    return 0 if all(agreements) else 1


if __name__ == "__main__":
    sys.exit(main())
